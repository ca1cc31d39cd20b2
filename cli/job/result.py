"""`cyxnode job result`: prints the paths of a job's result and receipt, after fetching any that are missing."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from ...client.profile import Profile
from ...client.seeds import SeedSources
from ...common.extensions import part_for_kind
from ...common.text import plain
from ...protocol.errors import CyxError, LocalError
from ..extension import adapter_hints
from ..options.display import current_display
from ..options.seeding import IN_HOME, seed_options
from ..options.settings import profile_options
from ..submit.options import pin_option
from ..submit.placing import WITHOUT_RESULT, exit_code
from ..submit.sweep import print_sweep
from .accounts import account_for, given_rpc, show_session, updated_job_index, wait_for_chain
from .extension import KindCommands
from .several import find_jobs, is_one_job, job_ids_argument, report_each, report_runs_without_job, work_on_each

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
@job_ids_argument
@profile_options("requester")
@seed_options(IN_HOME)
@pin_option
@click.option("--checkpoints", is_flag=True, help="Also download the checkpoint-N folders that a script has written.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per job, or one for a sweep.")
def result(
    job_ids: Sequence[str],
    profile: Profile,
    bootstrap: SeedSources,
    as_json: bool,
    pin: bool = False,
    checkpoints: bool = False,
) -> int:
    """Print the paths of the result and receipt of each JOB_ID, and download them if needed. If a job is
    detached or its `submit` has exited, wait for it to end first; Ctrl-C leaves it running. The name of a sweep
    fetches all its runs, and prints their table."""
    from ...client.record.run_view import run_name
    from ...client.requester.job_index import open_job_index
    from ...client.requester.pinning import check_pin

    check_pin(pin)
    with open_job_index(profile.home, profile.name) as job_index:
        is_single = is_one_job(job_index, job_ids)
    if len(job_ids) == 1 and not is_single:
        if checkpoints:
            raise _only_for_scripts()
        return sweep_result(job_ids[0], profile, bootstrap, as_json=as_json, pin=pin)
    job_index, job_logs = _updated_jobs(profile, job_ids)
    show = partial(_show_job, profile, bootstrap, as_json=as_json, pin=pin, checkpoints=checkpoints)
    if is_single:
        return show(job_index, job_logs[0])
    errors = _fetch_all(profile, bootstrap, job_index, job_logs, checkpoints=checkpoints)

    def show_next(job_log: JobLog) -> int:
        if job_log.number in errors:
            raise errors[job_log.number]
        if not as_json:
            click.echo("\n" * (job_log is not job_logs[0]) + f"name          {plain(run_name(job_log))}")
        return show(job_index, job_index.find(job_log.name))

    with open_job_index(profile.home, profile.name) as job_index:
        code = report_each(job_logs, show_next)
        return WITHOUT_RESULT if report_runs_without_job(job_index, job_ids) else code


def sweep_result(
    name: str, profile: Profile, bootstrap: SeedSources, *, as_json: bool, pin: bool = False, waits: bool = False
) -> int:
    """Fetch a sweep's results and print its table. With `waits`, wait also for runs that another process follows."""
    from ...client.requester.job_index import open_job_index
    from ...client.runs.sweep_table import sweep_of

    job_index, job_logs = _updated_jobs(profile, [name])
    job_errors = _fetch_all(profile, bootstrap, job_index, job_logs, waits=waits)
    errors = {}
    with open_job_index(profile.home, profile.name) as job_index:
        records = job_index.sweep(name)
        for record in records:
            for job_log in job_index.logs_of(record)[-1:]:
                try:
                    if job_log.number in job_errors:
                        raise job_errors[job_log.number]
                    if saving_errors := _job_result(profile, bootstrap, job_index, job_log, pin=pin).errors:
                        raise saving_errors[0]
                except CyxError as error:
                    errors[record.id] = error
        sweep = sweep_of(job_index.folder, [job_index.summary(record) for record in records], errors)
    return print_sweep(sweep, as_json=as_json, shows_prices=current_display().shows_prices)


def _updated_jobs(profile: Profile, texts: Sequence[str]) -> tuple[JobIndex, list[JobLog]]:
    def select(job_index: JobIndex) -> list[JobLog]:
        return find_jobs(job_index, texts, job_index.find)

    rpc = given_rpc(profile.rpc)
    return updated_job_index(profile.home, profile.name, rpc, profile.program, select, caller_reads_chain=True)


def _fetch_all(
    profile: Profile,
    bootstrap: SeedSources,
    job_index: JobIndex,
    job_logs: Sequence[JobLog],
    *,
    checkpoints: bool = False,
    waits: bool = False,
) -> dict[int, CyxError]:
    """Fetch the missing results in one session, and return the errors by job number."""
    due_logs = [
        job_log
        for job_log in job_logs
        if (waits if job_index.running(job_log) else _needs_fetching(job_index, job_log, is_damaged=False))
    ]
    return work_on_each(
        profile,
        bootstrap,
        due_logs,
        lambda session, job: session.result(job, fetch_again=True, checkpoints=checkpoints),
    )


def _only_for_scripts() -> LocalError:
    return LocalError("applies only to script jobs", field="checkpoints", fix="leave it out")


def _show_job(
    profile: Profile,
    bootstrap: SeedSources,
    job_index: JobIndex,
    job_log: JobLog,
    *,
    as_json: bool,
    pin: bool,
    checkpoints: bool,
) -> int:
    from ...client.requester.job_index import is_share
    from ...client.requester.progress import comparison_lines, loss_lines
    from ...client.requester.result import check_has_result

    check_has_result(job_log)
    if (kind_commands := part_for_kind(KindCommands, job_log.kind)) is not None:
        _set_aside_damaged(job_index, job_log)
        return kind_commands.result(
            profile, bootstrap, job_index, job_log, pin=pin, checkpoints=checkpoints, as_json=as_json
        )
    if checkpoints:
        raise _only_for_scripts()
    job_result = _job_result(profile, bootstrap, job_index, job_log, pin=pin)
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


def _set_aside_damaged(job_index: JobIndex, job_log: JobLog) -> bool:
    """Rename the files of a job that no longer match its receipt, and return whether there were any."""
    from ...client.requester.integrity import set_aside_damaged

    damage = [] if job_index.running(job_log) else set_aside_damaged(job_index.results(job_log))
    for note in damage:
        click.echo(f"warning: {plain(note)}, and is fetched again", err=True)
    return bool(damage)


def _needs_fetching(job_index: JobIndex, job_log: JobLog, *, is_damaged: bool) -> bool:
    """Return whether the network has more of a job that no process follows than this machine has."""
    from ...client.requester.saved_checkpoints import read_index
    from ...scheduler.buyer.log.phases import JobPhase

    files = job_index.results(job_log)
    folder = job_index.results_folder(job_log)
    has_result = "receipt" in files and len(files) > 1 and not read_index(folder, job_log.name).missing
    can_fetch = not (has_result or job_log.is_deleted or job_log.archived or job_log.job is None)
    is_owed = job_log.phase is JobPhase.SETTLED or job_log.is_unsaved or "receipt" in files
    return can_fetch and (not job_log.ended or is_owed or is_damaged)


def _job_result(profile: Profile, bootstrap: SeedSources, job_index: JobIndex, job_log: JobLog, *, pin: bool) -> Result:
    running = job_index.running(job_log)
    is_damaged = _set_aside_damaged(job_index, job_log)
    if running or not _needs_fetching(job_index, job_log, is_damaged=is_damaged):
        return _stored_result(job_index, job_log, profile, running=running, pin=pin)
    account = account_for(profile, bootstrap, job_log)
    if sys.stderr.isatty():
        wait_for_chain(account)
    return show_session(account, lambda session: session.result(job_log.name, pin=pin, fetch_again=True), job_log)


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
