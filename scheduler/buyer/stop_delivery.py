"""Delivers stored cancellations for jobs that this process does not follow.

A job's follower normally delivers its cancellation within a second. It may also be suspended, or have been killed just
after the cancellation was stored. So whoever cancels waits for it only FOLLOWER_REACTS_S, and each process that starts
looks for what is left. A delivery changes nothing in the job's log, which only its follower writes.

    the job has no award      nothing is sent, since its follower reads the cancellation before it awards
    it has an award           the contract's number is used up on the chain, so that no winner can start
    it has a contract         the worker is told, or gets notice on the chain, as in `Purchase.cancel`

If only the chain could be told, the worker reads the cancellation there within 30 s. If the chain goes off before that,
the worker goes on until it is back.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Container
from contextlib import suppress
from dataclasses import dataclass

import structlog
import trio

from ...protocol.contract.instructions import CancelAwards, Notice
from ...protocol.errors import CyxError, LocalError
from ...protocol.evidence.receipt import NEWEST
from ...protocol.limits.job import FOLLOWER_REACTS_S, STOP_ATTEMPT_S, STOP_POLL_S, STOP_RETRY_S
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Journal
from ...protocol.ports.programs import Programs
from ...protocol.units import JobId, NodeId
from ..wire.supervision import plain_nursery
from .log.job_log import JobLog, read_job_log
from .log.stops import mark_delivered, read_stop, undelivered_stops

TellWorker = Callable[[NodeId, JobId], Awaitable[bool]]
"""Asks a worker directly to stop. It returns False if that was not confirmed, or does not suffice on this network."""
log = structlog.get_logger()


def is_delivered(journal: Journal, number: int) -> bool:
    """Return whether a cancelled job stops, or has stopped, without any further message."""
    job_log = read_job_log(journal, number)
    return job_log is None or not _needs_message(job_log)


def _needs_message(job_log: JobLog) -> bool:
    if job_log.ended or job_log.is_conversation:  # A conversation's worker gets only what its buyer signs for.
        return False
    has_award = job_log.bound is not None or "award" in job_log.evidence
    return has_award and not (job_log.stop is not None and job_log.stop.is_delivered)


@dataclass(frozen=True, slots=True)
class StopDelivery:
    """Passes an identity's stored cancellations on to their workers or to the chain."""

    journal: Journal
    programs: Programs
    ledger: Ledger
    tell_worker: TellWorker
    genesis: bytes = b""  # That of the ledger's chain, if it is known without asking.

    async def deliver(self, number: int) -> None:
        """Return once a job's stored cancellation has taken effect, however long that takes."""
        while not await self.attempt(number):  # noqa: ASYNC110 -- nothing signals that a worker or the chain is back
            await trio.sleep(STOP_RETRY_S)

    async def attempt_all(self, but: Container[int] = ()) -> None:
        """Try once to deliver each stored cancellation, except those of the jobs in `but`."""
        async with plain_nursery() as nursery:
            for number in undelivered_stops(self.journal):
                if number not in but:
                    nursery.start_soon(self.attempt, number)

    async def attempt(self, number: int) -> bool:
        """Try once to deliver a job's stored cancellation, and return whether it has taken effect."""
        with trio.move_on_after(0 if is_delivered(self.journal, number) else FOLLOWER_REACTS_S):
            while self.programs.follows_elsewhere(number) and not self._is_marked(number):  # noqa: ASYNC110
                await trio.sleep(STOP_POLL_S)
        job_log = read_job_log(self.journal, number)
        if job_log is not None and _needs_message(job_log):
            if not await self._send(job_log):
                return is_delivered(self.journal, number)
        elif job_log is not None and not job_log.ended:
            return True  # It stays unmarked, in case a follower was suspended in the middle of an award.
        with suppress(LocalError):  # At worst, it is delivered again.
            mark_delivered(self.journal, number)
        return True

    def _is_marked(self, number: int) -> bool:
        stop = read_stop(self.journal, number)
        return stop is None or stop.is_delivered

    async def _send(self, job_log: JobLog) -> bool:
        assert job_log.job is not None
        announcement = job_log.jobs[-1]
        if announcement.program != self.ledger.program or self.genesis not in (b"", announcement.genesis):
            return False  # The job belongs to another network.
        with trio.move_on_after(STOP_ATTEMPT_S):
            if job_log.bound is not None and await self.tell_worker(NodeId(job_log.bound.worker), job_log.job):
                return True
        try:
            with trio.move_on_after(STOP_ATTEMPT_S):
                return await self._stop_on_chain(job_log, job_log.job)
        except CyxError as error:
            log.info("a cancellation is not delivered yet", job=job_log.name, cause=str(error))
        return False

    async def _stop_on_chain(self, job_log: JobLog, job: JobId) -> bool:
        ledger = self.ledger
        network = job_log.jobs[-1].genesis, job_log.jobs[-1].program
        if (await ledger.config()).genesis != job_log.jobs[-1].genesis:
            return False
        # The escrow account is read first, so that a contract that is missing afterwards can no longer start.
        purse = await ledger.purse(ledger.signer)
        if (contract := await ledger.contract(job)) is not None:
            if not (contract.closed or contract.notice_slot):
                await ledger.submit(Notice(job))
        elif award := job_log.evidence.get("award"):
            number = NEWEST.rules_of(award).audit(award, *network).terms.number
            if purse is not None and purse.has_used(number) is False:
                await ledger.submit(CancelAwards(number))
        return True
