"""Keeps a buyer's job costs in sync with the chain, closes abandoned contracts, and reclaims their rent.

It needs only a ledger and a journal, so any command can run it without joining the network. Several processes may run
it concurrently: records are reread after each chain request, and a known outcome is never overwritten.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

import structlog
import trio
from msgspec.structs import replace

from ...protocol.contract.accounts import NO_DIGEST, Contract, Purse, Waits
from ...protocol.contract.draw import capable_jurors
from ...protocol.contract.instructions import Close, Notice, Release
from ...protocol.contract.money import closable_from, instalment_slots
from ...protocol.contract.restores import restore_that_lost
from ...protocol.errors import ChainRejected, CyxError
from ...protocol.job_kinds import traits
from ...protocol.limits import job as limits
from ...protocol.limits.deal import LATENESS_FACTOR, RESULTS_KEPT_S, UNFETCHED_KEPT_MS
from ...protocol.messages.deal import Progress
from ...protocol.messages.trade import Announce
from ...protocol.network_policy import NetworkPolicy
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Clock, Journal
from ...protocol.ports.members import PUBLIC, Members
from ...protocol.units import JobId, NodeId, base58
from ..contract.events import JobEvent, Paid, Sent
from .log.costs import ContractRecord, JurorFees, pending_numbers, set_pending, write_contract, write_fee
from .log.job_log import JobLog, number_of, read_job_log
from .log.settlement import count_juror_fees, settlement

log = structlog.get_logger()

UNDECIDED = ("offered", "open")


def abandoned_from(contract: Contract, waits: Waits) -> int:
    """Return the slot from which a contract counts as abandoned, judging by the chain alone.

    A job's worker gets a day longer than an attached buyer would allow, since its machine may be off overnight.
    """
    late_slot = _last_change(contract) + LATENESS_FACTOR * instalment_slots(contract.terms) + waits.notice
    return late_slot + (limits.ABANDONED_TIMES * waits.judging if contract.terms.instalment else 0)


def _last_change(contract: Contract) -> int:
    return max(contract.started_slot, contract.paid_slot, contract.claim.slot if contract.claim is not None else 0)


@dataclass(slots=True)
class Bookkeeper:
    """Maintains the cost records of the ledger's signing key. All coroutines except `run` propagate ledger errors."""

    ledger: Ledger
    journal: Journal
    clock: Clock
    members: Members = PUBLIC
    first_pass_done: trio.Event = field(default_factory=trio.Event)  # Set after the first pass of `run`.
    _job_locks: WeakValueDictionary[int, trio.Lock] = field(default_factory=WeakValueDictionary)  # by job number
    _scheduled_reads: dict[int, float] = field(default_factory=dict)  # When to read each job next, by job number.
    _wake: trio.Event = field(default_factory=trio.Event)

    # the buyer's actions ----------------------------------------------------------------------------------------------

    def offered(self, job: JobId, announce: Announce) -> None:
        """Record a contract before it is announced, since a worker may then start it even if this process dies."""
        record = ContractRecord(
            job=job,
            status="offered",
            number=announce.number,
            price=announce.price_limit,
            stays=True,
            juror_fees=JurorFees(),
            offered_ms=self.clock.unix_ms(),
            conversation=traits(announce.kind).is_interactive,
            requester=self.ledger.signer,
        )
        if number := number_of(self.journal, job):
            write_contract(self.journal, number, record)

    def unsold(self, job: JobId) -> None:
        """Record that a contract was never started and all its awards are void."""
        if (record := self._record(job)) is not None and record.status == "offered":
            self._update_record(job, status="unsold")

    def see(self, contract: Contract) -> None:
        """Record a contract's state on the chain, unless a later state is already stored."""
        record = self._record(contract.job)
        terms = contract.terms
        previous = record.contract if record is not None else None
        if previous is None or contract.closed or contract.paid_units >= previous.paid_units:
            self._update_record(
                contract.job,
                status="ended" if contract.closed else "open",
                contract=contract,
                number=terms.number,
                requester=contract.requester,
                price=terms.work_price,
                fee=terms.fee,
                gone_ms=0,
                juror_fees=count_juror_fees(record.juror_fees if record is not None else None, contract),
                settlement=settlement(contract) if contract.closed else None,
            )

    def closed(self, job: JobId, signed_units: int) -> None:
        """Record a finished conversation's signed total, and schedule a read for when its worker has collected it."""
        self._update_record(job, signed_units=signed_units)
        self._read_soon(number_of(self.journal, job), limits.PAY_TAKEN_S)

    def sent(self, number: int, signature: str) -> None:
        """Record a transaction whose fee the buyer paid for job `number`."""
        write_fee(self.journal, number, signature, None)
        self._read_soon(number)  # Other processes would need the chain's history to learn the fee.

    def on_event(self, job: JobId, event: JobEvent | Progress) -> None:
        """Update the cost records for an event of any of the buyer's contracts."""
        if isinstance(event, Sent) and (number := number_of(self.journal, job)):
            self.sent(number, event.signature)
        if isinstance(event, Sent) and event.name == "cancelawards":  # This uses up the number without a contract.
            self.unsold(job)
        if isinstance(event, Paid) or getattr(event, "stage", "") == "carried":
            self._read_soon(number_of(self.journal, job))

    async def release(self, contract: Contract) -> None:
        """Delete a closed contract's account to reclaim its rent. Call this only once the result is saved."""
        self.see(contract)
        is_converted = not contract.started_slot
        number = number_of(self.journal, contract.job)
        if await self._send(Release(contract.job)) and is_converted and number:  # the fee comes back with the rent
            write_fee(self.journal, number, f"prepaid/{base58(contract.job)}", -limits.RELEASE_LAMPORTS)

    def closed_contract(self, job: JobId) -> Contract | None:
        """Return a closed contract's final state from the journal, if stored.

        It remains available after the release.
        """
        record = self._record(job)
        contract = record.contract if record is not None else None
        return contract if contract is not None and contract.closed else None

    # reading the chain ------------------------------------------------------------------------------------------------

    async def update(self, number: int) -> None:
        """Read all contracts of a job that are not known to have ended."""
        async with self._job_locks.setdefault(number, trio.Lock()):
            if (job_log := read_job_log(self.journal, number)) is None:
                return set_pending(self.journal, number, pending=False)
            network = (await self.ledger.config()).genesis, self.ledger.program
            jobs_on_this_chain = {event.job for event in job_log.jobs if (event.genesis, event.program) == network}
            for record in job_log.account.contracts:
                if record.status not in ("ended", "unsold") and record.job in jobs_on_this_chain:
                    await self._read(record)
            job_log.read_costs()
            for signature, lamports in job_log.costs.fees.items():
                if lamports is not None:
                    continue
                fee = await self.ledger.fee(signature)
                if fee is not None:
                    write_fee(self.journal, number, signature, fee)
            self._clear_pending_if_final(job_log)

    async def try_update(self, number: int) -> None:
        """Call `update` with a timeout and log any error, for callers that prefer stale figures to a failure."""
        with trio.move_on_after(limits.ACCOUNTING_TIMEOUT_S):
            try:
                await self.update(number)
            except CyxError as error:
                log.warning("could not update a job's costs", number=number, cause=str(error))

    async def settle_abandoned(self) -> list[Contract]:
        """Wind up abandoned contracts, and return the buyer's contracts that remain open.

        This gives notice to absent workers, closes contracts whose notice has expired, and releases closed contracts
        whose results are no longer needed.
        """
        purse = await self.ledger.purse(self.ledger.signer)
        waits = (await self.ledger.config()).waits
        if purse is None or not purse.newest_number:  # This key has never bought anything.
            return []
        slot = await self.ledger.slot()
        still_open = []
        for listed_contract in [
            candidate for candidate in await self.ledger.contracts(purse.owner) if candidate.requester == purse.owner
        ]:
            contract = listed_contract
            closable_slot = closable_from(listed_contract, waits)
            is_due = not contract.closed and slot >= self._due_slot(contract, waits)
            is_due = is_due and not await self._waits_for_jurors(contract, slot)
            if is_due and await self._send(Close(contract.job) if closable_slot else Notice(contract.job)):
                contract = await self.ledger.contract(contract.job) or contract
            self.see(contract)
            if not contract.closed:
                still_open.append(contract)
            elif self._can_release(contract, slot):
                await self.release(contract)
        return still_open

    def _due_slot(self, contract: Contract, waits: Waits) -> float:
        """Return when an open contract gets notice or is closed. A job may wait at a member for any time."""
        may_wait = NetworkPolicy(self.members).waits_for_peers and contract.terms.instalment
        return closable_from(contract, waits) or (math.inf if may_wait else abandoned_from(contract, waits))

    async def _waits_for_jurors(self, contract: Contract, slot: int) -> bool:
        """Return whether missing jurors excuse a worker's delay. A notice would discard the work that awaits them."""
        is_recent = (slot - _last_change(contract)) * self.ledger.slot_ms < 1_000 * RESULTS_KEPT_S
        if contract.notice_slot or not is_recent:
            return False
        registry = await self.ledger.roll(contract.terms.pool)
        is_worker_online = any(entry.key == contract.worker and entry.until >= slot for entry in registry.places)
        terms = contract.terms
        jurors = capable_jurors(registry, slot + 1, terms.memory_mb, contract.requester, contract.worker)
        return is_worker_online and bool(terms.instalment) and len(jurors) < terms.min_jury

    def _can_release(self, contract: Contract, slot: int) -> bool:
        """Return whether a closed contract's account can be released.

        Nodes serve a result only while the account shows it as paid, so the account of an unsaved result stays for a
        year. An unknown job may belong to another home with the same key, so it stays for a week even without a result.
        """
        job_log = read_job_log(self.journal, number_of(self.journal, contract.job))
        if job_log is not None:
            is_over = job_log.ended or job_log.job != contract.job
            if contract.result == NO_DIGEST or (is_over and not job_log.is_unsaved):
                return True
        kept_ms = 1_000 * RESULTS_KEPT_S if contract.result == NO_DIGEST else UNFETCHED_KEPT_MS
        return (slot - _last_change(contract)) * self.ledger.slot_ms > kept_ms

    async def _send(self, instruction: Notice | Close | Release) -> bool:
        job = instruction.job
        name = type(instruction).__name__.lower()
        try:
            signature = await self.ledger.submit(instruction)
        except ChainRejected as error:  # Another process with this key was faster, or the worker has just claimed.
            log.info("could not settle a contract", job=base58(job), instruction=name, cause=str(error))
            return False
        self.on_event(job, Sent(name, signature))
        return True

    def pending(self) -> list[JobLog]:
        """Return the logs of the jobs whose costs are not final yet."""
        job_logs = (read_job_log(self.journal, number) for number in pending_numbers(self.journal))
        return [job_log for job_log in job_logs if job_log is not None]

    async def update_pending(self) -> None:
        for number in pending_numbers(self.journal):
            await self.update(number)

    async def run(self) -> None:
        """Settle abandoned contracts and update pending costs periodically, until cancelled."""
        next_poll_at = trio.current_time()
        while True:
            try:
                if trio.current_time() >= next_poll_at:
                    still_open = await self.settle_abandoned()
                    await self.update_pending()
                    next_poll_at = trio.current_time() + await self._next_poll_s(still_open)
                for number in [
                    number for number, due_at in self._scheduled_reads.items() if due_at <= trio.current_time()
                ]:
                    del self._scheduled_reads[number]
                    await self.update(number)
                    if number in pending_numbers(self.journal):
                        next_poll_at = min(next_poll_at, trio.current_time() + limits.ACCOUNTS_RETRY_S)
            except CyxError as error:
                log.info("could not update job costs", cause=str(error))
                next_poll_at = trio.current_time() + limits.ACCOUNTS_RETRY_S
                self._scheduled_reads.clear()  # These jobs are pending, so the next full pass reads them.
            self.first_pass_done.set()
            self._wake = trio.Event()
            with trio.move_on_at(min([next_poll_at, *self._scheduled_reads.values()])):
                await self._wake.wait()

    async def _next_poll_s(self, still_open: list[Contract]) -> float:
        if not still_open:
            return limits.ACCOUNTS_POLL_S
        waits = (await self.ledger.config()).waits
        slots = min(self._due_slot(contract, waits) for contract in still_open) - await self.ledger.slot()
        return min(limits.ACCOUNTS_POLL_S, max(limits.ACCOUNTS_RETRY_S, slots * self.ledger.slot_ms / 1_000 + 1))

    async def _read(self, record: ContractRecord) -> None:
        ledger = self.ledger
        job = JobId(record.job)
        # Read the escrow account first, since a lagging endpoint would make a started contract look released.
        is_used = _is_used(await ledger.purse(NodeId(record.requester or ledger.signer)), record.number)
        if is_used is False and record.contract is None:
            if self.clock.unix_ms() > record.offered_ms + 1_000 * limits.ORDER_KEPT_S:
                self.unsold(job)
            return
        if (contract := await ledger.contract(job)) is not None:
            # Nothing else would reclaim its rent before this process exits.
            if contract.closed and record.conversation:
                return await self.release(contract)
            return self.see(contract)
        if await ledger.genesis() != (await ledger.config()).genesis:
            return
        if record.contract is not None and restore_that_lost(ledger.restores, record.contract.started_slot):
            return self._update_record(job, status="unsold", contract=None)
        if is_used is False:
            return
        if not record.stays and (contract := await ledger.former_contract(job)) is not None:
            return self.see(contract)
        if record.status == "offered" and (record.stays or not record.number):
            return self.unsold(job)
        self._update_record(job, status="unknown", gone_ms=record.gone_ms or self.clock.unix_ms())

    def _clear_pending_if_final(self, job_log: JobLog) -> None:
        """Stop polling a job once none of its contracts is open, allowing HISTORY_LAG_S for missing history."""
        job_log.read_costs()
        account = job_log.account
        number = job_log.number
        if any(record.status in UNDECIDED for record in account.contracts):
            return
        last_ms = max([job_log.last_ms, *(record.gone_ms for record in account.contracts)])
        complete = None not in account.fees and all(record.status != "unknown" for record in account.contracts)
        if complete or self.clock.unix_ms() > last_ms + 1_000 * limits.HISTORY_LAG_S:
            set_pending(self.journal, number, pending=False)

    def _record(self, job: JobId) -> ContractRecord | None:
        job_log = read_job_log(self.journal, number_of(self.journal, job))
        return (
            next((record for record in job_log.account.contracts if record.job == job), None)
            if job_log is not None
            else None
        )

    def _update_record(self, job: JobId, **changes: Any) -> None:
        """Update a contract's record. A final outcome is replaced only if it lacks the chain's cost breakdown."""
        record = self._record(job)
        if record is None:
            return
        is_known = record.settlement is not None and record.settlement.price is not None
        if record.status != "ended" or (changes.get("settlement") is not None and not is_known):
            write_contract(self.journal, number_of(self.journal, job), replace(record, **changes))

    def _read_soon(self, number: int, after_s: float = 0.0) -> None:
        if number:
            self._scheduled_reads[number] = trio.current_time() + after_s
            self._wake.set()


def _is_used(purse: Purse | None, number: int) -> bool | None:
    """Return whether a contract number has been used, or None if the escrow account cannot tell."""
    if not number:
        return None
    return purse.has_used(number) if purse is not None else False
