"""Derives a command's arguments, its flags and --config from a spec.

Precedence: the command line, the --config file, the home's `config.toml`, a job file, the default. A job
file's limits come before `config.toml`, by `split_stored_limits`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial, wraps
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...common.options import AliasOption, Command, Decorator, Heading, grouped, key_of, option, stacked, was_given
from ...prepare.spec import UNSET, JobSpec
from ...prepare.spec.aliases import TRANSLATED
from ...prepare.spec.files import config_values, read_template
from ...prepare.spec.grid import combinations, split_values, takes_one_value
from ...prepare.spec.overrides import overlay
from ...prepare.spec.schema import default_text
from ...prepare.spec.setting import Setting
from ...prepare.spec.value_types import number_or_text
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS

STORED_NAMES = "cyxnode.stored_names"  # in the context's `meta`: the settings that only `config.toml` gives
_SWITCH_ALIASES = ("bf16", "load_best_model_at_end")
_unset_option = option(
    "--unset",
    metavar="SETTING",
    multiple=True,
    help="Drop a setting of a settings file or an earlier run; repeatable.",
    group=Heading.JOB,
)


class _SettingOption(click.Option):
    """An option that refuses different values under its two spellings, where click would keep the last one."""

    def add_to_parser(self, parser: Any, ctx: click.Context) -> None:
        """Store the value of each spelling under its own key."""
        for flag in self.opts:
            parser.add_option(obj=self, opts=[flag], dest=key_of(flag))

    def consume_value(self, ctx: click.Context, opts: Mapping[str, Any]) -> tuple[Any, ParameterSource]:
        """Take the value from whichever spelling was used."""
        texts: list[Any] = [text for flag in self.opts if was_given(text := opts.get(key_of(flag)))]
        if len({self.type(text, self, ctx) for text in texts}) > 1:
            raise LocalError(f"conflicts with {self.opts[0]}", field=self.opts[1], fix="give only one of the two")
        return super().consume_value(ctx, {self.name: texts[0]} if texts else {})


class _OneOrSeveral(click.ParamType[Any]):
    """The type of a flag that takes one value. It leaves the values of a sweep as text, which the spec checks."""

    def __init__(self, value_type: click.ParamType[Any]) -> None:
        self._value_type = value_type
        self.name = value_type.name

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return value if isinstance(value, str) and "," in value else self._value_type.convert(value, param, ctx)

    def to_info_dict(self) -> Any:
        return self._value_type.to_info_dict()

    def get_metavar(self, param: click.Parameter, ctx: click.Context) -> str | None:
        return self._value_type.get_metavar(param, ctx)

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[Any]:
        return self._value_type.shell_complete(ctx, param, incomplete)


def spec_options(kind: type[JobSpec]) -> Decorator:
    """Give a command an argument for each required setting, a flag for each other one, and --config.

    The command receives them as `spec`, and each run's values of the swept settings as `grid`.
    """
    settings = kind.settings()
    required = [name for name, setting in settings.items() if setting.is_required]

    def decorate(command: Command) -> Command:
        @wraps(command)
        def with_spec(config: Path | None, **options: Any) -> Any:
            values, flags = _take_values(settings, options)
            stored_names = set(values)
            for layer in ({} if config is None else config_values(kind, config), flags):
                changes = kind.flatten({"": layer})[0]
                values = overlay(values, changes, kind.synonyms())
                stored_names -= {kind.synonyms().get(key, key) for key in changes}
            click.get_current_context().meta[STORED_NAMES] = stored_names
            grid = combinations(kind, values)
            spec, *_ = (kind.parse(values | swept) for swept in grid)
            for name in required:
                if getattr(spec, name) is UNSET:
                    raise click.UsageError(
                        f"Missing argument '{name.upper()}'" + f", or {name} in {config}" * bool(config)
                    )
            return command(**options, spec=spec, grid=grid)

        return stacked(
            *(click.argument(name, required=False, type=_click_type(settings[name])) for name in required),
            option(
                "--config",
                type=click.Path(path_type=Path, dir_okay=False),
                help="TOML or JSON file with the job's settings. Arguments and flags override it.",
                group=Heading.JOB,
            ),
            _unset_option,
            *(setting_option(name, settings[name], sweeps=True) for name in settings if name not in required),
            *_alias_options(settings),
        )(with_spec)

    return decorate


def split_stored_limits(values: Mapping[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the running command's `values` without the limits that only `config.toml` gives, and those limits."""
    names = LIMITS & click.get_current_context().meta.get(STORED_NAMES, set())
    stored = {name: value for name, value in values.items() if name in names}
    return {name: value for name, value in values.items() if name not in stored}, stored


def override_options(*kinds: type[JobSpec]) -> Decorator:
    """Give a command a flag for each setting of these kinds, except `job`.

    The command receives the given ones as `changes`, for `combinations` and `Spec.updated`.
    """
    settings: dict[str, Setting] = {}
    for kind in kinds:
        settings |= {name: setting for name, setting in kind.settings().items() if name not in (*settings, "job")}

    def decorate(command: Command) -> Command:
        @wraps(command)
        def with_changes(**options: Any) -> Any:
            configured, flags = _take_values(settings, options)
            return command(**options, changes=configured | flags)

        flags = (setting_option(name, setting, with_default=False, sweeps=True) for name, setting in settings.items())
        return stacked(_unset_option, *flags, *_alias_options(settings))(with_changes)

    return decorate


def setting_option(name: str, setting: Setting, *, with_default: bool = True, sweeps: bool = False) -> Decorator:
    """Return the decorator that adds the flag of one setting. With `sweeps`, it lets several values pass."""
    flags = [_flag(name)]
    attributes: dict[str, Any] = {"help": setting.help, "metavar": setting.metavar, "default": None}
    if setting.type.flag_type is bool:
        flags = [f"{_flag(name)}/{_flag(name[3:] if name.startswith('no_') else f'no_{name}')}"]
    else:
        attributes |= {"type": _click_type(setting), "multiple": setting.type.repeats}
    if sweeps and takes_one_value(setting):
        attributes["type"] = _OneOrSeveral(click.types.convert_type(attributes["type"]))
    if setting.flag_alias:
        flags.append(_flag(setting.flag_alias))
        attributes["cls"] = _SettingOption
    if with_default and (text := default_text(setting)):
        attributes["help"] += f"  [default: {text}]"
        if not setting.default_text:
            attributes["default"] = text if isinstance(setting.default, tuple) else setting.default
    return grouped(setting.group, click.option(*flags, name, show_default=False, **attributes))


def _alias_options(settings: Mapping[str, Setting]) -> Iterator[Decorator]:
    """Yield a hidden flag for each alias."""
    for name, setting in settings.items():
        for alias in setting.aliases:
            declare = partial(click.option, cls=AliasOption, stands_for=name, is_translated=alias in TRANSLATED)
            if alias in _SWITCH_ALIASES:
                yield declare(_flag(alias), is_flag=True)
            elif alias != setting.flag_alias:
                yield declare(_flag(alias))


def _flag(name: str) -> str:
    return f"--{name.replace('_', '-')}"


def _click_type(setting: Setting) -> Any:
    flag_type = setting.type.flag_type
    if isinstance(flag_type, tuple):
        return click.Choice(flag_type, case_sensitive=False)
    return click.Path(path_type=Path) if flag_type is Path else flag_type


def _take_values(settings: Mapping[str, Setting], options: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Remove the settings from `options`. Return those from the home's `config.toml`, and those from the command."""
    context = click.get_current_context()
    configured: dict[str, Any] = {}
    flags: dict[str, Any] = {key_of(name): UNSET for name in options.pop("unset")}
    for name, setting in settings.items():
        for key in filter(options.__contains__, (name, *setting.aliases)):
            value = options.pop(key)
            source = context.get_parameter_source(key)
            if value is None or source is ParameterSource.DEFAULT:
                continue
            if name == "chat_template":
                value = read_template(value)
            elif isinstance(value, str) and "," in value and takes_one_value(setting):
                value = split_values(key, value)
            elif isinstance(value, str):
                value = number_or_text(value) if key != name and key in TRANSLATED else setting.type.from_text(value)
            (configured if source is ParameterSource.DEFAULT_MAP else flags)[key] = value
    return configured, flags
