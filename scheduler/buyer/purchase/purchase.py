"""Supervises one contract for its buyer, from its start until it is closed.

The buyer downloads each paid instalment, and after a notice closes the contract as soon as it may.

The worker's payment never depends on the buyer. Each step follows from the chain and the stored record, so the buyer
can resume after any absence.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial

import structlog
import trio

from ....protocol.contract.accounts import NO_DIGEST, Contract
from ....protocol.contract.instructions import Close, Notice
from ....protocol.contract.money import closable_from
from ....protocol.errors import ContractUndone, CyxError, LocalError, RemoteError, TransientError
from ....protocol.job_kinds import traits
from ....protocol.limits import deal as limits
from ....protocol.limits.job import CLOSING_TIMEOUT_S, QUEUE_POLL_S, SILENCE_SHOWN_S
from ....protocol.order import decode_order
from ....protocol.units import JobId, base58
from ...contract.events import Reached, ending
from ...contract.instalments import claimed_order
from ...contract.records import ContractStore
from ...contract.stage_facts import StageFacts
from ...contract.watcher import FollowedContract, backoff
from ...wire.supervision import plain_nursery
from ..log.blocker import Blocker, BlockerCause, blocker_event
from ..log.delays import Delay
from .awake import AwakeClock
from .checkpoints import PaidWork, ResultLost, ResultUnavailable, Save, fetch_paid_work, holders
from .claim_checks import name_jury, record_draw, record_payments
from .link import WorkerLink
from .saved_states import KeepCheckpoint, prefetch_saved
from .status import WorkerStatus
from .stopping import insist_on_notice, stopping_event

log = structlog.get_logger()


@dataclass(frozen=True, slots=True, kw_only=True)
class PurchaseOptions:
    """What a Purchase needs to know of its job."""

    keep_checkpoint: KeepCheckpoint | None = None  # gets each saved step once its instalment is paid
    waits_for_holders: bool = False  # Whether to wait for members that hold the result and are switched off.
    delay: Delay | None = None  # see `WorkerStatus`
    payment_blocker: Blocker | None = None
    on_status: Callable[[WorkerStatus], None] = lambda status: None
    is_cancelled: Callable[[], bool] = lambda: False  # Whether the job is to stop: see `log/stops.py`.
    stop_without_notice: Callable[[WorkerLink], Awaitable[bool]] = insist_on_notice  # Returns whether it has.


class Purchase:
    """The buyer's side of one contract."""

    def __init__(self, records: ContractStore, contract: Contract, save: Save, options: PurchaseOptions) -> None:
        self.chain = records.chain
        self._records = records
        self._save = save
        self._options = options
        self._order = claimed_order(decode_order(records.of(contract.job).order))
        self.followed = FollowedContract(self.chain, contract, self._on_change, freezes_if_undone=True)
        wire = self.chain.party.wire
        self.link = WorkerLink(self.chain, wire, contract.job, contract.worker, AwakeClock(wire.clock))
        self.status = WorkerStatus(self.link, self.followed, options.on_status, options.delay, options.payment_blocker)
        self.work: PaidWork | None = None  # The latest paid work that was downloaded.
        self.notice_cause = ""
        self.failure: CyxError | None = None
        self.concluded = trio.Event()  # Set once `result` can return or raise.
        self.ended = trio.Event()  # the contract is closed
        self.scope = trio.CancelScope()
        self._is_delivered: bool | None = None

    @property
    def contract(self) -> Contract:
        """The contract's state at the latest read."""
        return self.followed.contract

    @property
    def job(self) -> JobId:
        return self.contract.job

    @property
    def is_cancelled(self) -> bool:
        return self._options.is_cancelled()

    async def result(self) -> PaidWork | None:
        """Wait for the contract's outcome. Return the saved result, or None if the worker has left work to do.

        The result is partial if the buyer cancelled or the order could not continue. Raises ResultUnavailable,
        ResultLost, ChainReset, or LocalError if the result cannot be saved.
        """
        await self.concluded.wait()
        if self._is_delivered is None:
            raise self.failure or LocalError("the purchase was aborted", field="job", fix="see the log for the cause")
        return self.work if self._is_delivered else None

    async def cancel(self) -> None:
        """Stop a cancelled job, and return once the worker has confirmed that or the notice is on the chain."""
        self.notice_cause = self.notice_cause or "cancelled"
        if await self._options.stop_without_notice(self.link):
            self.followed.hint()
        else:
            await self.give_notice("cancelled")
        if not (self.status.awaits_first_turn or self.contract.closed):
            self.chain.emit(self.job, stopping_event(self.link.stopping, self._order, self.contract.terms))

    async def repeat_cancel(self) -> Blocker | None:
        """Remind the worker of a cancellation. Return what keeps it from claiming its computed work, if anything."""
        status = self.status
        await status.refresh_payment()
        if status.refusal:
            await self.give_notice(status.refusal)
        elif await self.link.ask_to_stop() and await status.refresh() and status.has_unpaid_work:
            return None if status.is_computing or self.contract.closed else status.payment_blocker or status.blocker
        return None

    async def give_notice(self, cause: str) -> None:
        """Make the worker claim its finished work. Return once the notice is on the chain or the contract is closed."""
        self.notice_cause = self.notice_cause or cause
        async with plain_nursery() as nursery:
            nursery.start_soon(self.link.ask_to_stop)
            await self.followed.commit(Notice(self.job), done=lambda contract: contract.notice_slot)
        if self.is_cancelled and self.status.awaits_first_turn and not self.contract.closed:
            await self._leave_queue()

    async def wait_until_placed(self, *, running: bool) -> bool:
        """Wait until the state of a new contract is known, or until it is `running`. Returns False if it has ended."""
        status = self.status
        if not await status.refresh():
            status.publish()  # The bid is all that we know.
        while running and status.awaits_first_turn and not self.concluded.is_set():
            with trio.move_on_after(QUEUE_POLL_S[0]):
                await self.concluded.wait()
        return status.ending is None and not self.concluded.is_set()

    async def _leave_queue(self) -> None:
        """End a cancelled job at once if its worker does not answer. The bookkeeper closes the contract later."""
        has_answered = await self.status.refresh()
        self.followed.hint()
        if has_answered or (await self.followed.refresh()).closed or self.contract.claims or self.concluded.is_set():
            return
        minutes = round(self.chain.config.waits.notice * self.chain.slot_s / 60)
        refund = f"the price is refunded when it returns, or by any command after {minutes} min"
        self.notice_cause = f"cancelled in the queue; its worker does not answer, so {refund}"
        self._conclude(is_delivered=False)

    async def run(self) -> None:
        """Supervise the contract until it is closed and any result has been saved."""
        try:
            with self.scope:
                async with plain_nursery() as nursery:
                    nursery.start_soon(self.link.awake.run)
                    nursery.start_soon(self._end_if_undone)
                    record_draw(self._records, await self._first_read())
                    nursery.start_soon(self._supervise)
                    await self._fetch_result()
                    with trio.move_on_after(CLOSING_TIMEOUT_S):
                        await self.ended.wait()
                    if not self.ended.is_set():  # Close the contract to recover its rent and any unused units.
                        await self.give_notice("the work is done")
                        await self.ended.wait()
                    nursery.cancel_scope.cancel()
        except CyxError as error:
            self.failure = error  # Whoever waits for the purchase raises it.
            log.info("purchase failed", job=base58(self.job), cause=str(error))
        finally:
            self.concluded.set()

    async def _first_read(self) -> Contract:
        """Read the contract. If the chain is off, keep the job's blocker true meanwhile by asking the worker."""
        with trio.move_on_after(SILENCE_SHOWN_S):
            return await self.followed.refresh()
        async with plain_nursery() as nursery:
            nursery.start_soon(self.status.run)
            contract = await self.followed.refresh()
            nursery.cancel_scope.cancel()
        return contract

    async def _end_if_undone(self) -> None:
        await self.followed.undone.wait()
        if (contract := await self.chain.read(self.job)) is not None and not contract.closed:
            await self.chain.send(self.job, Notice(self.job))
        self._records.update(self.job, closed=True)
        loss = "this job's contract" if contract is None else "this job's latest claims"
        raise ContractUndone(f"{self.chain.party.ledger.restores[-1]}, which lacks {loss}", fix="submit the job again")

    def _count_facts(self, contract: Contract, done_units: int, approvals: int = 0) -> StageFacts:
        return StageFacts(
            done_units=done_units,
            total_units=contract.terms.units,
            is_total_a_limit=traits(self._order.kind).may_end_early,
            approvals=approvals,
        )

    def _on_change(self, old: Contract, new: Contract) -> None:
        chain = self.chain
        job = self.job
        claim = new.claim
        self._records.update(job, contract=new)
        if new.result != old.result:
            facts = self._count_facts(new, new.paid_units, approvals=len(new.signers))
            chain.emit(job, Reached.of("carried", facts, unverified=not new.signers))
            self.status.on_payment()
        if claim is not None and new.claims != old.claims:
            chain.emit(job, Reached.of("claimed", self._count_facts(new, new.paid_units + claim.units)))
        if claim is not None and claim.jury and claim != old.claim:
            self.status.jury = claim.jury
            record_draw(self._records, new)
            chain.reached(job, "seated", ", ".join(base58(juror)[:8] for juror in claim.jury))
        if new.notice_slot and not old.notice_slot:
            chain.reached(job, "notice", self.notice_cause)

    # notice and close -----------------------------------------------------------------------------------------------

    async def _supervise(self) -> None:
        async with plain_nursery() as nursery:
            nursery.start_soon(self.followed.run)
            nursery.start_soon(self.status.run)
            nursery.start_soon(self._close_when_allowed)
            await self.followed.until(lambda contract: False)
            nursery.cancel_scope.cancel()
        self.chain.emit(self.job, ending(self.contract))
        self.ended.set()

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
        await self.chain.wait_for_slot(self.job, closable_from(contract, self.chain.config.waits) or 0)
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
                payments = work.payments(partial(name_jury, self._records, work.contract))
                self.chain.emit(self.job, Reached("fetched", work.claim.result, paid=payments))
                if work.is_last:
                    return work
                self.chain.emit(self.job, Reached.of("checkpoint", self._count_facts(contract, work.units)))
                if (paid_claims := work.paid_claims) is not None:
                    await prefetch_saved(
                        self._records.data, paid_claims, delivered_steps, self._options.keep_checkpoint
                    )

    async def _fetch(self, digest: bytes) -> PaidWork | None:
        """Download the paid claim with this digest, or return None if a later claim is paid first.

        The download is retried for as long as the contract is open, since its worker should then be reachable.
        """
        last_error = ""
        was_silent = False
        started_s = trio.current_time()
        for delay_s in backoff(limits.FETCH_BACKOFF_S):
            if (contract := self.contract).result != digest:
                break
            try:
                return await fetch_paid_work(self._records, contract)
            except (RemoteError, TransientError) as error:
                if str(error) != last_error:
                    last_error = str(error)
                    self.chain.warn(self.job, last_error)
            elapsed_s = trio.current_time() - started_s
            if contract.closed and elapsed_s >= SILENCE_SHOWN_S:
                detail = "the result is paid; waiting for a node that holds it, with no answer so far"
                self.chain.emit(self.job, blocker_event(Blocker.of(BlockerCause.WORKER_SILENT, detail)))
            if contract.closed and await self._has_searched_enough(elapsed_s):
                missing = await self._missing_result_error(last_error)
                is_silent = isinstance(missing, ResultUnavailable)
                may_wait = self._options.waits_for_holders and not self.is_cancelled
                if not (may_wait and (is_silent or was_silent)):  # A node that has just come back gets another try.
                    raise missing
                was_silent = is_silent
            await trio.sleep(min(delay_s, limits.REDIAL_S))
            with trio.move_on_after(max(0.0, delay_s - limits.REDIAL_S)):
                await self.followed.until(contract.__ne__)
        return None

    async def _has_searched_enough(self, elapsed_s: float) -> bool:
        """Return whether the holders of a closed contract's result have had RESULT_SEARCH_S to deliver it.

        The time starts again after an outage of the chain, since a holder must see the payment before it delivers.
        Raises ResultUnavailable if no holder is still a member.
        """
        is_overdue = elapsed_s >= limits.RESULT_SEARCH_S
        if is_overdue and not any(map(self.chain.party.wire.members.admits, holders(self.contract))):
            raise ResultUnavailable("the result is paid, but no node that holds it is still a member", self.job)
        if is_overdue and self.link.awake.awake_s >= limits.RESULT_SEARCH_S:
            return await self.link.is_online()
        await self.link.reaches_chain()  # Peers are not asked yet, or those that ignore us could prolong the search.
        return False

    async def _missing_result_error(self, cause: str) -> CyxError:
        contract = self.contract
        silent_holders = [node for node in holders(contract) if not await self.link.reaches(node)]
        if not silent_holders:
            return ResultLost(f"the paid result is lost: its worker and its jurors no longer hold it ({cause})")
        names = ", ".join(self.chain.party.wire.members.home_of(node) or base58(node)[:8] for node in silent_holders)
        return ResultUnavailable(f"the result is paid, but there is no answer from {names}, who may hold it", self.job)

    async def _fetch_result(self) -> None:
        work = await self._fetch_checkpoints()
        if work is not None and (work.is_last or self.is_cancelled):
            await self._save(work.result)
            self._conclude(is_delivered=True)
        else:
            await self.ended.wait()
            self._conclude(is_delivered=False)

    def _conclude(self, *, is_delivered: bool) -> None:
        self._records.update(self.job, closed=True)
        self._is_delivered = is_delivered
        self.concluded.set()
