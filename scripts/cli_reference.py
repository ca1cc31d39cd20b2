"""Writes the command reference from the commands themselves: usage, options, defaults, exit codes."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator

import click

from cyxnode.cli.doctor.doctor import DOCTOR_FOUND_FAILURES
from cyxnode.cli.help import option_groups
from cyxnode.cli.main import JOB_WITHOUT_RESULT, cli
from cyxnode.common.options import Heading
from cyxnode.node.metric_table import CURRENT_METRICS, RENAMED
from cyxnode.protocol import errors

EXIT_CODES = (
    (0, "Success. Servers also exit with 0 when they are stopped."),
    (errors.CyxError.exit_code, "Any other failure"),
    (errors.LocalError.exit_code, "Invalid input or set-up"),
    (errors.RemoteError.exit_code, "A peer violated the protocol"),
    (errors.TransientError.exit_code, "The network or the chain did not answer; try again"),
    (errors.ChainRejected.exit_code, "The chain rejected a transaction"),
    (errors.ExecutionFailed.exit_code, "The computation failed"),
    (JOB_WITHOUT_RESULT, "The job ended without a complete result"),
    (8, "A simulation violated an invariant"),
    (DOCTOR_FOUND_FAILURES, "`doctor` found a failure"),
    (130, "Interrupted"),
)
NAMED_SETS = (Heading.IDENTITY, Heading.CHAIN, Heading.NETWORK)  # their common options are referred to together
COMMON_MIN = 8  # commands that have an option of such a set
BASE_MIN, WITHOUT_MAX = 8, 3  # options that a command must have in common with another to refer to it, and may lack
USUAL_JSON = re.compile(r"Print (one )?JSON( object| line)?( on standard output)?( when ready| at the end| per \w+)?\.")
JSON_HELP = "Print JSON, one object per line: when a server is ready, when a job ends, or for each item of a list."
WRITTEN_DEFAULT = re.compile(r"(.*?)\.? +[(\[]default: ([^()]*)[)\]]\.?")  # at the end of a help text
EVERYWHERE = ("--home", "--json")  # the commands that lack these are listed instead
Lines = dict[str, str]  # the list item of each option, by its flag


def commands(command: click.Command = cli, path: str = "cyxnode") -> Iterator[tuple[str, click.Command]]:
    """Every visible command that does something, with its full name, in the order of the help."""
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield path, command
    if not isinstance(command, click.Group):
        return
    context = click.Context(command, info_name=path)
    for name in command.list_commands(context):
        found = command.get_command(context, name)
        if found is not None and not found.hidden:
            yield from commands(found, f"{path} {name}")


def _listed(command: click.Command) -> dict[str, tuple[Heading, click.Option]]:
    """The options that `--help` shows, with their headings, by flag."""
    return {
        max(option.opts, key=len): (heading, option)
        for heading, options in option_groups(command, click.Context(command)).items()
        for option in options
        if not {"--help", "--version"} & set(option.opts)
    }


def option_lines(command: click.Command) -> Lines:
    """The list item of each visible option, by its flag."""
    lines = {}
    for flag, (_, option) in _listed(command).items():
        usage = "/".join([flag, *option.secondary_opts]) if option.is_flag else f"{flag} {_value(option)}"
        text = JSON_HELP if USUAL_JSON.fullmatch(option.help or "") else option.help or ""
        default = "" if "(default" in text else _default(option)
        if written := WRITTEN_DEFAULT.fullmatch(text):
            text = f"{written[1]}."
            default = written[2]
        lines[flag] = f"- `{usage}`{f' [{default}]' if default else ''}: {text}"
    return lines


def _value(option: click.Option) -> str:
    if isinstance(option.type, click.Choice):
        return "|".join(str(choice) for choice in option.type.choices)
    return option.metavar or ("N" if option.type.name.startswith(("integer", "float")) else option.type.name.upper())


def _default(option: click.Option) -> str:
    if isinstance(option.show_default, str):
        return option.show_default
    return str(option.default) if not option.is_flag and isinstance(option.default, str | int | float) else ""


def command_reference() -> str:
    """All commands. An option that several of them have is described once."""
    found = dict(commands())
    lines = {path: option_lines(command) for path, command in found.items()}
    bases = {path: _base(path, lines) for path in found}
    own = {
        path: dict(one for one in lines[path].items() if one not in lines.get(bases[path], {}).items())
        for path in found
    }
    uses = Counter(item for mine in own.values() for item in mine.items())
    shared = {flag: line for (flag, line), count in reversed(uses.most_common()) if count > 1}
    headings = {lines[path][flag]: heading for path in found for flag, (heading, _) in _listed(found[path]).items()}
    common = [(flag, line) for flag, line in sorted(shared.items()) if uses[flag, line] >= COMMON_MIN]
    sets = {one.value: {flag: line for flag, line in common if headings[line] is one} for one in NAMED_SETS}
    parts = ["## Shared options", "Defaults are in brackets."]
    for flag in EVERYWHERE:
        lacking = ", ".join(_short(path) for path in found if flag not in lines[path])
        parts[-1] += f" All commands take `{flag}`, except {lacking}."
    for name, members in sets.items():
        parts += [f"### {name}", "\n".join(members.values())]
    others = [line for flag, line in sorted(shared.items()) if not any(flag in members for members in sets.values())]
    parts += ["### Others", "\n".join(others), "These go before the command:", "\n".join(option_lines(cli).values())]
    parts.append("## Commands")
    first_use: dict[str, str] = {}
    for path, command in found.items():
        base = bases[path]
        context = click.Context(command)
        arguments = " ".join(one.make_metavar(context) for one in command.params if isinstance(one, click.Argument))
        without = " ".join(flag for flag in lines.get(base, {}) if flag not in lines[path])
        text = [
            f"`{arguments}`:" if arguments else "",
            " ".join((command.help or "").partition("\n\n")[0].split()),
            f"Takes the options of {_short(base)}{f', except `{without}`' if without else ''}." if base else "",
            _shared_names(own[path], shared, sets),
        ]
        described = [
            line if first_use.setdefault(line, path) == path else f"- `{flag}`: As in {_short(first_use[line])}."
            for flag, line in own[path].items()
            if shared.get(flag) != line
        ]
        parts += [f"### {path}", " ".join(filter(None, text)), "\n".join(described)]
    return "\n\n".join(filter(None, parts))


def _short(path: str) -> str:
    return f"`{path.removeprefix('cyxnode ')}`"


def _shared_names(own: Lines, shared: Lines, sets: dict[str, Lines]) -> str:
    """A command's shared options: a whole set by its name, and the rest by their flags."""
    whole = [name for name, members in sets.items() if members.items() <= own.items()]
    flags = [flag for flag, line in own.items() if shared.get(flag) == line and flag not in EVERYWHERE]
    rest = " ".join(flag for flag in flags if not any(flag in sets[name] for name in whole))
    return f"Shared: {', '.join([*whole, *([f'`{rest}`'] if rest else [])])}" if flags else ""


def _base(path: str, lines: dict[str, Lines]) -> str:
    """The related command that has the most options in common with `path`, and next to no others; or ""."""
    order = list(lines)
    mine = lines[path]
    group = path.split()[1]
    related = {"up": "run", "finetune": "submit"}.get(group, group)
    common = {
        other: len(theirs.items() & mine.items()) - 2 * len(theirs.keys() - mine.keys())
        for other, theirs in lines.items()
        if other.split()[1] == related and len(theirs.keys() - mine.keys()) <= WITHOUT_MAX
        if (len(theirs), order.index(other)) < (len(mine), order.index(path))  # so that none refers back
    }
    return max((other for other in common if common[other] >= BASE_MIN), key=common.__getitem__, default="")


def exit_codes() -> str:
    """The table of exit codes."""
    return "\n".join(["| Code | Meaning |", "|---|---|", *(f"| {code} | {text} |" for code, text in EXIT_CODES)])


def metrics_table() -> str:
    """Every current metric, with its labels and the name that earlier releases gave it."""
    former = {current: name for name, current in RENAMED.items()}
    lines = []
    for name, one in CURRENT_METRICS.items():
        labels = f"{{{','.join(one.labels)}}}" if one.labels else ""
        lines.append(f"- `{name}{labels}`: {one.help}" + (f" Also `{former[name]}`." if name in former else ""))
    return "\n".join(lines)


if __name__ == "__main__":
    import sys

    sys.stdout.write(command_reference() + "\n\n" + exit_codes() + "\n")
