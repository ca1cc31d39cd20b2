"""Decides when a job's worker gets notice, so that another can take over. `leaving.py` says what follows.

A worker gets notice if it is silent and another could take over, or if it is late although jurors are available. Only
time during which the buyer itself was running and online counts against it. A member gets notice only if another can
start now and no computed instalment waits, or if a queued job would end much sooner elsewhere.

A late member gets notice only if it has also reported no new step for `replace_after`.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.money import instalment_slots
from ...protocol.contract.statements import FLOAT32
from ...protocol.limits import deal as limits
from ...protocol.limits.job import CLAIMS_AWAITED_MAX, MOVE_DOWNLOAD_BYTES_PER_S, MOVE_GAIN_MS, RESALE_INTERVAL_S
from ...protocol.order import ProgramOrder
from ...protocol.units import NodeId
from ..contract.watcher import ContractWatcher
from .job import Job
from .jury import JuryFinder
from .named_nodes import find_named_nodes
from .network_kinds import NetworkKind
from .providers import Providers
from .purchase.purchase import Purchase
from .queues import can_start_now, remaining_slots
from .request import JobRequest


@dataclass(slots=True)
class Successors:
    """Finds out, for all jobs of a buyer, whether other nodes could take over."""

    providers: Providers
    juries: JuryFinder
    chain: ContractWatcher
    network: NetworkKind
    _reserved: dict[int, NodeId] = field(default_factory=dict)
    """The free node to which each job is about to move, by job number. One free slot must not attract a whole sweep."""

    async def exists(self, request: JobRequest, worker: NodeId) -> bool:
        """Return whether another live node could run the request, with enough nodes left to verify it."""
        presence = self.providers.presence
        if not self.chain.party.wire.members.admits(worker):  # A removed worker never returns.
            return True
        await presence.exchange.survey(FLOAT32 if isinstance(request.order, ProgramOrder) else b"")
        await find_named_nodes(presence, request.terms.sellers.only - {worker})
        # A node that only verifies counts too, so that a market's job ends if its only worker never returns.
        others = self.providers.candidates(request).keys() - {worker}
        return bool(others) and len(presence.alive()) > request.terms.min_jury

    async def reserve(self, job: Job, contract: Contract, wait_ms: float) -> bool:
        """Return whether another member could start a contract's work now, within its budget, and finish it sooner.

        `wait_ms` is the expected time until the current worker continues.
        """
        if not await self.exists(job.request, contract.worker):
            return False
        quote = job.quote
        request = quote.request.with_terms(sellers=quote.request.terms.sellers.among(self.chain.party.wire.members))
        price_limit = quote.limits.budget if contract.paid_units else quote.price_limit
        ends_in_ms = wait_ms + remaining_slots(contract) * self.chain.party.ledger.slot_ms
        moving_ms = MOVE_GAIN_MS + 1_000 * request.data_bytes // MOVE_DOWNLOAD_BYTES_PER_S
        slots = request.order.ranks if isinstance(request.order, ProgramOrder) else 1
        self.release(job.log.number)
        for node, offer in sorted(self.providers.online(request).items()):
            work_ms = request.times_ms(offer)[0] if isinstance(request.order, ProgramOrder) else 0
            if node == contract.worker or request.price_at(offer) > price_limit or moving_ms + work_ms >= ends_in_ms:
                continue
            if await can_start_now(self.providers.presence, node, slots) and node not in self._reserved.values():
                self._reserved[job.log.number] = node
                return True
        return False

    def release(self, number: int) -> None:
        self._reserved.pop(number, None)


@dataclass(frozen=True, slots=True)
class Overdue:
    """A worker has been silent or late for longer than it may."""

    cause: str
    is_silent: bool


class WorkerDeadlines:
    """Tells when a worker is silent or late. With a `silent_s` of 0, the length of its job limits its silence."""

    def __init__(self, purchase: Purchase, silent_s: float = 0.0) -> None:
        self._purchase = purchase
        contract = purchase.contract
        work_s = contract.terms.work_slots * purchase.chain.slot_s
        share_s = min(work_s / limits.SILENCE_DIVISOR, limits.WORKER_SILENT_MAX_S)
        self._silent_s = silent_s or max(limits.WORKER_SILENT_S, share_s)
        self._began_s = self._last_progress_s = trio.current_time()
        self._last_progress = contract

    async def check(self) -> Overdue | None:
        """Redial a worker that has not reported, and return how it is overdue, if it is.

        Only payments that add up to half an instalment count as progress.
        """
        purchase = self._purchase
        contract = purchase.contract
        terms = contract.terms
        status = purchase.status
        link = purchase.link
        if 2 * (contract.paid_units - self._last_progress.paid_units) >= terms.instalment:
            self._last_progress = contract
            self._last_progress_s = trio.current_time()
        if not purchase.chain.party.wire.members.admits(contract.worker) and not await link.redial():
            return Overdue("the worker is no longer a member of the network", is_silent=True)
        is_heard = trio.current_time() - status.heard_s <= limits.REDIAL_S
        if not (is_heard or await link.redial() or await link.is_online()):
            return None
        claims = contract.claims - self._last_progress.claims
        if self._last_progress.claim is not None:
            claims += 1  # The claim that was open then still needed its judging time.
        working_slots = limits.LATENESS_FACTOR * instalment_slots(terms) + purchase.chain.config.waits.notice
        late_s = (working_slots + min(CLAIMS_AWAITED_MAX, claims) * terms.judging_slots) * purchase.chain.slot_s
        now_s = trio.current_time()
        watched_s = min(link.awake.awake_s, now_s - self._began_s)
        if min(watched_s, now_s - status.heard_s) > self._silent_s:
            return Overdue(f"the worker timed out: no message for {self._silent_s:.0f} s", is_silent=True)
        if min(watched_s, now_s - self._last_progress_s, now_s - status.excused_s) > late_s:
            return Overdue(f"the worker is late: no instalment was approved for {late_s:.0f} s", is_silent=False)
        return None


@dataclass(slots=True)
class Replacement:
    """Gives notice to the worker of one purchase when that is due."""

    purchase: Purchase
    job: Job
    successors: Successors
    _next_search_s: float = -math.inf  # A search for other nodes is not repeated before this time.
    _excused_until_s: float = -math.inf

    async def watch(self) -> None:
        """Check the worker periodically, until cancelled."""
        purchase = self.purchase
        deadlines = WorkerDeadlines(purchase, self.job.request.terms.replace_after_s if self.job.is_resumable else 0)
        while not purchase.contract.closed:
            await trio.sleep(limits.ALIVE_INTERVAL_S)
            overdue = await deadlines.check()
            is_open = not (purchase.contract.notice_slot or purchase.contract.closed)
            if is_open and (cause := await self._notice_cause(overdue)):
                await purchase.give_notice(cause)

    async def _notice_cause(self, overdue: Overdue | None) -> str:
        """Return why the worker gets notice now, or an empty string."""
        status = self.purchase.status
        if not self.job.is_resumable:
            return "" if overdue is None else overdue.cause
        may_move = status.awaits_first_turn and status.expected_wait_ms > MOVE_GAIN_MS
        if not (overdue or may_move) or trio.current_time() < self._next_search_s:
            return ""
        if overdue is None:
            cause = "another worker is free, and would finish sooner" if await self._should_move() else ""
        elif not (cause := overdue.cause if await self._should_replace(overdue) else ""):
            self._explain_patience(overdue)
        self._next_search_s = trio.current_time() + RESALE_INTERVAL_S
        return cause

    async def _should_replace(self, overdue: Overdue) -> bool:
        purchase = self.purchase
        contract = purchase.contract
        if contract.paid_units == contract.terms.units:
            return True
        if purchase.is_cancelled:
            return overdue.is_silent or await self._jurors_had_time()
        if overdue.is_silent or purchase.status.refusal:
            is_due = await self.successors.exists(self.job.request, contract.worker)
        else:
            is_due = await self._jurors_had_time()
        if not (is_due and self.successors.network.waits_for_worker(contract.worker)):
            return is_due
        return not self._computed_work_waits and await self.successors.reserve(self.job, contract, math.inf)

    async def _should_move(self) -> bool:
        """Return whether a queued job should leave for a free worker. Its turn may come while we look for one."""
        status = self.purchase.status
        if not await self.successors.reserve(self.job, self.purchase.contract, status.expected_wait_ms):
            return False
        return await status.refresh() and status.awaits_first_turn

    async def _jurors_had_time(self) -> bool:
        """Return whether jurors are online, and have had a whole judging time since they were last found missing.

        A notice at the moment of their return would close the claim that they are about to approve.
        """
        contract = self.purchase.contract
        chain = self.purchase.chain
        if not await chain.ask(self.successors.juries.can_approve, self.job.request, contract.worker):
            judging_s = contract.terms.judging_slots * chain.slot_s
            self._excused_until_s = trio.current_time() + RESALE_INTERVAL_S + judging_s
        return trio.current_time() >= self._excused_until_s

    @property
    def _computed_work_waits(self) -> bool:
        status = self.purchase.status
        return (status.has_unpaid_work or self.purchase.contract.claim is not None) and not status.refusal

    def _explain_patience(self, overdue: Overdue) -> None:
        explanation = "no other worker could take the job, so it waits for this one"
        if self.successors.network.waits_for_worker(self.purchase.contract.worker) and self._computed_work_waits:
            explanation = "it has computed work that is not paid yet, so the job waits for it"
        if overdue.is_silent or self.purchase.status.payment_blocker is None:
            self.job.recorder.stage("waiting for worker", f"{overdue.cause}; {explanation}")
