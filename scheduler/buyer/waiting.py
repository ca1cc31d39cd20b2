"""Decides whether a job waits for a provider, and enforces the limit that its buyer has set with `wait`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from ...common.text import duration_text
from ...protocol.errors import CyxError, RpcRefused, TransientError
from ...protocol.limits.job import PROVIDER_POLL_S
from ...protocol.ports.machine import Clock
from ..wire.supervision import plain_nursery
from .draft import current_draft
from .job import Job, timeout_error
from .log.blocker import Blocker
from .log.phases import JobPhase, Outcome
from .log.stops import Stop
from .network_kinds import NetworkKind
from .purchase.purchases import Purchases
from .request import Stage
from .terms import JobTerms

TIMED_OUT = "timed out"  # The stage of a job that is being cancelled because of `wait`.


def is_outage(error: CyxError) -> bool:
    """Return whether an error is one that every wait for a sale sits out. A chain that refuses us is not."""
    return isinstance(error, TransientError) and not isinstance(error, RpcRefused)


def with_deadline(terms: JobTerms, clock: Clock) -> JobTerms:
    """Start the time that `wait` allows, unless it is running already."""
    if terms.start_by_ms or not terms.wait_s:
        return terms
    return replace(terms, start_by_ms=clock.unix_ms() + 1_000 * terms.wait_s)


def _timeout_message(terms: JobTerms, cause: object) -> str:
    return f"the job did not start within {duration_text(terms.wait_s)}, and is cancelled free of charge: {cause}"


async def wait_while(
    find_blocker: Callable[[bool], Awaitable[Blocker | None]],
    terms: JobTerms,
    clock: Clock,
    report: Callable[[str], None],
    chain_blocker: Callable[[], Blocker],
) -> None:
    """Wait before a job is placed, until `find_blocker`, which is told whether the job has waited yet, finds none.

    Each new blocker is reported, and shown in the job's draft. Raises LocalError at the job's deadline.
    """
    reported_blocker = None
    draft = current_draft()
    while True:
        try:
            blocker = await find_blocker(reported_blocker is not None)
        except CyxError as error:
            if not is_outage(error):
                raise
            blocker = chain_blocker()
        if draft is not None:
            draft.show(blocker)
        if blocker is None:
            return
        remaining_s = (terms.start_by_ms - clock.unix_ms()) / 1_000 if terms.start_by_ms else PROVIDER_POLL_S
        if remaining_s <= 0:
            raise timeout_error(_timeout_message(terms, blocker))
        if blocker != reported_blocker:
            limit = f"for up to {duration_text(remaining_s)}" if terms.start_by_ms else "(--wait DURATION sets a limit)"
            report(f"{blocker}, so the job waits {limit}")
            reported_blocker = blocker
        await trio.sleep(min(PROVIDER_POLL_S, remaining_s))


@asynccontextmanager
async def enforce_deadline(
    terms: JobTerms, job: Job, purchases: Purchases, network: NetworkKind
) -> AsyncIterator[None]:
    """Stop a placed job if it misses its deadline while the context is open."""

    async def stop_if_overdue() -> None:
        if (cause := await _wait_until_overdue(job, purchases, network, terms.start_by_ms)) and job.stop is None:
            message = _timeout_message(terms, cause)
            job.recorder.observe(Stage(TIMED_OUT, job.recorder.clock.unix_ms(), message))
            job.request_stop(Stop(Outcome.UNSOLD, message))

    async with plain_nursery() as nursery:
        if terms.start_by_ms:
            nursery.start_soon(stop_if_overdue)
        yield
        nursery.cancel_scope.cancel()


async def _wait_until_overdue(job: Job, purchases: Purchases, network: NetworkKind, deadline_ms: int) -> str:
    """Return what a job still waits for after its deadline, or an empty string once it has run."""
    clock = job.recorder.clock
    # Unlike a timer, the wall clock advances while the machine is suspended.
    while (remaining_ms := deadline_ms - clock.unix_ms()) > 0:  # noqa: ASYNC110
        await trio.sleep(min(PROVIDER_POLL_S, remaining_ms / 1_000))
    was_watching = -remaining_ms < 1_000 * PROVIDER_POLL_S  # Otherwise a silent worker may have run the job.
    while not ((job_log := job.log).ended or job_log.has_run):
        purchase = None if job_log.job is None else purchases.running.get(job_log.job)
        if purchase is None and job_log.phase in (JobPhase.DRAFT, JobPhase.ANNOUNCED, JobPhase.AWARDED):
            hints = [decline.hint for decline in job_log.declines.values() if decline.hint]
            return "no provider has taken it" + (f", and one said: {hints[-1]}" if hints else "")
        if purchase is not None and network.queues(job_log.kind):
            has_answered = await purchase.status.refresh()
            delay = purchase.status.delay
            is_open = not (await purchase.followed.refresh()).closed
            if delay is not None and is_open and purchase.status.awaits_first_turn and (has_answered or was_watching):
                return f"it was still {delay.state} ({delay.detail})" if has_answered else "its worker does not answer"
        await trio.sleep(PROVIDER_POLL_S)
    return ""
