"""What a contract's worker is doing, as its buyer knows it.

The worker's status is its `QueueEntry`, which the buyer asks for whenever no new step is reported. `Unpaid` adds the
details of a payment that is held up. `worker_blocker` turns both into the job's blocker, for the process that follows a
job and for one that only looks at it.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from contextlib import suppress

import trio

from ....common.text import SILENCE_CAUSES
from ....protocol.contract.accounts import Contract
from ....protocol.errors import RemoteError, TransientError
from ....protocol.limits.deal import ALIVE_INTERVAL_S
from ....protocol.limits.job import QUEUE_POLL_S, SILENCE_SHOWN_S, UNPAID_POLL_S
from ....protocol.messages.deal import Opinion, Update
from ....protocol.messages.queue import QueueEnding, QueueEntry
from ....protocol.network_policy import NetworkPolicy
from ....protocol.units import NodeId, base58
from ...contract.watcher import FollowedContract, backoff
from ..log.blocker import Blocker, BlockerCause, chain_blocker
from ..log.delays import TASK, Delay, delay_blocker, delay_of
from ..queues import ask_queue
from .link import WorkerLink
from .unpaid import ask_unpaid, payment_blocker, signed_opinions


def worker_blocker(
    entry: QueueEntry | None, delay: Delay | None, payment: Blocker | None, policy: NetworkPolicy
) -> Blocker | None:
    """Return the blocker of a job whose worker answers. `payment` is what its `Unpaid` says."""
    if payment is not None and payment.cause is BlockerCause.REFUSED:
        return payment
    if delay is not None:
        # A worker calls a job paused whose claim waits for the chain. The wire has no field for that cause.
        if delay.reason.endswith(policy.chain_outage):
            return chain_blocker(policy)
        return delay_blocker(delay, "" if entry is None else entry.waits_for)
    if payment is None and entry is not None and entry.state == "no funds":
        return Blocker.of(BlockerCause.WORKER_FUNDS, entry.reason)
    return payment


def silence_blocker(worker: NodeId, policy: NetworkPolicy, *, is_chain_off: bool = False) -> Blocker:
    """Return the blocker of a job whose worker does not answer."""
    name = policy.members.home_of(worker) or base58(worker)[:8]
    outage = f"; {policy.chain_outage}" if is_chain_off else ""
    return Blocker.of(BlockerCause.WORKER_SILENT, f"no answer from {name}: {SILENCE_CAUSES}{outage}")


class WorkerStatus:
    """Follows one contract's worker. `delay` and `payment_blocker` begin as the last ones that are known.

    A member's word excuses it from the deadlines for silence and lateness. A stranger's is only shown.
    """

    def __init__(
        self,
        link: WorkerLink,
        followed: FollowedContract,
        on_change: Callable[[WorkerStatus], None],
        delay: Delay | None = None,
        payment_blocker: Blocker | None = None,
    ) -> None:
        contract = followed.contract
        self.job = contract.job
        self._link = link
        self._chain = link.chain
        self._followed = followed
        self._on_change = on_change
        self.entry: QueueEntry | None = None  # The latest that the worker has given.
        self.delay = delay
        self.payment_blocker = payment_blocker
        self.has_unpaid_work = payment_blocker is not None
        self.reason = ""  # The worker's own words for a held-up payment, or for closing the contract.
        self.opinions: dict[NodeId, Opinion] = {}  # On the last failed claim, as far as the worker has forwarded them.
        self.jury: tuple[NodeId, ...] = contract.claim.jury if contract.claim is not None else ()
        self.heard_s = -math.inf  # When the worker last sent a message that counts as a sign of life.
        self.excused_s = -math.inf  # When the worker's time for its instalment last began again.
        self._has_computed = False
        self._step = 0
        self._step_s = -math.inf
        self._task = ""
        self._shown_s = trio.current_time()  # When the user last got a sign of life.
        self._promised_ms = 0  # The start that the worker stated first.
        self._unanswered_s: float | None = None  # Since when the worker has not answered.
        self._is_silent = False
        self._details_due_s = -math.inf
        self._hinted = trio.Event()

    @property
    def _contract(self) -> Contract:
        return self._followed.contract

    @property
    def _is_trusted(self) -> bool:
        return self._chain.party.policy.waits_for_peers

    @property
    def blocker(self) -> Blocker | None:
        policy = self._chain.party.policy
        if self._is_silent:
            return silence_blocker(self._contract.worker, policy, is_chain_off=self._chain.is_unreachable)
        if self.entry is not None and self.entry.state == "closed" and self._chain.is_unreachable:
            return chain_blocker(policy)  # The job has left its queue, and only the chain can confirm that.
        if blocker := worker_blocker(self.entry, self.delay, self.payment_blocker, policy):
            return blocker
        is_resting = not self.is_computing and trio.current_time() - self._step_s > SILENCE_SHOWN_S
        return chain_blocker(policy) if is_resting and self._chain.is_unreachable else None

    @property
    def is_computing(self) -> bool:
        return self.entry is not None and self.entry.state == "running"

    @property
    def is_excused(self) -> bool:
        """Whether a member has said that the job is queued, downloading or paused."""
        return self._is_trusted and self.delay is not None

    @property
    def awaits_first_turn(self) -> bool:
        """Whether the job is in a member's queue, and has not been computed yet as far as we know."""
        is_queued = self._is_trusted and self.delay is not None and self.delay.state != "paused"
        return is_queued and not (self._has_computed or self._contract.claims)

    @property
    def expected_wait_ms(self) -> int:
        """The wait of a queued job. If its start is overdue or unknown, it is expected to wait as long again."""
        delay = self.delay
        if delay is None or delay.state != "queued" or not self._promised_ms:
            return 0
        return max(0, (delay.starts_at_ms or 0) - delay.heard_at_ms, delay.heard_at_ms - self._promised_ms)

    @property
    def refusal(self) -> str:
        """Why the jury has refused the open claim, or an empty string."""
        blocker = self.payment_blocker
        return str(blocker) if blocker is not None and blocker.cause is BlockerCause.REFUSED else ""

    @property
    def ending(self) -> QueueEnding | None:
        """Why a member says that it has closed the contract."""
        return self.entry.ending if self.entry is not None and self._chain.party.policy.queues_jobs else None

    # what the worker and the chain report -----------------------------------------------------------------------------

    def on_progress(self, step: int) -> None:
        """Record a progress report. A member that makes new steps is not late, however slow they are."""
        self._shown_s = self.heard_s = trio.current_time()
        has_changed = self._is_silent or step > self._step
        self._unanswered_s = None
        self._is_silent = False
        if step > self._step:
            self._set_task("")
            if self._step or self.awaits_first_turn:  # The first report after a restart may repeat an old step.
                self.delay = self.entry = None
            self._step = step
            self._step_s = trio.current_time()
            self._has_computed = True
            if self._is_trusted:
                self.excused_s = trio.current_time()
        if has_changed:
            self.publish()

    async def on_update(self, update: Update, *, is_notice_given: bool) -> None:
        """Record a worker's report that it has changed the contract, or is waiting or about to close it."""
        if update.opinions or update.reason not in ("", self.reason):
            await self._followed.refresh()  # Read first, or an earlier payment noticed later would clear this update.
        if update.opinions:
            self.opinions = signed_opinions(update.opinions, self._chain.config.genesis, self.job, self.jury)
        if update.reason or self.payment_blocker is not None:
            self._hint()
        if update.reason and update.reason != self.reason:
            self.reason = update.reason
            if update.opinions or not is_notice_given:  # Otherwise the worker is only acknowledging our notice.
                self._chain.warn(self.job, f"worker {base58(self._contract.worker)[:8]}: {update.reason}")
        self.heard_s = trio.current_time()
        self._followed.hint()

    def on_payment(self) -> None:
        """Forget what held up the claim that has now been paid."""
        self.reason = ""
        self.has_unpaid_work = False
        self.opinions = {}
        if self.payment_blocker is not None:
            self.payment_blocker = None
            self._hint()
            self.publish()

    def publish(self) -> None:
        if not self._contract.closed:
            self._on_change(self)

    # asking the worker ------------------------------------------------------------------------------------------------

    def _hint(self) -> None:
        self._details_due_s = -math.inf
        self._hinted.set()

    async def run(self) -> None:
        """Ask the worker whenever it has not reported a new step for a while, until cancelled."""
        for delay_s in backoff(QUEUE_POLL_S):
            self._hinted = trio.Event()
            if trio.current_time() >= self._details_due_s:  # The worker's updates may have been missed.
                self._details_due_s = trio.current_time() + UNPAID_POLL_S[1]
                await self.refresh_payment()
            await trio.sleep(min(delay_s, UNPAID_POLL_S[0]))
            with trio.move_on_after(max(0.0, delay_s - UNPAID_POLL_S[0])):
                await self._hinted.wait()
            if trio.current_time() - self._step_s >= delay_s:
                await self.refresh()

    async def refresh(self) -> bool:
        """Ask the worker for its status now, and return whether it knows the job."""
        wire = self._chain.party.wire
        step = self._step
        if (queue := await ask_queue(wire, self._contract.worker, self.job)) is None:
            self._unanswered_s = self._unanswered_s or trio.current_time()
            quiet_s = trio.current_time() - max(self._unanswered_s, self.heard_s)
            if quiet_s >= SILENCE_SHOWN_S:
                self._is_silent = True
                self.publish()
            return False
        if self._is_silent:
            self._hint()
        self._unanswered_s = None
        self._is_silent = False
        entry = next((entry for entry in queue.entries if entry.job == self.job), None)
        if entry is None or entry.state == "closed":
            self.entry = entry
        elif step == self._step:  # Otherwise a progress report has overtaken this answer.
            self._take_entry(entry, delay_of(entry, queue.sent_at_ms, wire.clock.unix_ms()))
        self.publish()
        return entry is not None

    def _take_entry(self, entry: QueueEntry, delay: Delay | None) -> None:
        if entry.state in ("no jurors", "refused") and self.payment_blocker is None:
            self._hint()
        self.entry = entry
        self.delay = delay
        self._has_computed |= bool(entry.progress_ppm)
        if self._is_trusted:
            self.heard_s = trio.current_time()
            self.excused_s = self.excused_s if delay is None else trio.current_time()
        if delay is not None and delay.state == "queued":
            self._promised_ms = self._promised_ms or delay.starts_at_ms or delay.heard_at_ms
        self.publish()
        self._set_task(entry.reason if entry.state == "running" else "")

    async def refresh_payment(self) -> None:
        """Ask the worker of a contract with a jury which instalments are unpaid, and why."""
        if not self._contract.terms.min_jury:
            return
        genesis = self._chain.config.genesis
        with suppress(RemoteError, TransientError):  # `refresh` notices a silent worker.
            unpaid = await ask_unpaid(self._chain.party.wire, self._contract)
            self.has_unpaid_work = bool(unpaid.instalments)
            if unpaid.opinions:
                with self._chain.unless_unreachable():
                    await self._followed.refresh()
                self.opinions = signed_opinions(unpaid.opinions, genesis, self.job, self.jury)
            blocker = payment_blocker(unpaid, self._contract, genesis)
            if not self._contract.closed and (blocker or self.payment_blocker):
                self.payment_blocker = blocker
                self.publish()

    async def ask_why_closed(self, *, has_delivered: bool) -> None:
        """Set `reason` and `ending` for a contract that its worker has closed while we may have been away."""
        if self._contract.unpaid_claim:
            if not (self.reason or self.refusal):
                with suppress(RemoteError, TransientError):
                    self.reason = (await ask_unpaid(self._chain.party.wire, self._contract)).reason
        elif self._chain.party.policy.queues_jobs:
            if self.ending is None and not await self.refresh():
                if await self._link.redial():
                    await self.refresh()
                elif not (self.reason or has_delivered):
                    self.reason = "the worker closed the contract, and cannot be asked why because it does not answer"
            if self.entry is not None and self.entry.state == "closed":
                self.reason = self.entry.reason or self.reason

    def _set_task(self, task: str) -> None:
        if task != self._task or (self.delay is None and trio.current_time() > self._shown_s + 1.5 * ALIVE_INTERVAL_S):
            self._task = task
            self._shown_s = trio.current_time()
            self._chain.reached(self.job, TASK, task)
