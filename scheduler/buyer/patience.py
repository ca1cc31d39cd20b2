"""Decides whether a job waits for a provider, and enforces the limit that its buyer has set with `wait`."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace

import trio

from ...common.text import duration_text
from ...protocol.errors import LocalError, TransientError
from ...protocol.limits.job import PROVIDER_POLL_S
from ...protocol.network_policy import NetworkPolicy
from ...protocol.ports.machine import Clock
from ..wire.supervision import plain_nursery
from .log.job_log import JobLog
from .log.phases import JobPhase
from .purchase.purchases import Purchases
from .recorder import JobRecorder
from .terms import JobTerms

TIMED_OUT = "timed out"  # The stage of a job that is being cancelled because of `wait`.
_FIX = "give a longer wait, or see who is online and busy with `cyxnode queue`"


def ends_as_in_0_4(terms: JobTerms, policy: NetworkPolicy) -> bool:
    """Return whether a job waits neither for a provider, nor in a queue, nor for its buyer's decision."""
    return terms.is_script and not (terms.wait_s or policy.lets_scripts_wait)


def is_patient(terms: JobTerms, policy: NetworkPolicy) -> bool:
    """Return whether a job waits for a provider that is offline, or that is busy and cannot queue it."""
    return bool(terms.wait_s) or (
        terms.waits_for_provider and policy.waits_for_peers and not ends_as_in_0_4(terms, policy)
    )


def with_deadline(terms: JobTerms, clock: Clock) -> JobTerms:
    """Start the time that `wait` allows, unless it is running already."""
    if terms.start_by_ms or not terms.wait_s:
        return terms
    return replace(terms, start_by_ms=clock.unix_ms() + 1_000 * terms.wait_s)


def timeout_error(terms: JobTerms, cause: str) -> LocalError:
    message = f"the job did not start within {duration_text(terms.wait_s)}, and is cancelled free of charge: {cause}"
    return LocalError(message, field="wait", fix=_FIX)


@asynccontextmanager
async def start_limit(
    terms: JobTerms, recorder: JobRecorder, purchases: Purchases, cancel: Callable[[LocalError], Awaitable[None]]
) -> AsyncIterator[None]:
    """Call `cancel` if the job misses its deadline while the context is open."""

    async def cancel_if_overdue() -> None:
        if cause := await _wait_until_overdue(recorder, purchases, terms.start_by_ms):
            await cancel(timeout_error(terms, cause))

    if not terms.start_by_ms:
        yield
        return
    async with plain_nursery() as nursery:
        nursery.start_soon(cancel_if_overdue)
        yield
        nursery.cancel_scope.cancel()


async def _wait_until_overdue(recorder: JobRecorder, purchases: Purchases, deadline_ms: int) -> str:
    """Return what a job still waits for after its deadline, or an empty string once it has run."""
    clock = recorder.clock
    # Unlike a timer, the wall clock advances while the machine is suspended.
    while (remaining_ms := deadline_ms - clock.unix_ms()) > 0:  # noqa: ASYNC110
        await trio.sleep(min(PROVIDER_POLL_S, remaining_ms / 1_000))
    was_watching = -remaining_ms < 1_000 * PROVIDER_POLL_S  # Otherwise an offline worker may have run the job.
    while not _has_run(job_log := recorder.job_log):
        purchase = None if job_log.job is None else purchases.running.get(job_log.job)
        if purchase is None and job_log.phase in (JobPhase.DRAFT, JobPhase.QUEUED, JobPhase.AWARDED):
            hints = [decline.hint for decline in job_log.declines.values() if decline.hint]
            return "no provider has taken it" + (f", and one said: {hints[-1]}" if hints else "")
        if purchase is not None and purchases.chain.party.policy.queues_jobs:
            is_online = await purchase.queue.refresh()
            delay = purchase.queue.delay
            is_open = not (await purchase.followed.refresh()).closed
            if delay is not None and is_open and purchase.awaits_first_turn and (is_online or was_watching):
                return f"it was still {delay.state} ({delay.detail})" if is_online else "its worker is offline"
        await trio.sleep(PROVIDER_POLL_S)
    return ""


def _has_run(job_log: JobLog) -> bool:
    has_progress = job_log.worked is not None and job_log.worked[1].progress_ppm > 0
    return job_log.ended or has_progress or not job_log.stages.keys().isdisjoint(("claimed", "carried"))


async def wait_while(
    find_obstacle: Callable[[bool], Awaitable[str]],
    terms: JobTerms,
    clock: Clock,
    report: Callable[[str], None],
    chain_outage: str,
) -> None:
    """Wait until `find_obstacle`, which is told whether the job has waited yet, returns an empty string.

    Each new obstacle is reported. Raises LocalError at the job's deadline.
    """
    reported_obstacle = ""
    while True:
        try:
            obstacle = await find_obstacle(bool(reported_obstacle))
        except TransientError:  # The founder's machine may be switched off as well.
            obstacle = chain_outage
        if not obstacle:
            return
        remaining_s = (terms.start_by_ms - clock.unix_ms()) / 1_000 if terms.start_by_ms else PROVIDER_POLL_S
        if remaining_s <= 0:
            raise timeout_error(terms, obstacle)
        if obstacle != reported_obstacle:
            limit = f"for up to {duration_text(remaining_s)}" if terms.start_by_ms else "(--wait DURATION sets a limit)"
            report(f"{obstacle}, so the job waits {limit}")
            reported_obstacle = obstacle
        await trio.sleep(min(PROVIDER_POLL_S, remaining_s))
