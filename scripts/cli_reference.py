"""Writes the index of commands, the exit codes and the list of metrics from their declarations."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click

from cyxnode.cli.doctor.doctor import DOCTOR_FOUND_FAILURES
from cyxnode.cli.job.rerun_audit import RUNS_DIFFER
from cyxnode.cli.main import JOB_WITHOUT_RESULT, cli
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
    (JOB_WITHOUT_RESULT, "The job has [no result, or has failed](jobs.md#states-and-outcomes)"),
    (8, "A simulation violated an invariant"),
    (DOCTOR_FOUND_FAILURES, "`doctor` found a failure"),
    (RUNS_DIFFER, "`job audit --rerun` found that the two runs differ"),
    (130, "Interrupted"),
)


def commands(command: click.Command = cli, path: str = "cyxnode") -> Iterator[tuple[str, click.Command]]:
    """Yield every visible, runnable command with its full name, in the order of the help."""
    if not isinstance(command, click.Group) or command.invoke_without_command:
        yield path, command
    if not isinstance(command, click.Group):
        return
    context = click.Context(command, info_name=path)
    for name in command.list_commands(context):
        subcommand = command.get_command(context, name)
        if subcommand is not None and not subcommand.hidden:
            yield from commands(subcommand, f"{path} {name}")


def command_index() -> str:
    """Return a Markdown table of all commands, each with the first sentence of its help."""
    rows = [f"| `{path.removeprefix('cyxnode ')}` | {_first_sentence(command)} |" for path, command in commands()]
    return "\n".join(["| Command | Purpose |", "|---|---|", *rows])


def _first_sentence(command: click.Command) -> str:
    return re.split(r"(?<=\.) ", " ".join((command.help or "").split()), maxsplit=1)[0]


def exit_codes() -> str:
    """Return the Markdown table of exit codes."""
    return "\n".join(["| Code | Meaning |", "|---|---|", *(f"| {code} | {text} |" for code, text in EXIT_CODES)])


def metrics_table() -> str:
    """Return a list of the current metrics, with their labels and their names in earlier releases."""
    former = {current: name for name, current in RENAMED.items()}
    lines = []
    for name, metric in CURRENT_METRICS.items():
        labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
        lines.append(f"- `{name}{labels}`: {metric.help}" + (f" Also `{former[name]}`." if name in former else ""))
    return "\n".join(lines)
