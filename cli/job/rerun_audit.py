"""`cyxnode job audit --rerun`: buys a training again from another provider, and compares the two runs."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

import click
import trio

from ...client.audit.blind_spots import warnings_before_purchase
from ...client.audit.paid_run import PaidRun, read_paid_run
from ...client.audit.reruns import audited_runs, compare_with, find_rerun, save_start, sole_audit, start_file
from ...client.record.repeating import Rerun
from ...client.requester.job_index import open_job_index
from ...common.text import plain
from ...protocol.errors import LocalError
from ..options.display import current_display
from ..submit.options import SubmitOptions
from ..submit.placing import WITHOUT_RESULT, estimate_job, show_run
from ..submit.startup import importing, show_phases
from .accounts import account_for, show_session
from .rerun import capture_again
from .rerun_report import report_json, report_lines

if TYPE_CHECKING:
    from ...client.audit.second_order import Blobs
    from ...client.requester.result import Result
    from ...scheduler.buyer.request import JobRequest
    from ...scheduler.buyer.service import BuyerService
    from ..submit.placing import MakeRequest

RUNS_DIFFER = 10
"""The exit code for the verdict "different"."""


def audit_by_rerun(job_id: str, options: SubmitOptions) -> int:
    """Buy, resume or reuse a job's rerun, print the verdict, and return the exit code."""
    profile = options.profile
    with open_job_index(profile.home, profile.name) as job_index:
        runs = audited_runs(job_index, job_index.find(job_id))
    if options.estimate:
        return estimate_job(options, _request_maker(runs, options))
    with sole_audit(job_index.folder, runs[0].job_log):
        result = _obtain_rerun(runs, options)
    with open_job_index(profile.home, profile.name) as job_index:
        job_log = find_rerun(job_index, runs)
        if job_log is None or not job_log.ended:
            assert result is not None
            return _show_without_verdict(runs[0], result, as_json=options.as_json)
        rerun = read_paid_run(job_index, job_log)
    if not start_file(job_index.folder, rerun.order).exists():
        save_start(job_index.folder, rerun.order, _inputs(runs, options))
    comparisons = {run.name: compare_with(job_index.folder, run, rerun) for run in runs}
    if options.as_json:
        click.echo(json.dumps(report_json(runs[0], rerun, comparisons)))
    else:
        click.echo("\n".join(report_lines(runs[0], rerun, comparisons, current_display())))
    return RUNS_DIFFER if comparisons[runs[0].name].verdict == "different" else 0


def _obtain_rerun(runs: list[PaidRun], options: SubmitOptions) -> Result | None:
    """Follow the open rerun or buy a new one, and return its result. Returns None if one has already ended."""
    with open_job_index(options.profile.home, options.profile.name) as job_index:
        job_log = find_rerun(job_index, runs)
    if job_log is None:
        result = _buy(runs, options)
    else:
        click.echo(f"note: its rerun is job {job_log.name}, so no other is bought", err=True)
        if job_log.ended:
            return None
        account = account_for(options.profile, options.bootstrap, job_log)
        result = show_session(account, lambda session: session.result(job_log.name), job_log)
    for error in result.errors:
        click.echo(f"warning: {plain(str(error))}", err=True)
    return result


def _buy(runs: list[PaidRun], options: SubmitOptions) -> Result:
    from ...client.runs.plan import RunPlan
    from ..submit.render import JobView

    for run in runs:
        run.output()  # A damaged file must stop the command before it pays.
    make_request = _request_maker(runs, options)

    async def make_plan(service: BuyerService) -> RunPlan:
        from ...prepare.jobs.hub_upload import with_weights_uploaded

        request = await make_request(service)
        await trio.to_thread.run_sync(save_start, options.account.folder, runs[0].order, request.blobs)
        return RunPlan(request, with_upload=with_weights_uploaded)

    return show_run(options, make_plan, JobView())


def _request_maker(runs: list[PaidRun], options: SubmitOptions) -> MakeRequest:
    """Prepare the rerun for an estimate or a purchase, and say what it cannot find."""
    show_phases()
    options = options.check_network()
    with importing("PyTorch"):
        from ...client.audit.second_order import for_other_providers, second_request
    order = runs[0].order
    blobs = _inputs(runs, options)
    request = second_request(runs[0], blobs, options.terms).with_terms(**options.waiting_terms)
    for warning in warnings_before_purchase(order.precision, blobs[order.program]):
        click.echo(f"note: {warning}", err=True)

    async def make_request(service: BuyerService) -> JobRequest:
        return await for_other_providers(service, request, {worker for run in runs for worker in run.workers})

    return make_request


def _inputs(runs: list[PaidRun], options: SubmitOptions) -> Blobs:
    """Return the order's blobs. Those that have expired are captured again, and must have the same hashes."""
    from ...client.audit.second_order import stored_inputs

    order = runs[0].order
    blobs = trio.run(stored_inputs, options.account.folder, order)
    if blobs.keys() >= set(order.blobs):
        return blobs
    cause = "this machine keeps a job's model and data for a week, and cannot rebuild them"
    fix = "restore what has changed, or submit the training again and audit that job"
    record = runs[-1].record
    try:
        plan = Rerun.of(None if record is None else record.settings(), {})
        if modified := plan.modified_sources():
            raise LocalError(f"{', '.join(modified.values())} has changed")
        click.echo("note: the job's stored inputs have expired, so its model and data are read again", err=True)
        blobs |= capture_again(plan).blobs
    except LocalError as error:
        raise LocalError(f"{cause}: {error.message}", field="job_id", fix=fix) from None
    if not blobs.keys() >= set(order.blobs):
        raise LocalError(f"{cause}: the same settings now give other bytes", field="job_id", fix=fix)
    return blobs


def _show_without_verdict(original: PaidRun, result: Result, *, as_json: bool) -> int:
    reason = f"the rerun is {result.view.label}: {result.reason}"
    if as_json:
        click.echo(json.dumps({"job_id": original.name, "rerun_id": result.job, "verdict": None, "reason": reason}))
    else:
        click.echo(f"verdict       none, because {reason}\nnext          the same command buys a new rerun")
    return WITHOUT_RESULT
