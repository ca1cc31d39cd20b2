"""Declares an option once; its flag, its CYXNODE_* variable and its `config.toml` key follow from its name.

Precedence: the command line, the environment, the settings files (see `client.config`), the default.

A command with many options declares them as the fields of a dataclass:

    @dataclass(frozen=True, slots=True, kw_only=True)
    class Config:
        min_jurors: int = setting(5, "Fewest jurors ...", type=click.IntRange(3))

    @click.command()
    @options_from(Config)
    def command(config: Config) -> None: ...

Any other command uses `option`, which is `click.option` with a variable and a heading.

In `--help`, an option stands under the heading that its `group=` names, or else the `@grouped(...)` above it.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any, Literal, TypeVar

import click

from .text import bounded_duration

Command = Callable[..., Any]
Decorator = Callable[[Command], Command]
Parser = Callable[[Any], Any]
T = TypeVar("T")
_DECLARATION = "cyxnode.declaration"
_UNPARSED = "cyxnode.unparsed"
_HEADING = "cyxnode_heading"  # an attribute of a click option


class Heading(Enum):
    """The headings of `--help`, in their order."""

    OPTIONS = "Options"  # the default: a command's own options
    DATA = "Model and data"
    LORA = "LoRA"
    TRAINING = "Training"
    GENERATION = "Generation"
    JOB = "Job"
    PRICE = "Price"
    HARDWARE = "Hardware"
    LIMITS = "Usage limits"
    MODELS = "Models"
    WORKLOAD = "Workload"
    FAULTS = "Faults"
    FAUCET = "Faucet"
    SETUP = "New network"
    OUTPUT = "Output"
    NETWORK = "Network"
    CHAIN = "Chain"
    IDENTITY = "Identity"
    GENERAL = "General"
    CONNECTION = "Connection"  # listed once for all commands; see `cli.help`
    UNLISTED = ""  # see `unlisted`


_DEFAULT_HEADINGS = {  # for flags that many commands declare themselves
    "--json": Heading.OUTPUT, "--output": Heading.OUTPUT, "--faucet": Heading.CONNECTION,
    "--until-stdin-closes": Heading.GENERAL, "--help": Heading.GENERAL,
}  # fmt: skip


def heading_of(option: click.Parameter) -> Heading:
    """Return the heading under which `--help` lists an option."""
    default = next((_DEFAULT_HEADINGS[flag] for flag in option.opts if flag in _DEFAULT_HEADINGS), Heading.OPTIONS)
    return getattr(option, _HEADING, default)


def _declared(command: Command) -> list[click.Parameter]:
    """Return the parameters that decorators have given a function so far, the lowest first."""
    return list(getattr(command, "__click_params__", ()))


def grouped(heading: Heading, *decorators: Decorator) -> Decorator:
    """List the options of `decorators` under `heading`.

    Without `decorators`, this applies to the options written below it. An option that already has an explicit or
    default heading keeps it.
    """

    def decorate(command: Command) -> Command:
        first = len(_declared(command)) if decorators else 0
        command = stacked(*decorators)(command)
        for parameter in _declared(command)[first:]:
            if heading_of(parameter) is Heading.OPTIONS:
                setattr(parameter, _HEADING, heading)
        return command

    return decorate


def unlisted(*flags: str) -> Decorator:
    """Hide shared options that do not apply to a command from its `--help`.

    Write this decorator above those options. They are still accepted and checked, and `config show` still reports them.
    """

    def decorate(command: Command) -> Command:
        by_flag = {flag: parameter for parameter in _declared(command) for flag in parameter.opts}
        for flag in flags:
            setattr(by_flag[flag], _HEADING, Heading.UNLISTED)
        return command

    return decorate


def key_of(flag: str) -> str:
    """Return the `config.toml` key of a flag: `--min-jurors` gives `min_jurors`."""
    return flag.lstrip("-").replace("-", "_")


def variable_of(flag: str) -> str:
    """Return the environment variable of a flag: `--min-jurors` gives `CYXNODE_MIN_JURORS`."""
    return f"CYXNODE_{key_of(flag).upper()}"


class DeclaredOption(click.Option):
    """A click option that may parse its value.

    `parse` receives the value after click's type conversion, unless that is None, and raises LocalError for a bad one.
    A `shared` option also reads the keys above the tables of `config.toml`.
    """

    def __init__(self, *args: Any, parse: Parser | None = None, shared: bool = False, **attrs: Any) -> None:
        super().__init__(*args, **attrs)
        self.parse = parse
        self.shared = shared

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        """Convert as click does, then parse."""
        value = super().type_cast_value(ctx, value)
        ctx.meta.setdefault(_UNPARSED, {})[self.name] = value
        return value if self.parse is None or value is None else self.parse(value)


class Duration(click.ParamType[float]):
    """The type of a duration such as 90s or 2h. A bare number, the bounds and the result are in `unit`."""

    name = "duration"

    def __init__(self, low: float, high: float, unit: Literal["seconds", "minutes"] = "seconds") -> None:
        self._low = low
        self._high = high
        self._unit = unit

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        field = param.opts[0].lstrip("-") if param else ""
        return bounded_duration(value, self._low, self._high, field=field, unit=self._unit)


class AliasOption(click.Option):
    """The hidden flag of another name for the option `stands_for`. With `is_translated`, its values differ too."""

    def __init__(self, *args: Any, stands_for: str, is_translated: bool, **attrs: Any) -> None:
        super().__init__(*args, **attrs | {"hidden": True})
        self.stands_for = stands_for
        self.is_translated = is_translated


def was_given(parsed: object) -> bool:
    """Return whether an entry of click's parser result is a value from the command line."""
    return isinstance(parsed, str | int | list | tuple)


def unparsed_values(ctx: click.Context) -> Mapping[str, Any]:
    """Return the values of the declared options of a command, by name, as they were before `parse`."""
    values: Mapping[str, Any] = ctx.meta.get(_UNPARSED, {})
    return values


def option(*decls: str, env: bool = False, group: Heading | None = None, **attrs: Any) -> Decorator:
    """Declare an option like `click.option`, with the additional arguments of `DeclaredOption`.

    With `env` the option reads the CYXNODE_* variable that is named after its first flag. `group` is its heading in
    `--help`.
    """
    if env:
        attrs["envvar"] = variable_of(decls[0].partition("/")[0])

    def decorate(command: Command) -> Command:
        command = click.option(*decls, **{"cls": DeclaredOption, **attrs})(command)
        if group is not None:
            setattr(_declared(command)[-1], _HEADING, group)
        return command

    return decorate


def stacked(*decorators: Decorator) -> Decorator:
    """Combine decorators into one, as if they were written above a command in this order."""

    def decorate(command: Command) -> Command:
        for decorator in reversed(decorators):
            command = decorator(command)
        return command

    return decorate


def setting(default: Any, help: str, *, flag: str | None = None, env: bool = True, **attrs: Any) -> Any:
    """Declare a dataclass field as an option. `default` is written as a user would type it; False declares a flag.

    The flag is the field's name unless `flag` says otherwise. `attrs` are those of `option`. A program that makes the
    dataclass itself gets the parsed default.
    """
    if default is False:
        attrs["is_flag"] = True
    elif default not in (None, "", ()):
        attrs.setdefault("show_default", True)
    if default != ():
        attrs["default"] = default

    def declare(name: str) -> Decorator:
        return option(flag or f"--{name.replace('_', '-')}", name, env=env, help=help, **attrs)

    parse = attrs.get("parse")
    value = default if parse is None or default is None else parse(default)
    return dataclasses.field(default=value, metadata={_DECLARATION: declare})


def included(options: Decorator) -> Any:
    """Declare a dataclass field whose value comes from `options`, a decorator that several commands share."""
    return dataclasses.field(metadata={_DECLARATION: lambda _: options})


def section(kind: type[Any], group: Heading = Heading.OPTIONS) -> Any:
    """Declare a dataclass field that is itself a dataclass of settings. Its flags and keys get no prefix."""
    declaration = {_DECLARATION: lambda name: grouped(group, options_from(kind, name))}
    return dataclasses.field(default_factory=kind, metadata=declaration)


def options_from(kind: type[Any], name: str = "config") -> Decorator:
    """Give a command the options that the fields of `kind` declare, as one argument called `name`."""

    def decorate(command: Command) -> Command:
        command = bundled(name, kind)(command)
        for field in reversed(dataclasses.fields(kind)):
            command = field.metadata[_DECLARATION](field.name)(command)
        return command

    return decorate


def bundled(name: str, kind: type[Any]) -> Decorator:
    """Collect the options that are named like fields of the dataclass `kind` into one argument.

    Write this decorator below those options. A field for which the command has no option keeps its default.
    """
    names = [field.name for field in dataclasses.fields(kind)]

    def decorate(command: Command) -> Command:
        @functools.wraps(command)
        def with_bundle(**options: Any) -> Any:
            bundle = kind(**{field: options.pop(field) for field in names if field in options})
            return command(**options, **{name: bundle})

        return with_bundle

    return decorate


def filled_from(kind: type[T], config: Any, **overrides: Any) -> T:
    """Build the dataclass `kind` from the fields of `config` that have the same names, and from `overrides`."""
    names = {field.name for field in dataclasses.fields(kind)}  # type: ignore[arg-type]
    common_fields = {
        field.name: getattr(config, field.name) for field in dataclasses.fields(config) if field.name in names
    }
    return kind(**common_fields | overrides)
