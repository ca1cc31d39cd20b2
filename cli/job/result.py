"""`cyxnode job result`: prints the paths of a job's result and receipt, after fetching any that are missing."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from dataclasses import asdict, replace
from typing import TYPE_CHECKING, Any

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.extensions import part_for_kind
from ...common.text import plain
from ...protocol.errors import LocalError
from ..extension import adapter_hints
from ..options.display import current_display
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from ..submit.options import pin_option
from ..submit.placing import exit_code
from .accounts import account_for, given_rpc, show_session, updated_job_index, wait_for_chain
from .extension import KindCommands

if TYPE_CHECKING:
    from ...client.requester.job_index import JobIndex
    from ...client.requester.result import Result
    from ...scheduler.buyer.log.job_log import JobLog

DETAILS = """
Files that you have edited are never overwritten. An adapter's files stay as they are, so delete one to get the original
back; if its weights differ, the original goes into a subfolder named after the job. Other files are renamed to
NAME.previous, or to NAME.damaged if they no longer match the receipt.
"""


@click.command(epilog=DETAILS)
@click.argument("job_id")
@profile_options("requester")
@seed_options(IN_HOME)
@pin_option
@click.option("--checkpoints", is_flag=True, help="Also download the checkpoint-N folders that a script has written.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def result(
    job_id: str, profile: Profile, bootstrap: SeedSources, as_json: bool, pin: bool = False, checkpoints: bool = False
) -> int:
    """Print the paths of the result and receipt of JOB_ID, and download them if needed. If the job is
    detached or its `submit` has exited, wait for it to end first; Ctrl-C leaves it running."""
    from ...client.requester.integrity import set_aside_damaged
    from ...client.requester.job_index import is_share
    from ...client.requester.pinning import check_pin
    from ...client.requester.progress import comparison_lines, loss_lines
    from ...client.requester.saved_checkpoints import read_index
    from ...scheduler.buyer.log.phases import JobPhase

    check_pin(pin)
    rpc = given_rpc(profile.rpc)
    job_index, (job_log,) = updated_job_index(
        profile.home, profile.name, rpc, profile.program, lambda index: [index.find(job_id)], caller_reads_chain=True
    )
    running = job_index.running(job_log)
    folder = job_index.results_folder(job_log)
    damage = [] if running else set_aside_damaged(job_index.results(job_log))
    files = job_index.results(job_log)
    for note in damage:
        click.echo(f"warning: {plain(note)}, and is fetched again", err=True)
    if (kind_commands := part_for_kind(KindCommands, job_log.kind)) is not None:
        return kind_commands.result(
            profile, bootstrap, job_index, job_log, pin=pin, checkpoints=checkpoints, as_json=as_json
        )
    if checkpoints:
        raise LocalError("applies only to script jobs", field="checkpoints", fix="leave it out")
    has_result = "receipt" in files and len(files) > 1 and (running or not read_index(folder, job_log.name).missing)
    can_fetch = not (running or has_result or job_log.is_deleted or job_log.archived or job_log.job is None)
    is_owed = job_log.phase is JobPhase.SETTLED or job_log.is_unsaved or "receipt" in files
    if can_fetch and (not job_log.ended or is_owed or damage):
        account = account_for(profile, bootstrap, job_log)
        if sys.stderr.isatty():
            wait_for_chain(account)
        job_result = show_session(
            account, lambda session: session.result(job_log.name, pin=pin, fetch_again=True), job_log
        )
    else:
        job_result = _stored_result(job_index, job_log, profile, running=running, pin=pin)
    code = print_result(job_result, as_json=as_json)
    if is_share(job_log):
        model = plain(job_index.run_weights(job_log)) or "not in this file"
        click.echo(f"note: this job is one node's share of a run, whose model is {model}", err=True)
    if not as_json and "adapter" in job_result.files:
        for label, text in loss_lines(job_result.training_loss):
            click.echo(f"{label:13} {text}")
    if not as_json:
        for line in comparison_lines(job_result.start_comparison):
            click.echo(line)
    return code


def _stored_result(job_index: JobIndex, job_log: JobLog, profile: Profile, *, running: bool, pin: bool) -> Result:
    """Return what this machine has of a job's result, without joining the network."""
    from ...client.record.states import JobState
    from ...client.requester.adapter import plan_of_job
    from ...client.requester.finishing import finish
    from ...client.requester.result import logged_result, read_result
    from ...scheduler.buyer.log.phases import JobPhase, Outcome

    folder = job_index.results_folder(job_log)
    changes: dict[str, Any] = {"activity": None}
    if job_log.archived is not None and not job_log.is_deleted:
        from ...client.legacy.unfinished_jobs import recover_files

        changes["reason"] = job_log.cause
        if job_log.phase is JobPhase.SETTLED and len(job_index.results(job_log)) < 2:
            changes["reason"] = recover_files(job_log, profile.identity()[0], profile.home, folder) or job_log.cause
    elif not job_log.ended and len(job_index.results(job_log)) > 1:  # The files are newer than our copy of the log.
        changes |= {"reason": "", "job_state": JobState.ENDED, "outcome": Outcome.COMPLETED}
    elif running and not job_log.ended:
        advice = f"its `submit` is still running and will write it: see cyxnode job explain {job_log.name}"
        changes["reason"] = job_log.decision or advice
    elif not job_log.ended and job_log.job is None:
        changes["reason"] = "its `submit` ended before it was announced: submit it again"
    files = job_index.results(job_log)
    job_result = logged_result(job_log, files, running=running)
    if (adapter := plan_of_job(job_log, job_index.folder)) or pin:
        changes.setdefault("job_state", job_result.job_state)  # `read_result` takes an open job to be followed.
        job_result = finish(read_result(job_log, files, exact=False), adapter=adapter, folder=folder, pin=pin)
    if (writer := job_index.record_writer(job_log)) is not None:
        writer.finish(job_result.files)
    return replace(job_result, **changes)


def print_result(job_result: Result, *, as_json: bool, more_json: Mapping[str, object] | None = None) -> int:
    """Print a job's status, files and costs, and return the exit code."""
    from ...client.requester.job_index import RESULT_FILES, RESULTS
    from ...client.requester.results import money_json
    from ...client.requester.saved_checkpoints import checkpoints_json
    from ...client.requester.summary import cost_rows
    from ...client.requester.worker_figures import saved_worker_figures
    from ...scheduler.contract.start_comparison import comparison_json

    if job_result.errors:
        raise job_result.errors[0]
    name = job_result.job
    reason = job_result.reason
    files = job_result.files
    money = job_result.money
    file_labels = (*RESULT_FILES, *(label for label in ("adapter", "pinned") if label in files))
    has_result = any(label in files for label in RESULTS)
    if as_json:
        ending = {
            key: getattr(job_result, key) for key in ("job_state", "outcome", "fix", "steps_done", "steps_ordered")
        }
        paths = {label: files.get(label, "") for label in file_labels}
        figures = money_json(money) | saved_worker_figures(files) | checkpoints_json(files, name)
        figures |= comparison_json(job_result.start_comparison)
        figures |= {"verification": asdict(job_result.verification), **(more_json or {})}
        click.echo(json.dumps({"job_id": name, **ending, "reason": reason, **paths, **figures}))
    else:
        lines = [f"job id        {name}", f"status        {job_result.view.with_reason(plain(reason))}"]
        lines += [f"{label:13} {files[label]}" for label in file_labels if label in files]
        lines += [f"{label:13} {value}" for label, value in checkpoints_json(files, name).items()]
        lines += [f"{label:13} {text}" for label, text in cost_rows(money, current_display())]
        if job_result.outcome is not None:
            lines.append(f"outcome       {job_result.outcome}")
        lines.append(f"verification  {job_result.verification}")
        if "adapter" in files:
            lines += adapter_hints(files["adapter"])
        click.echo("\n".join(lines if has_result else [*lines, "result        not available"]))
    return exit_code(job_result, has_result=has_result)
