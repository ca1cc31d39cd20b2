"""How every `submit` shows a job, from its estimate to its receipt."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
import trio

from ...common.text import plain_lines
from .options import SubmitOptions
from .prices import estimate_json, show_estimate

if TYPE_CHECKING:
    from ...client.requester.result import Result
    from ...scheduler.buyer.request import JobRequest, News
    from ...scheduler.buyer.service import BuyerService
    from .render import JobView

    MakeRequest = Callable[[BuyerService], Awaitable[JobRequest]]

WITHOUT_RESULT = 7


def place(options: SubmitOptions, job: JobRequest | MakeRequest, file: Path | None = None) -> int:
    """Show a job from its estimate to its end; returns the exit code. Predictions also go to `file`."""
    from .render import JobView

    result = show_job(options, job, view := JobView())
    return 0 if result is None else conclude(result, view, as_json=options.as_json, file=file)


def show_job(
    options: SubmitOptions, job: JobRequest | MakeRequest, view: JobView, hear: Callable[[News], None] | None = None
) -> Result | None:
    """Show its estimate and its events, which `hear` gets too. None if the options ask only for the estimate."""
    from ...client.requester.session import open_session
    from ...scheduler.buyer.quote import Quote
    from .cancelling import cancelling

    results = options.results_folder()

    def observe(news: News) -> None:
        view.observe(news)
        if hear is not None:
            hear(news)

    async def work() -> Result | None:
        async with view.shown(), open_session(options.account, observe) as session:
            request = await job(session.service) if callable(job) else job
            request = request.with_terms(replace_after_s=options.replace_after or 0)
            view.units = {"train": "steps", "predict": "batches"}.get(request.kind, view.units)
            estimate = await session.estimate(request)
            show_estimate(view.console, estimate, request.terms, limits=options.estimate)
            if options.estimate:
                session.service.check_max_cost((await session.service.with_jury(Quote.of(request))).request)
                if options.as_json:
                    click.echo(estimate_json(estimate))
                return None
            async with cancelling(session.service.cancel, view.console):
                name = await session.submit(request, results, detach=options.detach)
                await session.ended(name)
            return await session.result(name, pin=options.pin)

    return trio.run(work)


def conclude(result: Result, view: JobView, *, as_json: bool, file: Path | None = None, **more: Any) -> int:
    """Show the end; returns the exit code. `more` goes into the JSON."""
    from ...client.requester.results import summary
    from ...scheduler.buyer.log.phases import FINAL, JobPhase
    from .render import last_lines, show_waterfall

    if file is not None and "outputs" in result.files:
        from .outputs import write_outputs

        write_outputs(Path(result.files["outputs"]), file)
        result = replace(result, files={**result.files, "outputs": str(file)})
    result = replace(result, validation_metrics={**view.validation, **result.validation_metrics})
    if as_json:
        click.echo(json.dumps(summary(result) | more))
    else:
        if result.receipt:
            show_waterfall(view.console, result.receipt["timeline_ms"])
        for reply in result.answers:
            click.echo(plain_lines(reply["text"]).rstrip("\n") + "\n")
        click.echo("\n".join(last_lines(result)))
    if result.errors:  # the job is paid, so its summary comes first
        raise result.errors[0]
    if JobPhase(result.status) not in FINAL:  # detached
        return 0
    return 0 if result.is_there and result.status != "failed" else WITHOUT_RESULT
