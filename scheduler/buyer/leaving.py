"""Says why a worker has left a job unfinished, and what follows from that. `_CONSEQUENCES` is the whole rule.

For example, a worker is switched off after 2 of 3 instalments, and gets notice (`replacement.py`). Its leaving is
ABANDONED, so it ranks last in the next auction, and the plan shrinks to the third instalment.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto

from ...protocol.causes import shortened
from ...protocol.contract.accounts import Contract
from ...protocol.errors import CauseCode, with_fix
from ...protocol.job_kinds import traits
from ...protocol.messages.queue import QueueEnding
from ...protocol.messages.trade import Reason
from ...protocol.problems import Problem
from ...protocol.units import NodeId
from ..contract.decline_text import PASSED_OVER, decline_text
from ..contract.events import Declined, Reached, clipped
from ..contract.ignore_list import IgnoreList
from ..contract.stage_facts import StageFacts
from .auction.effects import Unsold
from .job import CannotResume, Job
from .job_ending import UNVERIFIABLE_FIX, JobEnding
from .network_kinds import NetworkKind
from .plan import JobPlan
from .purchase.checkpoints import PaidWork
from .purchase.purchase import Purchase
from .replacement import Successors
from .request import JobResult

UNVERIFIABLE = with_fix("jurors could not verify the work, so nothing was paid for it: {reason}", UNVERIFIABLE_FIX)
JUROR_REASON_MAX_CHARS = 340
_DECLINE_CODES = {"order": Reason.ORDER.name, "hub": Reason.MODEL.name, "gated": Reason.GATED.name}


class Why(Enum):
    """Why a contract has closed before its work was done."""

    FAILED_CLAIM = auto()  # Its last claim was not paid.
    UNVERIFIABLE = auto()  # At least half of the jury found that claim inconclusive.
    DECLINED = auto()  # A member closed it before any payment, as it would have declined it without a queue.
    WAITING = auto()  # It was queued, downloading or paused, which is no fault of the worker.
    ABANDONED = auto()  # The worker was silent or late, or has closed it for reasons of its own.


@dataclass(frozen=True, slots=True)
class Leaving:
    """A contract that has closed early. Another worker can continue after `work`."""

    contract: Contract
    work: PaidWork | None
    why: Why
    cause: str  # in words
    ending: QueueEnding | None = None  # What a member gives as its reason.

    @property
    def has_delivered(self) -> bool:
        return self.work is not None and bool(self.work.state)

    @staticmethod
    async def of(purchase: Purchase) -> Leaving:
        """Find out why a purchase has concluded without a result. Its contract may have closed weeks ago."""
        contract = purchase.contract
        status = purchase.status
        work = purchase.work
        if not contract.notice_slot:
            await status.ask_why_closed(has_delivered=work is not None)
        reasons = (status.refusal, purchase.notice_cause, status.reason, "" if work is None else work.claim.ended)
        cause = next(filter(None, reasons), "the worker closed the contract")
        if contract.unpaid_claim:
            doubts = [opinion.reason for opinion in status.opinions.values() if opinion.status == "inconclusive"]
            if not 2 * len(doubts) >= len(status.jury) > 0:
                return Leaving(contract, work, Why.FAILED_CLAIM, cause)
            reason = shortened(status.refusal or status.reason or doubts[0], JUROR_REASON_MAX_CHARS)
            return Leaving(contract, work, Why.UNVERIFIABLE, UNVERIFIABLE.format(reason=reason))
        is_workers_choice = not (contract.notice_slot or purchase.is_cancelled)
        ending = status.ending if is_workers_choice else None
        if ending not in (None, "cancelled") and work is None:
            return Leaving(contract, work, Why.DECLINED, cause, ending)
        return Leaving(contract, work, Why.WAITING if status.is_excused else Why.ABANDONED, cause, ending)


def _exclude_home(plan: JobPlan, leaving: Leaving) -> JobPlan:
    return plan.with_failed_claim(leaving.contract)


def _rank_last(plan: JobPlan, leaving: Leaving) -> JobPlan:
    """Rank the worker last, since it may only have been paused. Exclude it if it delivers nothing a second time."""
    sellers = plan.request.terms.sellers
    worker = frozenset({leaving.contract.worker})
    if worker <= sellers.last and not leaving.has_delivered:
        return plan.with_sellers(but=sellers.but | worker, proven_first=True)
    return plan.with_sellers(last=sellers.last | worker, proven_first=sellers.proven_first or not leaving.has_delivered)


@dataclass(frozen=True, slots=True)
class _Consequences:
    standing: Callable[[JobPlan, Leaving], JobPlan]
    """Returns the plan with the worker's standing in this job's later auctions."""
    is_shunned: Callable[[NetworkKind, NodeId], bool] = lambda network, worker: False
    """Whether a worker that has delivered nothing is ignored for a while. A cheap one would win our other jobs too."""


_CONSEQUENCES = {
    Why.FAILED_CLAIM: _Consequences(_exclude_home, is_shunned=lambda network, worker: network.suspects(worker)),
    Why.UNVERIFIABLE: _Consequences(_exclude_home, is_shunned=lambda network, worker: network.suspects(worker)),
    Why.DECLINED: _Consequences(_rank_last),  # It is also excluded from a job that has no paid work.
    Why.WAITING: _Consequences(_rank_last),
    Why.ABANDONED: _Consequences(_rank_last, is_shunned=lambda network, worker: True),
}


@dataclass(frozen=True, slots=True)
class Failover:
    """Applies the consequences of a leaving to its job."""

    job: Job
    ending: JobEnding
    successors: Successors
    ignored: IgnoreList

    async def plan_rest(self, purchase: Purchase) -> JobResult | None:
        """Plan the work that a purchase has left. If the job cannot go on, end it and return its result."""
        job = self.job
        leaving = await Leaving.of(purchase)
        job.recorder.stage("left", leaving.cause)
        await self._update_plan(leaving)
        if not traits(job.log.kind).is_movable:
            return await self.ending.end_early("failed", _unclaimed_problem(leaving, job.log.name))
        if job.stop is not None or not job.is_resumable:
            return await self.ending.end_early("failed", Problem(leaving.cause))
        plan = job.plan
        is_declined = leaving.why is Why.DECLINED
        if not (is_declined or plan.needs_consent):
            facts = StageFacts(done_units=plan.request.order.before, checkpoint_uri=job.log.checkpoint_uri)
            job.recorder.emit(Reached.of("going on", facts))
        is_first_failure = is_declined and not (plan.failed_contracts or job.has_paid_work)
        if (is_first_failure or plan.was_evicted) and not await self.successors.exists(
            plan.request, leaving.contract.worker
        ):
            if is_first_failure:
                return await self.ending.end_early("unsold", _decline_problem(leaving))
            return await self.ending.end_unsold(Unsold("none that fits it is online"))
        return None

    async def keep_paid_work(self, purchase: Purchase | None) -> None:
        """Add what a purchase had downloaded before it failed to the job's result."""
        if purchase is not None and purchase.failure is not None and purchase.work is not None:
            await self._update_plan(Leaving(purchase.contract, purchase.work, Why.ABANDONED, str(purchase.failure)))

    async def _update_plan(self, leaving: Leaving) -> None:
        job = self.job
        contract = leaving.contract
        self.ending.funds.bookkeeper.see(contract)
        if not job.is_resumable:
            return
        if not traits(job.log.kind).is_movable:
            return await self.ending.release(contract)
        consequences = _CONSEQUENCES[leaving.why]
        plan = consequences.standing(job.plan, leaving)
        if (work := leaving.work) is not None and leaving.has_delivered:
            await self.ending.record_stage(work)
            if (state := await self.ending.purchases.records.data.store.view(work.state)) is None:
                raise CannotResume("its last checkpoint is no longer in this machine's store", fix="submit it again")
            claim = work.claim
            rest = plan.quote.remaining_after(work.units, work.state, state, claim.reference_entries, claim.plateau)
            plan = replace(plan, quote=rest)
        elif leaving.why is Why.DECLINED:
            job.recorder.emit(Declined(contract.worker, PASSED_OVER, clipped(leaving.cause), _decline_code(leaving)))
            if not job.has_paid_work:
                plan = plan.with_sellers(but=plan.request.terms.sellers.but | {contract.worker})
        elif job.stop is None and consequences.is_shunned(self.successors.network, contract.worker):
            self.ignored.ignore(contract.worker, job.recorder.clock.monotonic_ms())
        job.save(
            quote=plan.quote,
            failed_contracts=plan.failed_contracts,
            inconclusive=(*plan.inconclusive, leaving.cause) if leaving.why is Why.UNVERIFIABLE else plan.inconclusive,
            after=contract.job,
            cause=leaving.cause,
            was_evicted=leaving.ending == "evicted",
            payment_blocker=None,
        )
        await self.ending.release(contract)


def _unclaimed_problem(leaving: Leaving, job_name: str) -> Problem:
    """Return why a script job ends without a claim. A worker that was given notice may still hold its files."""
    if not leaving.contract.notice_slot:
        return Problem(leaving.cause)
    fix = f"if it had started, `cyxnode job checkpoint {job_name} --output so-far` fetches its files from its worker"
    return Problem.with_fix(leaving.cause, fix)


def _decline_code(leaving: Leaving) -> str:
    return _DECLINE_CODES.get(leaving.ending or "", "")


def _decline_problem(leaving: Leaving) -> Problem:
    """Return why a job ends that its only possible worker has closed in its queue."""
    decline_code = _decline_code(leaving)
    fix = decline_text(decline_code).buyer if decline_code else "submit it again later"
    code = CauseCode.EVICTED if leaving.ending == "evicted" else decline_code or CauseCode.WORKER_LEFT
    return Problem.with_fix(f"its worker closed the job free of charge: {leaving.cause}", fix, code)
