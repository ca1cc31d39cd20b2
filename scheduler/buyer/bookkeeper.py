"""Keeps the accounts of a buyer's jobs equal to the chain, ends abandoned contracts, and takes rents back.

It needs a ledger and a journal but no network, so every command of the wallet can run it. Several processes may do so
at once: a record is read again after every request to the chain, and an ending that is known is never overwritten.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any
from weakref import WeakValueDictionary

import structlog
import trio
from msgspec.structs import replace

from ...protocol.contract.accounts import NO_DIGEST, Contract, Purse, Waits
from ...protocol.contract.instructions import Close, Notice, Release
from ...protocol.contract.money import closable_from, instalment_slots
from ...protocol.errors import ChainRejected, CyxError
from ...protocol.limits import job as limits
from ...protocol.limits.deal import LATE_TIMES, RESULTS_KEPT_S
from ...protocol.messages.deal import Progress
from ...protocol.messages.trade import Announce
from ...protocol.ports.ledger import Ledger
from ...protocol.ports.machine import Clock, Journal
from ...protocol.units import JobId, NodeId, base58
from ..contract.events import JobEvent, Paid, Sent
from .log.costs import ContractRecord, pending_numbers, set_pending, write_contract, write_fee
from .log.job_log import JobLog, number_of, read_job_log
from .log.settlement import settlement

log = structlog.get_logger()

UNDECIDED = ("offered", "open")


def abandoned_from(contract: Contract, waits: Waits) -> int:
    """The slot from which the chain alone shows that a contract's worker is gone. A worker of a job has a day more than
    a buyer that follows it would allow, since its machine may be off for the night."""
    late = _last_change(contract) + LATE_TIMES * instalment_slots(contract.terms) + waits.notice
    return late + (limits.ABANDONED_TIMES * waits.judging if contract.terms.instalment else 0)


def _last_change(contract: Contract) -> int:
    return max(contract.started_slot, contract.paid_slot, contract.claim.slot if contract.claim is not None else 0)


@dataclass(slots=True)
class Bookkeeper:
    """For the key that signs on `ledger`. Its coroutines raise what the ledger raises, except `run`."""

    ledger: Ledger
    journal: Journal
    clock: Clock
    looked: trio.Event = field(default_factory=trio.Event)  # `run` has read the chain once
    _reading: WeakValueDictionary[int, trio.Lock] = field(default_factory=WeakValueDictionary)  # by job number
    _changed: dict[int, float] = field(default_factory=dict)  # when `run` is to read a job, by its number
    _wake: trio.Event = field(default_factory=trio.Event)

    # what the buyer does ----------------------------------------------------------------------------------------------

    def offered(self, job: JobId, announce: Announce) -> None:
        """Call before the announce: from then on a worker may start the contract, whatever becomes of this process."""
        record = ContractRecord(
            job=job, status="offered", number=announce.number, price=announce.price_limit, stays=True,
            offered_ms=self.clock.unix_ms(), conversation=announce.kind == "converse", requester=self.ledger.signer,
        )  # fmt: skip
        if number := number_of(self.journal, job):
            write_contract(self.journal, number, record)

    def unsold(self, job: JobId) -> None:
        """Every award is void, and nobody has started."""
        if (record := self._record(job)) is not None and record.status == "offered":
            self._change(job, status="unsold")

    def see(self, contract: Contract) -> None:
        """How a contract stands on the chain."""
        record = self._record(contract.job)
        terms = contract.terms
        known = record.contract if record is not None else None
        if known is None or contract.closed or contract.paid_units >= known.paid_units:
            self._change(
                contract.job, status="ended" if contract.closed else "open", contract=contract, number=terms.number,
                requester=contract.requester, price=terms.work_price, fee=terms.fee, gone_ms=0,
                settlement=settlement(contract) if contract.closed else None,
            )  # fmt: skip

    def closed(self, job: JobId, signed_units: int) -> None:
        """A conversation is over, and its worker is about to take its pay."""
        self._change(job, signed_units=signed_units)
        self._read_soon(number_of(self.journal, job), limits.PAY_TAKEN_S)

    def sent(self, number: int, signature: str) -> None:
        """The buyer has paid for a transaction of job `number`."""
        write_fee(self.journal, number, signature, None)
        self._read_soon(number)  # only this process knows the fee without the history

    def hear(self, job: JobId, news: JobEvent | Progress) -> None:
        """Told of all that happens to any contract of the buyer."""
        if isinstance(news, Sent) and (number := number_of(self.journal, job)):
            self.sent(number, news.signature)
        if isinstance(news, Sent) and news.name == "cancelawards":  # it uses the number up, and starts nothing
            self.unsold(job)
        if isinstance(news, Paid) or getattr(news, "stage", "") == "carried":
            self._read_soon(number_of(self.journal, job))

    async def release(self, closed: Contract) -> None:
        """Take the rent of a closed contract back, once its result is safe. Its account is gone afterwards."""
        self.see(closed)
        is_converted = not closed.started_slot
        number = number_of(self.journal, closed.job)
        if await self._send(Release(closed.job)) and is_converted and number:  # the fee comes back with the rent
            write_fee(self.journal, number, f"prepaid/{base58(closed.job)}", -limits.RELEASE_LAMPORTS)

    def closed_contract(self, job: JobId) -> Contract | None:
        """As its account stood at the end, if this home has seen that. It outlasts the release."""
        contract = record.contract if (record := self._record(job)) is not None else None
        return contract if contract is not None and contract.closed else None

    # what the chain says ----------------------------------------------------------------------------------------------

    async def update(self, number: int) -> None:
        """Read all contracts of a job that are not known to have ended."""
        async with self._reading.setdefault(number, trio.Lock()):
            if (told := read_job_log(self.journal, number)) is None:
                return set_pending(self.journal, number, pending=False)
            network = (await self.ledger.config()).genesis, self.ledger.program
            here = {named.job for named in told.jobs if (named.genesis, named.program) == network}
            for record in told.account.contracts:
                if record.status not in ("ended", "unsold") and record.job in here:
                    await self._read(record)
            told.read_costs()
            for signature, lamports in told.costs.fees.items():
                if lamports is None and (lamports := await self.ledger.fee(signature)) is not None:
                    write_fee(self.journal, number, signature, lamports)
            self._review(told)

    async def try_update(self, number: int) -> None:
        """The same for whoever would rather show what was last read than wait or fail."""
        with trio.move_on_after(limits.ACCOUNTED_WITHIN_S):
            try:
                await self.update(number)
            except CyxError as error:
                log.warning("could not update a job's costs", number=number, cause=str(error))

    async def settle_abandoned(self) -> list[Contract]:
        """Give notice to workers that are gone, close what may be closed, and release the closed contracts whose
        results are no longer needed. Returns the buyer's contracts that stay open."""
        purse = await self.ledger.purse(self.ledger.signer)
        waits = (await self.ledger.config()).waits
        if purse is None or not purse.newest_number:  # it has never bought anything
            return []
        slot = await self.ledger.slot()
        still_open = []
        for listed in [one for one in await self.ledger.contracts(purse.owner) if one.requester == purse.owner]:
            contract = listed
            closable = closable_from(listed, waits)
            is_due = not contract.closed and slot >= (closable or abandoned_from(contract, waits))
            if is_due and await self._send(Close(contract.job) if closable else Notice(contract.job)):
                contract = await self.ledger.contract(contract.job) or contract
            self.see(contract)
            if not contract.closed:
                still_open.append(contract)
            elif self._is_needless(contract, slot):
                await self.release(contract)
        return still_open

    def _is_needless(self, closed: Contract, slot: int) -> bool:
        """Nodes serve a result only while the account shows that it is paid, so it stays for as long as they keep one
        that its job has yet to fetch. Another home with the same key may know a job that this one does not."""
        told = read_job_log(self.journal, number_of(self.journal, closed.job))
        if told is not None and (closed.result == NO_DIGEST or told.ended or told.job != closed.job):
            return True
        return (slot - _last_change(closed)) * self.ledger.slot_ms > 1_000 * RESULTS_KEPT_S

    async def _send(self, instruction: Notice | Close | Release) -> bool:
        job = instruction.job
        name = type(instruction).__name__.lower()
        try:
            signature = await self.ledger.submit(instruction)
        except ChainRejected as error:  # another program of the wallet was quicker, or the worker has just claimed
            log.info("could not settle a contract", job=base58(job), instruction=name, cause=str(error))
            return False
        self.hear(job, Sent(name, signature))
        return True

    def pending(self) -> list[JobLog]:
        """The jobs about which the chain has more to say."""
        found = (read_job_log(self.journal, number) for number in pending_numbers(self.journal))
        return [told for told in found if told is not None]

    async def update_pending(self) -> None:
        for number in pending_numbers(self.journal):
            await self.update(number)

    async def run(self) -> None:
        """Until cancelled."""
        look_at = trio.current_time()
        while True:
            try:
                if trio.current_time() >= look_at:
                    still_open = await self.settle_abandoned()
                    await self.update_pending()
                    look_at = trio.current_time() + await self._next_look_s(still_open)
                for number in [number for number, at in self._changed.items() if at <= trio.current_time()]:
                    del self._changed[number]
                    await self.update(number)
                    if number in pending_numbers(self.journal):
                        look_at = min(look_at, trio.current_time() + limits.ACCOUNTS_AGAIN_S)
            except CyxError as error:
                log.info("could not update job costs", cause=str(error))
                look_at = trio.current_time() + limits.ACCOUNTS_AGAIN_S
                self._changed.clear()  # they are pending, so that look reads them
            self.looked.set()
            self._wake = trio.Event()
            with trio.move_on_at(min([look_at, *self._changed.values()])):
                await self._wake.wait()

    async def _next_look_s(self, still_open: list[Contract]) -> float:
        if not still_open:
            return limits.ACCOUNTS_LOOK_S
        waits = (await self.ledger.config()).waits
        slots = (
            min(closable_from(one, waits) or abandoned_from(one, waits) for one in still_open)
            - await self.ledger.slot()
        )
        return min(limits.ACCOUNTS_LOOK_S, max(limits.ACCOUNTS_AGAIN_S, slots * self.ledger.slot_ms / 1_000 + 1))

    async def _read(self, record: ContractRecord) -> None:
        ledger = self.ledger
        job = JobId(record.job)
        # The purse first: an endpoint that lags behind the start shows no contract either.
        used = _is_used(await ledger.purse(NodeId(record.requester or ledger.signer)), record.number)
        if used is False:
            if self.clock.unix_ms() > record.offered_ms + 1_000 * limits.ORDER_KEPT_S:
                self.unsold(job)
            return
        if (contract := await ledger.contract(job)) is not None:
            if contract.closed and record.conversation:  # nobody else would take its rent back before this program ends
                return await self.release(contract)
            return self.see(contract)
        if await ledger.genesis() != (await ledger.config()).genesis:
            return
        if not record.stays and (contract := await ledger.former_contract(job)) is not None:
            return self.see(contract)
        if record.status == "offered" and (record.stays or not record.number):
            return self.unsold(job)
        self._change(job, status="unknown", gone_ms=record.gone_ms or self.clock.unix_ms())

    def _review(self, told: JobLog) -> None:
        """Stop asking about a job by ourselves once nothing is open. The history may lag, so it gets some time."""
        told.read_costs()
        account = told.account
        number = told.number
        if any(one.status in UNDECIDED for one in account.contracts):
            return
        last_ms = max([told.last_ms, *(one.gone_ms for one in account.contracts)])
        complete = None not in account.fees and all(one.status != "unknown" for one in account.contracts)
        if complete or self.clock.unix_ms() > last_ms + 1_000 * limits.HISTORY_LAG_S:
            set_pending(self.journal, number, pending=False)

    def _record(self, job: JobId) -> ContractRecord | None:
        told = read_job_log(self.journal, number_of(self.journal, job))
        return next((one for one in told.account.contracts if one.job == job), None) if told is not None else None

    def _change(self, job: JobId, **changes: Any) -> None:
        """An ending that only the job's events tell lacks its parts, so the chain's replaces it."""
        record = self._record(job)
        if record is None:
            return
        is_known = record.settlement is not None and record.settlement.price is not None
        if record.status != "ended" or (changes.get("settlement") is not None and not is_known):
            write_contract(self.journal, number_of(self.journal, job), replace(record, **changes))

    def _read_soon(self, number: int, after_s: float = 0.0) -> None:
        if number:
            self._changed[number] = trio.current_time() + after_s
            self._wake.set()


def _is_used(purse: Purse | None, number: int) -> bool | None:
    """Whether a contract of this number has ever started; None where the purse cannot tell."""
    if not number:
        return None
    return purse.has_used(number) if purse is not None else False
