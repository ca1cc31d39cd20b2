"""Submits a job and shows it on the terminal, from its estimate to its receipt."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...common.phases import begin_phase
from ...common.text import plain_lines
from ..options.display import current_display
from .options import SubmitOptions
from .prices import estimate_json, show_estimate
from .startup import pausing_collector

if TYPE_CHECKING:
    from ...client.requester.estimate import Estimate
    from ...client.requester.result import Result
    from ...client.runs.plan import RunPlan
    from ...prepare.jobs.row_ids import RowIds
    from ...protocol.errors import LocalError
    from ...scheduler.buyer.capacity import NoNodeFits
    from ...scheduler.buyer.request import JobRequest, JobUpdate
    from ...scheduler.buyer.service import BuyerService
    from .render import JobView

    Advise = Callable[[NoNodeFits], LocalError]
    MakeRequest = Callable[[BuyerService], Awaitable[JobRequest]]

WITHOUT_RESULT = 7  # The exit code for a job that has no result, or has failed.
_CUT_BY = {"length": "--num-predict", "context": "the model's context"}  # by a response's `stop_reason`


def submit_job(
    options: SubmitOptions, job: JobRequest | MakeRequest, file: Path | None = None, ids: RowIds | None = None
) -> int:
    """Estimate or run a job, and return the exit code. Predictions are also written to `file`, beside `ids`."""
    from .render import JobView

    if options.estimate:
        return estimate_job(options, job)
    view = JobView()
    result = show_run(options, job, view)
    return conclude(result, view, as_json=options.as_json, file=file, ids=ids)


def import_submission() -> None:
    """Import what `submit_job` needs, for a caller that is still waiting for its job."""
    with pausing_collector():
        from ...client.requester import session  # noqa: F401
        from ...client.runs import driver, hosts  # noqa: F401
        from . import cancelling, outputs, render  # noqa: F401


def _begin_asking() -> None:
    begin_phase("asking the network for prices" if current_display().shows_prices else "asking who can run the job")


def estimate_job(options: SubmitOptions, job: JobRequest | MakeRequest, advise: Advise | None = None) -> int:
    """Print a job's estimate and return the exit code. `advise` improves the advice for a job that fits no node."""
    from ...client.requester.estimate import no_fit
    from ...client.requester.session import open_session
    from ...scheduler.buyer.quote import Quote
    from .render import JobView

    options.results_folder()
    _begin_asking()
    view = JobView()

    async def request_estimate() -> tuple[Estimate, NoNodeFits | None]:
        async with view.live_display(), open_session(options.account) as session:
            request = await job(session.service) if callable(job) else job
            estimate = await session.estimate(request)
            refusal = await session.shortfall(request) if advise is not None and estimate.reason else None
            if refusal is None:
                show_estimate(view.console, estimate, request.terms, limits=True)
                request = await session.service.resolved(request)
                session.service.check_max_cost((await session.service.with_jury(Quote.of(request))).request)
            return estimate, refusal

    estimate, refusal = trio.run(request_estimate)
    if advise is not None and refusal is not None:
        estimate = no_fit(advise(refusal))
        click.echo(estimate, err=True)
    if options.as_json:
        click.echo(estimate_json(estimate))
    return 0


def show_run(
    options: SubmitOptions,
    job: RunPlan | JobRequest | Callable[[BuyerService], Awaitable[RunPlan | JobRequest]],
    view: JobView,
    on_update: Callable[[JobUpdate], None] | None = None,
) -> Result:
    """Start a run, show its events and return its result. Its stages and metrics also go to `on_update`."""
    from ...client.requester.session import open_session
    from ...client.runs.driver import Driver
    from ...client.runs.hosts import SessionHost
    from ...client.runs.plan import RunPlan
    from .cancelling import cancelling

    options.results_folder()
    _begin_asking()

    def observe(update: JobUpdate) -> None:
        view.observe(update)
        if on_update is not None:
            on_update(update)

    async def run() -> Result:
        # The session reports the deposit as it happens, while the driver still waits for the job's id.
        async with view.live_display(), open_session(options.account, observe) as session:
            source = await job(session.service) if callable(job) else job
            plan = source if isinstance(source, RunPlan) else RunPlan(source)
            if options.replace_after:
                plan = replace(plan, request=plan.request.with_terms(replace_after_s=options.replace_after))
            place = partial(session.submit, results=options.output, detach=options.detach)
            driver = Driver(SessionHost(session, place), view.observe_run)

            async def cancel() -> None:
                if not driver.running_jobs:  # a job without an id is stopped before it is announced
                    await session.service.cancel()
                await driver.cancel()

            async with cancelling(cancel, session.are_cancellations_delivered, view.console):
                outcome = await driver.start(plan, pin=options.pin, estimate=True)
            return outcome.result

    return trio.run(run)


def conclude(
    result: Result,
    view: JobView,
    *,
    as_json: bool,
    file: Path | None = None,
    ids: RowIds | None = None,
    **extra_fields: Any,
) -> int:
    """Print a job's result and return the exit code. `extra_fields` is added to the JSON output."""
    from ...client.requester.results import summary
    from ...scheduler.buyer.log.phases import Outcome
    from .render import last_lines, show_waterfall

    if file is not None and "outputs" in result.files:
        from .outputs import write_outputs

        write_outputs(Path(result.files["outputs"]), file, ids)
        result = replace(result, files={**result.files, "outputs": str(file)})
    is_of_result = "loss" in result.validation_metrics or result.outcome == Outcome.COMPLETED
    validation_step = None if is_of_result else view.progress.validation_step
    result = replace(result, validation_metrics={**view.progress.validation, **result.validation_metrics})
    if as_json:
        click.echo(json.dumps(summary(result) | extra_fields))
    else:
        if result.receipt:
            show_waterfall(view.console, result.receipt["timeline_ms"], view.progress.display)
        for reply in result.answers:
            click.echo(plain_lines(reply["text"]).rstrip("\n"))
            if limit := _CUT_BY.get(reply.get("stop_reason", "")):
                click.echo(f"(cut off by {limit})", err=True)
            click.echo()
        click.echo("\n".join(last_lines(result, view.progress.display, validation_step)))
    if result.errors:  # the job is paid, so its summary comes first
        raise result.errors[0]
    if result.outcome is None:  # detached
        return 0
    return exit_code(result, has_result=result.is_there)


def exit_code(result: Result, *, has_result: bool) -> int:
    """Return a command's exit code for a job. A job that has failed has no 0, even if it has delivered a part."""
    return 0 if has_result and result.outcome not in ("failed", "unsold") else WITHOUT_RESULT
