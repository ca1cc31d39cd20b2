"""Writes the index of commands, the exit codes and the list of metrics from their declarations."""

from __future__ import annotations

from collections.abc import Iterator

import click

from cyxnode.cli.doctor.doctor import DOCTOR_FOUND_FAILURES
from cyxnode.cli.job.rerun_audit import RUNS_DIFFER
from cyxnode.cli.main import COMMANDS, JOB_WITHOUT_RESULT, cli
from cyxnode.node.metric_table import METRICS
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
METRIC_SCOPES = {
    "node": "A node",
    "machine": "A node whose machine has the sensor",
    "all": "A node or a bootstrap node",
}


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
    """Return a Markdown table of the top-level commands, each with its subcommands and its line of `cyxnode --help`."""
    subcommands: dict[str, list[str]] = {}
    for path, _ in commands():
        name, _, subcommand = path.removeprefix("cyxnode ").partition(" ")
        subcommands.setdefault(name, []).extend([f"`{subcommand}`"] if subcommand else [])
    rows = [f"| `{name}` | {COMMANDS[name][1]} | {', '.join(names)} |" for name, names in subcommands.items()]
    return "\n".join(["| Command | Purpose | Subcommands |", "|---|---|---|", *rows])


def exit_codes() -> str:
    """Return the Markdown table of exit codes."""
    return "\n".join(["| Code | Meaning |", "|---|---|", *(f"| {code} | {text} |" for code, text in EXIT_CODES)])


def metrics_table() -> str:
    """Return the names of the metrics with their labels, in one list item for each scope."""
    names_by_scope: dict[str, list[str]] = {}
    for name, metric in METRICS.items():
        labels = f"{{{','.join(metric.labels)}}}" if metric.labels else ""
        names_by_scope.setdefault(metric.scope, []).append(f"`{name.removeprefix('cyxnode_')}{labels}`")
    return "\n".join(f"- **{METRIC_SCOPES[scope]}:** {', '.join(names)}" for scope, names in names_by_scope.items())
