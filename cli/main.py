"""The `cyxnode` command. Subcommands are imported when they are called: `--help` must not wait for torch or libp2p.

Exit codes: 0 done; 1 other failure; 2 bad input or set-up; 3 a peer broke the protocol; 4 network or chain unreachable;
5 the chain rejected a transaction; 6 the computation failed; 7 the job ended without a result; 8 a simulation violated
an invariant; 9 the doctor found a failure; 10 a rerun differs from the audited job; 130 interrupted.
"""

from __future__ import annotations

import atexit
import gc
import sys
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from .. import __version__
from ..common.extensions import declarations, load
from ..common.frame_stack import reserves_frames
from ..common.platforms import is_linux
from ..common.postponed import enable_postponing, postponed
from ..common.text import plain, tolerate_encoding
from ..protocol.errors import (
    ChainUnreachable,
    CyxError,
    LocalError,
    NetworkReplaced,
    NotFinalYet,
    RpcRefused,
    TransactionUnknown,
    first_error,
)
from ..protocol.problems import Problem
from .extension import extend_command
from .help import install_help
from .linux_only import LINUX_COMMANDS, LinuxOnlyCommand, replace_linux_subcommands

CORE_COMMANDS = {
    "Get started": {
        "demo": ("demo.demo:demo", "Start a complete network on this machine and run one paid job on it."),
        "doctor": ("doctor.doctor:doctor", "Check whether a node can run on this machine."),
        "config": ("config:config", "Show the settings that are in force, and where they come from."),
    },
    "Buy compute": {
        "finetune": ("submit.finetune:finetune", "Fine-tune a language model on conversations, with LoRA."),
        "submit": ("submit.train:submit", "Submit a training, prediction, inference or script job."),
        "job": ("job.job:job", "List, watch and cancel jobs, and download their results."),
        "queue": ("job.queue:queue", "Show whose job runs where, who is next, and when."),
        "data": ("data.data:data", "Store, inspect and export named datasets."),
        "market": ("market:market", "List the nodes and models on the network, with their prices."),
        "receipt": ("job.receipt:receipt", "Show or verify a receipt."),
    },
    "Sell compute": {
        "up": ("provider.up:up", "Join a network and sell this machine's compute, in one command."),
        "down": ("provider.down:down", "Stop the node gracefully, and show when its stake comes back."),
        "pause": ("node.pause:pause", "Free the machine until resume."),
        "resume": ("node.pause:resume", "Let a paused node work again."),
        "evict": ("node.evict:evict", "Remove one running or queued job from the node."),
        "run": ("node.run:run", "Run a node that sells compute and verifies other nodes' work."),
        "status": ("dashboard.dashboard:status", "Show slots, jobs and earnings, and why a node has no work."),
        "dashboard": ("dashboard.dashboard:dashboard", "Show slots, jobs, earnings and loss curves in a browser."),
    },
    "Keys and funds": {
        "keygen": ("keygen:keygen", "Generate a key."),
        "wallet": ("chain.wallet:wallet", "Show and move funds: balance, deposit, withdraw, stake, send, history."),
    },
    "Operate a network": {
        "network": ("network.network:network", "Create a network, or join one with its invite file."),
        "bootstrap": ("node.bootstrap:bootstrap", "Run a bootstrap node."),
        "chain": ("chain.chain:chain", "Run a local Solana chain, inspect one, or deploy the escrow program."),
        "treasury": ("treasury.decoy:treasury", "Audit jurors with decoy jobs (for the treasury's operator)."),
        "sim": ("sim.sim:sim", "Simulate a network of real nodes in virtual time."),
    },
}
JOB_WITHOUT_RESULT = 7


def _with_extensions(core_commands: dict[str, tuple[str, str]]) -> dict[str, tuple[str, str]]:
    """Return the "module:name" and the summary of each command in one group, in the order of the help."""
    added_commands = {name: command for extension in declarations() for name, command in extension.commands.items()}
    commands = {}
    for core_name, (target, summary) in core_commands.items():
        for name, command in added_commands.items():
            if command.before == core_name:
                commands[name] = command.target, command.summary
        commands[core_name] = f"cyxnode.cli.{target}", summary
    return commands


COMMAND_GROUPS = {role: _with_extensions(commands) for role, commands in CORE_COMMANDS.items()}
COMMANDS = {name: entry for group in COMMAND_GROUPS.values() for name, entry in group.items()}


class LazyGroup(click.Group):
    """A group whose members are imported when they are called."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the command names in the order of COMMAND_GROUPS."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Import and return a command."""
        if cmd_name not in COMMANDS:
            return None
        if not is_linux() and cmd_name in LINUX_COMMANDS:
            return LinuxOnlyCommand(cmd_name)
        with postponed(("rich.console", "rich.pretty", "rich.traceback")):  # Our logs use none of them.
            import structlog  # noqa: F401
        command = load(COMMANDS[cmd_name][0])
        assert isinstance(command, click.Command)
        extend_command(cmd_name, command)
        if cmd_name == "job":
            from .legacy.first_release_jobs import route_first_release_jobs

            route_first_release_jobs(command)
        install_help(command, cmd_name)
        if not is_linux():
            replace_linux_subcommands(cmd_name, command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve a command as click does, and suggest similar names for an unknown one."""
        try:
            return super().resolve_command(ctx, args)
        except click.exceptions.NoSuchCommand as error:
            if error.command_name in ("update", "uninstall"):
                from ..common.hints import installer_command

                fix = installer_command(f"--{error.command_name}")
                raise LocalError(f"{error.command_name} belongs to the installer", field="command", fix=fix) from None
            raise click.exceptions.NoSuchCommand(error.command_name, possibilities=COMMANDS, ctx=ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands with the summaries in COMMAND_GROUPS, so that none has to be imported."""
        width = max(map(len, COMMANDS))
        for role, commands in COMMAND_GROUPS.items():
            with formatter.section(role):
                formatter.write_dl([(name.ljust(width), text) for name, (_, text) in commands.items()])


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="cyxnode")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="warning",
    envvar="CYXNODE_LOG_LEVEL",
    help="Lowest level of the log messages written to standard error.",
    show_default=True,
)
@click.option(
    "--log-format",
    type=click.Choice(["console", "json"]),
    default="console",
    envvar="CYXNODE_LOG_FORMAT",
    help="Format of the log messages.",
    show_default=True,
)
@click.option("--prices", is_flag=True, envvar="CYXNODE_PRICES", help="Show prices and costs in a group, too.")
@click.pass_context
def cli(ctx: click.Context, log_level: str, log_format: str, prices: bool) -> None:
    """A peer-to-peer network that sells verified compute."""
    from ..client.config import load_config
    from ..client.network.locating import follow_moves
    from ..common.files import default_home
    from .logs import configure_logs
    from .options.configured import check_tables, default_map

    configure_logs(log_level, log_format)
    ctx.ensure_object(dict)["log_format"] = log_format
    if prices:
        from .options.display import request_prices

        request_prices(ctx)
    config = load_config(default_home())
    check_tables(ctx, config)
    ctx.ensure_object(dict)["home"] = default_home()
    follow_moves(default_home(), config.network.get("rpc", ""))
    name = ctx.invoked_subcommand
    if name is not None and (command := LazyGroup.get_command(ctx.command, ctx, name)) is not None:  # type: ignore[arg-type]
        ctx.default_map = {name: default_map(config, command, (name,))}


def error_problem(error: CyxError, home: Path | None = None) -> Problem:
    """Format an error as one line that says what is wrong and how to fix it."""
    if isinstance(error, TransactionUnknown | NotFinalYet):
        return Problem(f"error: {plain(str(error))}", plain(error.fix))
    if isinstance(error, NetworkReplaced):
        return Problem.with_fix(f"error: rpc: {plain(error.message)}", error.fix)
    if isinstance(error, RpcRefused) and error.code == 401:  # Its text already has the fix.
        return Problem(f"error: rpc: {plain(str(error))}")
    if isinstance(error, RpcRefused):
        return Problem.with_fix(
            f"error: rpc: {plain(str(error))}", "give --rpc the URL of an endpoint that serves this"
        )
    if isinstance(error, ChainUnreachable) and home is not None and (outage := _group_outage(home, error)):
        fix = (
            "try again when it runs `cyxnode network run` or its studio; "
            "started jobs go on, and `cyxnode job checkpoint` works"
        )
        return Problem.with_fix(f"error: rpc: {plain(outage)}: {plain(str(error))}", fix)
    if isinstance(error, ChainUnreachable):
        fix = (
            "a private network's operator restarts it with `cyxnode network run`; otherwise run `cyxnode up --local`, "
            "`cyxnode network join INVITE`, or give --rpc URL"
        )
        return Problem.with_fix(f"error: rpc: {plain(str(error))}", fix)
    return Problem(f"error: {plain(str(error))}", plain(error.fix))


def _group_outage(home: Path, error: ChainUnreachable) -> str:
    """Return whose PC is off, if the silent chain is that of the home's group."""
    from ..client.config import load_config
    from ..client.network.outage import chain_fallback
    from ..ledger.client.endpoint import origin

    with suppress(CyxError):
        rpc = load_config(home).network.get("rpc", "")
        if (fallback := chain_fallback(home, rpc)) is not None and error.endpoint == origin(rpc):
            return fallback.outage
    return ""


def usage_problem(error: click.ClickException) -> Problem:
    """Format one of click's usage errors as one line that points to the command's help."""
    path = error.ctx.command_path if isinstance(error, click.UsageError) and error.ctx is not None else "cyxnode"
    field = _field_of(error.param) if isinstance(error, click.BadParameter) and error.param is not None else None
    text = f"{field}: {error.message}" if field and error.message else error.format_message()
    return Problem.with_fix(f"error: {' '.join(text.split()).rstrip('.')}", f"see `{path} --help`")


def _field_of(parameter: click.Parameter) -> str | None:
    """Return a parameter's name for an error message: that of its flag, or else that of its argument."""
    flag = next((flag for flag in parameter.opts if flag.startswith("--")), None)
    return parameter.name if flag is None else flag.removeprefix("--").replace("-", "_")


def _incomplete_installation() -> LocalError | None:
    from ..common.hints import installer_command, missing_requirements

    if not (missing := missing_requirements()):
        return None
    return LocalError(f"these are not installed: {', '.join(missing)}", field="packages", fix=installer_command())


def _warning_line(
    message: Warning | str, category: type[Warning], filename: str, lineno: int, line: str | None = None
) -> str:
    """Format a warning. Only warnings from libraries and job files show their source location."""
    location = "" if filename == "cyxnode" else f"{filename}:{lineno}: {category.__name__}: "
    return f"warning: {location}{message}\n"


def _skip_final_collections() -> None:
    """Keep Python from collecting every loaded module at exit, which takes a sixth of a short command's time.

    A process with PyTorch may have run a job file, whose open files only those collections would flush.
    """
    if "torch" not in sys.modules:
        gc.freeze()


def _report(problem: Problem, invocation: dict[str, Any], field: str = "") -> None:
    """Print the error that ends a command. A JSON log gets its fields first."""
    if invocation.get("log_format") == "json":
        from ..common.command_failure import log_failure

        log_failure(problem, field)
    click.echo(problem.text, err=True)


@reserves_frames
def main() -> None:
    """Run the command line. An expected error prints one line, and an unexpected one prints a traceback."""
    enable_postponing()
    atexit.register(_skip_final_collections)
    tolerate_encoding(sys.stdout)
    tolerate_encoding(sys.stderr)
    warnings.formatwarning = _warning_line
    invocation: dict[str, Any] = {"owns_process": True}
    try:
        code = cli.main(standalone_mode=False, obj=invocation)
    except click.exceptions.Abort:
        sys.exit(130)
    except click.exceptions.NoArgsIsHelpError as error:
        error.show()
        sys.exit(error.exit_code)
    except click.ClickException as error:
        _report(usage_problem(error), invocation)
        sys.exit(error.exit_code)
    except BaseException as error:
        cause = first_error(error)
        if isinstance(cause, KeyboardInterrupt):
            sys.exit(130)
        if isinstance(cause, SystemExit):
            raise cause from None
        if isinstance(cause, ModuleNotFoundError):
            cause = _incomplete_installation() or cause
        if not isinstance(cause, CyxError):
            raise
        _report(error_problem(cause, invocation.get("home")), invocation, getattr(cause, "field", ""))
        sys.exit(cause.exit_code)
    sys.exit(code if isinstance(code, int) else 0)


if __name__ == "__main__":
    main()
