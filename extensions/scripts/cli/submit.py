"""`cyxnode submit script`: runs a member's own program on a node whose owner allows that."""

from __future__ import annotations

import json
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ....cli.options.seeding import IN_HOME, seed_options
from ....cli.options.settings import bundled, faucet_option, profile_options
from ....cli.submit.options import SubmitOptions, detach_option, term_options
from ....cli.submit.placing import estimate_job
from ....cli.submit.startup import pausing_collector, show_phases
from ....common.options import Heading, option
from ....common.screen import elapsed_s, log_line
from ....protocol.limits.compute import GPUS_MAX
from ....scheduler.buyer.terms import JobTerms, terms_of
from .questions import confirm, is_at_terminal

if TYPE_CHECKING:
    from ....client.requester.result import Result
    from ....scheduler.buyer.request import JobRequest
    from ..buyer.job import CheckedScript

SCRIPT_TERMS = ("run_name", "budget", "max_cost", "memory_mb", "region", "required_device", "node", "wait")
DETAILS = """
The exit code is the script's own. It is 7 if the script has not run, or was stopped without one. Ignored files,
environments, keys and git's history are not uploaded. The node's owner can read the folder, the secrets and the output.
"""


@dataclass(frozen=True, slots=True)
class ScriptOptions(SubmitOptions):
    """The options of `cyxnode submit script` that are no settings of a `ScriptJob`."""

    kind = "script"
    dry_run: bool
    yes: bool


class _CommandWithArguments(click.Command):
    """A command that says where a script's own options belong."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            raise click.UsageError(f"{error.format_message()} The script's own options go after `--`", ctx) from None


@click.command("script", cls=_CommandWithArguments, epilog=DETAILS)
@click.argument("script")
@click.argument("args", nargs=-1)
@click.option("--with", "packages", multiple=True, metavar="PACKAGE", help="Install this package first; repeatable.")
@click.option(
    "--env",
    "-e",
    multiple=True,
    metavar="NAME[=VALUE]",
    help="Set a variable, without VALUE from your environment; repeatable. One that holds a token is a secret.",
)
@click.option("--env-file", type=click.Path(path_type=Path), help="File of variables, with lines of NAME=VALUE.")
@click.option(
    "--secret",
    "-s",
    "secrets",
    multiple=True,
    metavar="NAME[=VALUE]",
    help="Like --env, but the value is in no record, and goes only to members whom you accept or name with --node.",
)
@click.option("--secrets-file", type=click.Path(path_type=Path), help="File of secrets, like --env-file.")
@option(
    "--folder",
    type=click.Path(path_type=Path),
    show_default="the script's git repository, or else its folder; for a command, those of the current folder",
    help="Folder that is uploaded. The job starts in the current folder if that lies in it, and else at its top.",
    group=Heading.DATA,
)
@option(
    "--include",
    multiple=True,
    metavar="PATH",
    help="Also upload this ignored path, link, glob or file with a token; repeatable.",
    group=Heading.DATA,
)
@option(
    "--exclude",
    multiple=True,
    metavar="PATTERN",
    help="Do not upload what matches this pattern, written as in .gitignore; repeatable.",
    group=Heading.DATA,
)
@option(
    "--lent",
    multiple=True,
    metavar="NAME[=PATH]",
    help="Run on a node that lends this folder, and show it read-only at /lent/NAME, or at PATH relative to where the "
    "job starts; repeatable. `cyxnode folder ls` lists the names.",
    group=Heading.DATA,
)
@option(
    "--yes",
    "-y",
    is_flag=True,
    help="Allow an upload of over 1 GB or 20,000 files, and this job's secrets for any member who can run it now.",
    group=Heading.DATA,
)
@option("--vram", metavar="SIZE", help="Require a GPU with this much memory, such as 12G.", group=Heading.HARDWARE)
@option("--gpus", type=click.IntRange(1, GPUS_MAX), help="Require this many GPUs on one node.", group=Heading.HARDWARE)
@profile_options("requester")
@seed_options(IN_HOME)
@term_options(*SCRIPT_TERMS)
@option(
    "--timeout",
    metavar="DURATION",
    show_default="12h, or the owner's lower limit",
    help="Stop the script after this running time, such as 30m or 2d.",
    group=Heading.JOB,
)
@option(
    "--restart",
    is_flag=True,
    help="Start the script again in the same folder after a pause, a crash or a reboot of the node.",
    group=Heading.JOB,
)
@detach_option
@option("--dry-run", is_flag=True, help="Check the job and list what it would upload, and stop.", group=Heading.JOB)
@option("--estimate", is_flag=True, help="Print who could run the job and when, and stop.", group=Heading.PRICE)
@click.option(
    "--output",
    type=click.Path(path_type=Path),
    help="Folder in which the new folder of the script's files, its log and the receipt are saved.",
)
@faucet_option
@click.option(
    "--json", "as_json", is_flag=True, help="Print one JSON object at the end; the output goes to standard error."
)
@bundled("options", ScriptOptions)
def submit_script(options: ScriptOptions, **settings: Any) -> int:
    """Run a script, a notebook or a command on a member's node. The job is not verified.

    SCRIPT is a Python file, a notebook, an executable file or a program's name. Write its ARGS after `--`. Its git
    repository or else its folder is uploaded, and it starts where you type the command. Its output appears here, and
    the files that it writes arrive in a new folder. pyproject.toml, uv.lock, requirements.txt, inline script metadata
    and --with name the packages that it needs.
    """
    show_phases()
    with pausing_collector():
        from ..buyer.job import ScriptJob, check_script

    return submit_checked(check_script(ScriptJob(**settings), terms_of(options.terms), options.profile.home), options)


def submit_checked(checked: CheckedScript, options: ScriptOptions) -> int:
    """Send a job, or only describe it if the options say so. Returns the command's exit code."""
    if options.dry_run:
        return _print_dry_run(checked, as_json=options.as_json)
    log_line(elapsed_s(), "folder" if options.estimate else "sending", checked.upload_text())
    for note in checked.notes():
        log_line(elapsed_s(), "note", note)
    if checked.is_large and not (options.yes or options.estimate):
        if not is_at_terminal():
            raise checked.large_upload_error("add --yes, or leave files out with --exclude or .gitignore")
        click.confirm("This upload is large. Send it?", abort=True, err=True)
    with pausing_collector():  # Loading the network's modules is most of the time until the first line of output.
        from ....client.runs import driver  # noqa: F401
    options = options.check_network()
    request = checked.request(options.account.folder).with_terms(**options.waiting_terms)
    if options.estimate:
        return estimate_job(options, request)
    return _conclude(_run(options, request, checked), options, checked.terms)


def _print_dry_run(checked: CheckedScript, *, as_json: bool) -> int:
    from ....common.installer import shell_line
    from ....common.text import plain, size_text

    order = checked.order
    selection = checked.selection
    if as_json:
        fields = {
            "runs": order.runs,
            "command": order.command,
            "folder": str(selection.folder),
            "start": checked.program.start,
            "files": selection.sizes,
            "upload_bytes": checked.upload_bytes,
            "left_out": selection.left_out,
            "lent": [{"name": mount.name, "path": mount.place} for mount in order.lent or ()],
            "secret_names": order.secret_names,
            "time_limit_s": order.time_limit_s,
            "commit": checked.commit,
            "package_sources": checked.package_sources,
            "notes": checked.notes(),
        }
        click.echo(json.dumps(fields))
        return 0
    lines = [f"{size_text(size):>10}  {path}" for path, size in sorted(selection.sizes.items())]
    lines += [f"it would send {checked.upload_text()}", *checked.notes()]
    if selection.generated:
        lines.append(f"it would add a .git with the commit {checked.commit}, without history or file contents")
    found = ", ".join(checked.package_sources) or "no pyproject.toml, setup.py, requirements.txt or inline metadata"
    lines += [f"for its packages it found {found}", f"it would run {shell_line(*order.command)}"]
    click.echo("\n".join(map(plain, [*lines, "The job would not be verified. Nothing was sent"])))
    return 0


def _run(options: ScriptOptions, request: JobRequest, checked: CheckedScript) -> Result:
    """Submit the job, and show its events and its output until it ends or is handed over."""
    from ....cli.submit.cancelling import cancelling
    from ....client.requester.estimate import estimate_of
    from ....client.requester.session import open_session
    from ....client.runs.driver import Driver
    from ....client.runs.events import Estimated
    from ....client.runs.hosts import SessionHost
    from ....client.runs.plan import RunPlan
    from ....scheduler.buyer.draft import RunCancelled
    from ..buyer.following import wait_with_output
    from ..buyer.logs import LogReader
    from ..buyer.rerun import check_earlier_files
    from ..buyer.secret_consent import with_consent
    from .view import OutputStream, ScriptView

    continues = checked.continues
    are_nodes_named = bool(checked.recipe and checked.recipe.terms.sellers.as_given)
    reader = LogReader(follows=True)
    output = OutputStream(sys.stderr if options.as_json else sys.stdout, reader.filter)
    view = ScriptView(output)

    question = trio.CancelScope()

    ask = confirm if is_at_terminal() else None

    async def run() -> Result:
        async with view.live_display(), open_session(options.account, view.observe) as session:
            if continues:
                await check_earlier_files(session.service.purchases.records.data, continues, may_lack_files=options.yes)

            async def place(request: JobRequest) -> str:
                quote = await session.service.priced(request)  # `session.estimate` would wait for further nodes.
                view.observe_run(Estimated(estimate_of(session.service, quote), request))
                if not are_nodes_named:
                    with question:
                        quote = await with_consent(session.service, quote, ask, accepts_all=options.yes)
                    if question.cancelled_caught:
                        raise RunCancelled
                reader.name = await session.submit(quote, options.output, detach=options.detach)
                return reader.name

            driver = Driver(SessionHost(session, place), view.observe_run)

            async def cancel() -> None:
                question.cancel()
                if not driver.running_jobs:  # A job without an id is stopped before it is announced.
                    await session.service.cancel()
                await driver.cancel()

            async def wait_for_result() -> Result:
                return (await driver.start(RunPlan(request))).result

            async with cancelling(cancel, session.are_cancellations_delivered, view.console):
                if options.detach:
                    return await wait_for_result()
                return await wait_with_output(session, reader, wait_for_result, view.show_output)

    try:
        return trio.run(run)
    finally:
        output.interrupt()


def _conclude(result: Result, options: ScriptOptions, terms: JobTerms) -> int:
    from ....cli.options.display import current_display
    from ....client.requester.results import summary
    from .view import exit_code_of, script_fields, script_lines

    if options.as_json:
        click.echo(json.dumps(summary(result) | script_fields(result)))
    else:
        display = current_display().for_terms(terms)
        click.echo("\n".join(script_lines(result, display)), err=not options.detach)
    return 0 if result.outcome is None else exit_code_of(result)
