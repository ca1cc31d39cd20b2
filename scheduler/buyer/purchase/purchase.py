"""Supervises one contract for its buyer, from its start until it is closed.

The buyer downloads each paid instalment. It gives notice if the worker is silent and another could take over, or if the
worker is late although jurors are available. It then closes the contract as soon as it may.
Among members, it gives notice by itself only if another worker can start now and no computed instalment waits.

The worker's payment never depends on the buyer. Each step follows from the chain and the stored record, so the buyer
can resume after any absence.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

import trio

from ....protocol.causes import shortened
from ....protocol.contract.accounts import NO_DIGEST, Contract
from ....protocol.contract.instructions import Close, Notice
from ....protocol.contract.money import closable_from
from ....protocol.errors import ContractUndone, CyxError, LocalError, RemoteError, TransientError, with_fix
from ....protocol.limits import deal as limits
from ....protocol.limits.job import CLOSING_TIMEOUT_S, MOVE_GAIN_MS, QUEUE_POLL_S, RESALE_INTERVAL_S, UNPAID_POLL_S
from ....protocol.messages.deal import Opinion, Update
from ....protocol.messages.queue import QueueEnding
from ....protocol.order import decode_order
from ....protocol.units import JobId, NodeId, base58
from ...contract.events import Reached, ending
from ...contract.records import ContractStore
from ...contract.stage_facts import StageFacts
from ...contract.watcher import FollowedContract, backoff
from ...wire.supervision import plain_nursery
from ..log.delays import Delay
from ..log.waits import REFUSED, WAIT_OVER, JobPaused, Wait
from .awake import AwakeClock
from .checkpoints import PaidWork, ResultLost, ResultUnavailable, Save, fetch_paid_work, holders
from .claim_checks import name_jury, record_draw, record_payments
from .monitor import WorkerMonitor
from .queue_watch import QueueWatch
from .saved_states import KeepCheckpoint, prefetch_saved
from .unpaid import ask_unpaid, reported_wait, signed_opinions

UNVERIFIABLE_FIX = 'order it with precision="float32" or a lower learning rate'
UNVERIFIABLE = with_fix("jurors could not verify the work, so nothing was paid for it: {reason}", UNVERIFIABLE_FIX)


async def _always(*_: object) -> bool:
    return True


@dataclass(frozen=True, slots=True)
class JobRules:
    """The job's settings and callbacks that a Purchase consults."""

    has_other_worker: Callable[[], Awaitable[bool]] = _always
    """Returns whether another worker could take over. If none could, waiting costs less than giving notice."""
    replace_after_s: int = 0  # see `JobTerms`
    has_jurors: Callable[[], Awaitable[bool]] = _always
    """Returns whether enough jurors are online. If so, a worker that is online has no excuse for being late."""
    keep_checkpoint: KeepCheckpoint | None = None  # gets each saved step once its instalment is paid
    wait: Wait | None = None  # what an earlier process has logged
    has_free_worker: Callable[[Contract, float], Awaitable[bool]] = _always
    """Returns whether another member can start now, and would finish before a worker that waits this many ms."""
    delay: Delay | None = None  # the last one that is known
    on_delay: Callable[[Delay | None], None] = lambda delay: None
    waits_for_holders: bool = False  # Whether to wait for members that hold the result and are switched off.
    waits_after_refusal: bool = True  # Whether a refused claim stays open for the buyer's decision.
    on_cancel_held_up: Callable[[Wait | Delay], None] = lambda obstacle: None
    """Is told why a cancelled job's computed work cannot be claimed now. It may raise, to stop following the job."""
    on_cancel_delivered: Callable[[], None] = lambda: None
    """Is called once the worker has confirmed a cancellation, or its notice is on the chain."""


@dataclass(frozen=True, slots=True)
class Delivered:
    """The result was saved. It is partial if the buyer cancelled or the order could not continue."""

    work: PaidWork


@dataclass(frozen=True, slots=True)
class Unfinished:
    """The contract closed early, and another worker should continue after `work`."""

    work: PaidWork | None
    cause: str
    has_failed_claim: bool = False  # the contract's last claim was not paid
    is_unverifiable: bool = False  # at least half of the jury found that claim inconclusive
    ending: QueueEnding | None = None  # why a member says that it has closed the contract
    was_waiting: bool = False  # the job was queued, downloading or paused, which is no fault of the worker


Outcome = Delivered | Unfinished


class Purchase:
    """The buyer's side of one contract.

    `opinions` holds the jurors' opinions on the last failed claim, as far as the worker has forwarded them.
    """

    def __init__(self, records: ContractStore, contract: Contract, save: Save, rules: JobRules) -> None:
        self._chain = records.chain
        self._records = records
        self._save = save
        self._rules = rules
        self._kind = decode_order(records.of(contract.job).order).kind
        self.followed = FollowedContract(self._chain, contract, self._on_change, freezes_if_undone=True)
        self.monitor = WorkerMonitor(
            self._chain, contract.job, contract.worker, AwakeClock(self._chain.party.wire.clock)
        )
        self.queue = QueueWatch(self.monitor, rules.on_delay, rules.delay)
        self._policy = self._chain.party.policy
        self._has_unpaid_work = rules.wait is not None
        self.work: PaidWork | None = None  # The latest paid work that was downloaded.
        self.outcome: Outcome | None = None
        self.failure: CyxError | None = None
        self.concluded = trio.Event()  # Set once `outcome` is known, or the purchase has failed.
        self.ended = trio.Event()  # the contract is closed
        self.opinions: dict[NodeId, Opinion] = {}
        self.scope = trio.CancelScope()
        self._notice_cause = ""
        self._worker_reason = ""
        self._timeout_cause = ""
        self._is_silent = False
        self._excused_until_s = trio.current_time()
        self._wait = rules.wait
        self._wait_changed = trio.Event()
        self._may_replace = rules.has_other_worker
        self._jury: tuple[NodeId, ...] = contract.claim.jury if contract.claim is not None else ()

    @property
    def contract(self) -> Contract:
        """The contract's state at the latest read."""
        return self.followed.contract

    @property
    def job(self) -> JobId:
        return self.contract.job

    async def result_or_rest(self) -> Outcome:
        """Wait for the contract's outcome and return it.

        Raises ResultUnavailable, ResultLost, ChainReset, or LocalError if the result cannot be saved.
        """
        await self.concluded.wait()
        if self.outcome is None:
            raise self.failure or LocalError("the purchase was aborted", field="job", fix="see the log for the cause")
        return self.outcome

    async def on_update(self, update: Update) -> None:
        """Handle a worker's report that it has changed the contract, or is waiting or about to close it."""
        if update.opinions or update.reason not in ("", self._worker_reason):
            await self.followed.refresh()  # Read first, or an earlier payment noticed later would clear this update.
        if update.opinions:
            self.opinions = signed_opinions(update.opinions, self._chain.config.genesis, self.job, self._jury)
        if update.reason or self._wait is not None:
            self._wait_changed.set()
        if update.reason and update.reason != self._worker_reason:
            self._worker_reason = update.reason
            if update.opinions or not self._notice_cause:  # Otherwise the worker is only acknowledging our notice.
                self._chain.warn(self.job, f"worker {base58(self.contract.worker)[:8]}: {update.reason}")
        self.monitor.record_message()
        self.followed.hint()

    @property
    def _is_cancelled(self) -> bool:
        return self._records.of(self.job).cancelled

    async def cancel(self) -> None:
        """Stop the job. A notice allows just one more claim, so with free money only a silent worker gets one."""
        self._notice_cause = self._notice_cause or "cancelled"
        if not self._policy.cancels_by_notice and await self.monitor.redial() and await self.monitor.ask_to_stop():
            self._wait_changed.set()
            self.followed.hint()
        else:
            await self.give_notice("cancelled")
        self._rules.on_cancel_delivered()

    async def give_notice(self, cause: str) -> None:
        """Make the worker claim its finished work. Return once the notice is on the chain or the contract is closed."""
        self._notice_cause = self._notice_cause or cause
        async with plain_nursery() as nursery:
            nursery.start_soon(self.monitor.ask_to_stop)
            await self.followed.commit(Notice(self.job), done=lambda contract: contract.notice_slot)
        if self._is_cancelled and self.awaits_first_turn and not self.contract.closed:
            await self._leave_queue()

    @property
    def awaits_first_turn(self) -> bool:
        """Whether the job is in its worker's queue, and has not been computed yet as far as we know."""
        return self.queue.awaits_first_turn and not self.contract.claims

    async def wait_until_placed(self, *, running: bool) -> bool:
        """Wait until the state of a new contract is known, or until it is `running`. Returns False if it has ended."""
        queue = self.queue
        if not await queue.refresh():
            queue.on_delay(queue.delay)  # The bid is all that we know.
        while running and self.awaits_first_turn and not self.concluded.is_set():
            with trio.move_on_after(QUEUE_POLL_S[0]):
                await self.concluded.wait()
        return queue.closed_entry is None and not self.concluded.is_set()

    async def _leave_queue(self) -> None:
        """End a cancelled job at once if its worker is switched off. The bookkeeper closes the contract later."""
        is_online = await self.queue.refresh()
        self.followed.hint()
        if is_online or (await self.followed.refresh()).closed or self.contract.claims or self.concluded.is_set():
            return
        minutes = round(self._chain.config.waits.notice * self._chain.slot_s / 60)
        refund = (
            f"its worker is offline, so the price is refunded when it returns, or by any command after {minutes} min"
        )
        self._records.update(self.job, closed=True)
        self.outcome = Unfinished(None, f"cancelled in the queue; {refund}", was_waiting=True)
        self.concluded.set()

    async def run(self) -> None:
        """Supervise the contract until it is closed and any result has been saved."""
        try:
            with self.scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self.monitor.awake.run)
                    nursery.start_soon(self._end_if_undone)
                    record_draw(self._records, await self.followed.refresh())
                    nursery.start_soon(self._supervise)
                    await self._conclude(await self._fetch_checkpoints())
                    with trio.move_on_after(CLOSING_TIMEOUT_S):
                        await self.ended.wait()
                    if not self.ended.is_set():  # Close the contract to recover its rent and any unused units.
                        await self.give_notice("the work is done")
                        await self.ended.wait()
                    nursery.cancel_scope.cancel()
        except JobPaused as pause:  # The job reports it to the user, so it needs no log entry.
            self.failure = pause
        except CyxError as error:
            self.failure = error
            raise
        finally:
            self.concluded.set()

    async def _end_if_undone(self) -> None:
        await self.followed.undone.wait()
        if (contract := await self._chain.read(self.job)) is not None and not contract.closed:
            await self._chain.send(self.job, Notice(self.job))
        self._records.update(self.job, closed=True)
        loss = "this job's contract" if contract is None else "this job's latest claims"
        raise ContractUndone(f"{self._chain.party.ledger.restores[-1]}, which lacks {loss}", fix="submit the job again")

    def _count_facts(self, contract: Contract, done_units: int, approvals: int = 0) -> StageFacts:
        return StageFacts(
            done_units=done_units,
            total_units=contract.terms.units,
            is_total_a_limit=self._kind in ("infer", "converse"),
            approvals=approvals,
        )

    def _on_change(self, old: Contract, new: Contract) -> None:
        chain = self._chain
        job = self.job
        claim = new.claim
        self._records.update(job, contract=new)
        if new.result != old.result:
            facts = self._count_facts(new, new.paid_units, approvals=len(new.signers))
            chain.emit(job, Reached.of("carried", facts, unverified=not new.signers))
            self._worker_reason = ""
            self._has_unpaid_work = False
            self.opinions = {}
            if self._wait is not None:
                self._set_wait(None)
                self._wait_changed.set()
        if claim is not None and new.claims != old.claims:
            chain.emit(job, Reached.of("claimed", self._count_facts(new, new.paid_units + claim.units)))
        if claim is not None and claim.jury and claim != old.claim:
            self._jury = claim.jury
            record_draw(self._records, new)
            chain.reached(job, "seated", ", ".join(base58(juror)[:8] for juror in claim.jury))
        if new.notice_slot and not old.notice_slot:
            chain.reached(job, "notice", self._notice_cause)

    async def _report_waits(self) -> None:
        """Keep the job's log current about missing jurors and refusals. The worker's updates may have been missed."""
        genesis = self._chain.config.genesis
        while True:
            self._wait_changed = trio.Event()
            with suppress(RemoteError, TransientError):  # The monitor reports a silent worker.
                unpaid = await ask_unpaid(self._chain, self.contract)
                self._has_unpaid_work = bool(unpaid.instalments)
                if unpaid.opinions:
                    await self.followed.refresh()
                    self.opinions = signed_opinions(unpaid.opinions, genesis, self.job, self._jury)
                if not self.contract.closed:
                    self._set_wait(reported_wait(unpaid, self.contract, genesis))
                    await self._end_wait_if_unwanted()
            await trio.sleep(UNPAID_POLL_S[0])
            with trio.move_on_after(UNPAID_POLL_S[1]):
                await self._wait_changed.wait()

    async def _end_wait_if_unwanted(self) -> None:
        if self._refusal and (self._is_cancelled or not self._rules.waits_after_refusal):
            await self.give_notice(self._refusal)
        elif self._is_cancelled and not self.contract.notice_slot and await self.monitor.ask_to_stop():
            self._wait_changed.set()
            is_resting = await self.queue.refresh() and self.queue.state != "running"
            if is_resting and self._has_unpaid_work and (obstacle := self._wait or self.queue.delay):
                self._rules.on_cancel_held_up(obstacle)

    def _set_wait(self, wait: Wait | None) -> None:
        if wait is not None:
            self._chain.reached(self.job, wait.stage, wait.detail)
        elif self._wait is not None:
            self._chain.reached(self.job, WAIT_OVER, "the work no longer waits")
        self._wait = wait

    @property
    def _refusal(self) -> str:
        return self._wait.cause if self._wait is not None and self._wait.stage == REFUSED else ""

    # notice and close -----------------------------------------------------------------------------------------------

    async def _supervise(self) -> None:
        async with plain_nursery() as nursery:
            nursery.start_soon(self.followed.run)
            nursery.start_soon(self.monitor.watch, lambda: self.contract, self._rules.replace_after_s, self._on_timeout)
            nursery.start_soon(self._give_notice_when_due)
            nursery.start_soon(self._close_when_allowed)
            if self._kind != "infer":
                nursery.start_soon(self.queue.run)
            if self.contract.terms.min_jury:
                nursery.start_soon(self._report_waits)
            await self.followed.until(lambda contract: False)
            nursery.cancel_scope.cancel()
        self._chain.emit(self.job, ending(self.contract))
        self.ended.set()

    def _on_timeout(self, cause: str, is_online: bool) -> None:
        self._timeout_cause = cause
        self._is_silent = not is_online
        self._may_replace = self._jurors_had_time if is_online and not self._refusal else self._rules.has_other_worker

    async def _jurors_had_time(self) -> bool:
        """Return whether jurors are online, and have had a whole judging time since they were last found missing.

        A notice at the moment of their return would close the claim that they are about to approve.
        """
        if not await self._rules.has_jurors():
            judging_s = self.contract.terms.judging_slots * self._chain.slot_s
            self._excused_until_s = trio.current_time() + RESALE_INTERVAL_S + judging_s
        return trio.current_time() >= self._excused_until_s

    async def _give_notice_when_due(self) -> None:
        if self._is_cancelled:
            await self.cancel()
        cause = ""
        while not (cause or self.contract.notice_slot):
            self._timeout_cause = ""
            await trio.sleep(limits.ALIVE_INTERVAL_S)
            if timeout_cause := self._timeout_cause:
                if self.contract.paid_units == self.contract.terms.units or await self._should_replace():
                    cause = timeout_cause
                else:
                    explanation = "no other worker could take the job, so it waits for this one"
                    if self._policy.waits_for_peers and self._computed_work_waits:
                        explanation = "it has computed work that is not paid yet, so the job waits for it"
                    if self._wait is None or self._is_silent:
                        self._chain.reached(self.job, "waiting for worker", f"{timeout_cause}; {explanation}")
                    await trio.sleep(RESALE_INTERVAL_S)
            elif self.awaits_first_turn and self.queue.expected_wait_ms > MOVE_GAIN_MS:
                if await self._should_move():
                    cause = "another worker is free, and would finish sooner"
                else:
                    await trio.sleep(RESALE_INTERVAL_S)
        await self.give_notice(cause)

    @property
    def _computed_work_waits(self) -> bool:
        return (self._has_unpaid_work or self.contract.claim is not None) and not self._refusal

    async def _should_replace(self) -> bool:
        """Return whether a silent or late worker gets notice."""
        if self._is_cancelled:
            return self._is_silent or await self._jurors_had_time()
        if not await self._may_replace():
            return False
        if not (self._policy.waits_for_peers and self._policy.members.admits(self.contract.worker)):
            return True
        return not self._computed_work_waits and await self._rules.has_free_worker(self.contract, math.inf)

    async def _should_move(self) -> bool:
        """Return whether a queued job should leave for a free worker. Its turn may come while we look for one."""
        if not await self._rules.has_free_worker(self.contract, self.queue.expected_wait_ms):
            return False
        return await self.queue.refresh() and self.awaits_first_turn

    async def _close_when_allowed(self) -> None:
        while True:
            contract = await self.followed.until(lambda contract: contract.notice_slot)
            if contract.closed:
                return
            async with plain_nursery() as nursery:
                nursery.start_soon(self._close, contract)
                await self.followed.until(contract.__ne__)
                nursery.cancel_scope.cancel()

    async def _close(self, contract: Contract) -> None:
        await self._chain.wait_for_slot(self.job, closable_from(contract, self._chain.config.waits) or 0)
        await self.followed.commit(Close(self.job), done=contract.__ne__)

    # results --------------------------------------------------------------------------------------------------------

    async def _fetch_checkpoints(self) -> PaidWork | None:
        """Download each instalment when it is paid, and return the final one, or None if none was paid."""
        delivered_steps = set[int]()
        while True:
            last_digest = NO_DIGEST if self.work is None else self.work.contract.result
            contract = await self.followed.until(lambda new, old=last_digest: new.result != old)  # type: ignore[misc]
            if contract.result == last_digest:
                return self.work
            if (work := await self._fetch(contract.result)) is not None:
                self.work = work
                record_payments(self._records, work)
                payments = work.payments(partial(name_jury, self._chain, work.contract))
                self._chain.emit(self.job, Reached("fetched", work.claim.result, paid=payments))
                if work.is_last:
                    return work
                self._chain.emit(self.job, Reached.of("checkpoint", self._count_facts(contract, work.units)))
                if (paid_claims := work.paid_claims) is not None:
                    await prefetch_saved(self._records.data, paid_claims, delivered_steps, self._rules.keep_checkpoint)

    async def _fetch(self, digest: bytes) -> PaidWork | None:
        """Download the paid claim with this digest, or return None if a later claim is paid first.

        The download is retried for as long as the contract is open, since its worker should then be reachable.
        """
        last_error = ""
        was_offline = False
        started_s = trio.current_time()
        for delay_s in backoff(limits.FETCH_BACKOFF_S):
            if (contract := self.contract).result != digest:
                break
            try:
                return await fetch_paid_work(self._records, contract)
            except (RemoteError, TransientError) as error:
                if str(error) != last_error:
                    last_error = str(error)
                    self._chain.warn(self.job, last_error)
            elapsed_s = min(self.monitor.awake.awake_s, trio.current_time() - started_s)
            if contract.closed and elapsed_s >= limits.RESULT_SEARCH_S:
                if not any(map(self._chain.party.wire.members.admits, holders(contract))):
                    raise ResultUnavailable("the result is paid, but no node that holds it is still a member", self.job)
                if await self.monitor.is_online():
                    missing = await self._missing_result_error(last_error)
                    if not self._rules.waits_for_holders or self._is_cancelled:
                        raise missing
                    if isinstance(missing, ResultUnavailable):
                        if not was_offline:
                            self._chain.warn(self.job, "the result is paid; waiting for a node that holds it")
                    elif not was_offline:  # A node that has just come back gets another try.
                        raise missing
                    was_offline = isinstance(missing, ResultUnavailable)
            await trio.sleep(min(delay_s, limits.REDIAL_S))
            with trio.move_on_after(max(0.0, delay_s - limits.REDIAL_S)):
                await self.followed.until(contract.__ne__)
        return None

    async def _missing_result_error(self, cause: str) -> CyxError:
        contract = self.contract
        offline = [base58(node)[:8] for node in holders(contract) if not await self.monitor.reaches(node)]
        if not offline:
            return ResultLost(f"the paid result is lost: its worker and its jurors no longer hold it ({cause})")
        return ResultUnavailable(f"the result is paid, but {', '.join(offline)} who may hold it are offline", self.job)

    async def _conclude(self, work: PaidWork | None) -> None:
        if work is not None and (work.is_last or self._is_cancelled):
            await self._save(work.result)
            outcome: Outcome = Delivered(work)
        else:
            await self.ended.wait()
            if self.contract.unpaid_claim and not (self._worker_reason or self._refusal or self.contract.notice_slot):
                with suppress(RemoteError, TransientError):  # The claim may have been refused while we were offline.
                    self._worker_reason = (await ask_unpaid(self._chain, self.contract)).reason
            elif self._policy.queues_jobs and not (self.contract.unpaid_claim or self.contract.notice_slot):
                await self._ask_why_closed()
            outcome = self._unfinished(work)
            self._chain.reached(self.job, "left", outcome.cause)
        self._records.update(self.job, closed=True)
        self.outcome = outcome
        self.concluded.set()

    async def _ask_why_closed(self) -> None:
        """Ask the worker why it has closed the contract, which may have been weeks ago."""
        if self.queue.closed_entry is None and not await self.queue.refresh():
            if await self.monitor.redial():
                await self.queue.refresh()
            elif not self._worker_reason and self.work is None:
                self._worker_reason = "the worker closed the contract, and cannot be asked why because it is offline"
        if self.queue.closed_entry is not None:
            self._worker_reason = self.queue.closed_entry.reason or self._worker_reason

    def _unfinished(self, work: PaidWork | None) -> Unfinished:
        cause = (
            self._refusal
            or self._notice_cause
            or self._worker_reason
            or (work and work.claim.ended)
            or "the worker closed the contract"
        )
        has_failed = bool(self.contract.unpaid_claim)
        inconclusive_reasons = [
            opinion.reason for opinion in self.opinions.values() if opinion.status == "inconclusive"
        ]
        if has_failed and 2 * len(inconclusive_reasons) >= len(self._jury) > 0:
            return Unfinished(
                work,
                UNVERIFIABLE.format(
                    reason=shortened(self._refusal or self._worker_reason or inconclusive_reasons[0], 340)
                ),
                has_failed,
                is_unverifiable=True,
            )
        entry = self.queue.closed_entry
        queue_ending = (
            None if entry is None or has_failed or self.contract.notice_slot or self._is_cancelled else entry.ending
        )
        return Unfinished(work, cause, has_failed, ending=queue_ending, was_waiting=self.queue.delay is not None)
