"""Tracks all contracts that this key has bought, routes their workers' messages, and recovers them after a crash."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace

import trio

from ....protocol.contract.accounts import Contract
from ....protocol.contract.instructions import CancelAwards
from ....protocol.envelope.envelope import Signed
from ....protocol.errors import NotReady, Refusal
from ....protocol.evidence.receipt import NEWEST
from ....protocol.limits.deal import CONTRACT_READ_S
from ....protocol.limits.trade import VOID_SLOTS
from ....protocol.messages.deal import Progress, Update
from ....protocol.messages.fields import Message
from ....protocol.ports.machine import Journal
from ....protocol.units import JobId
from ...contract.records import ContractStore
from ...contract.watcher import ContractWatcher
from ...wire.protocols import PROGRESS, UPDATE
from ...wire.supervision import supervised
from .checkpoints import Save
from .link import WorkerLink
from .purchase import Purchase, PurchaseOptions
from .stopping import insist_on_notice

FOR_SALE = b"for-sale/"  # journal keys of orders that may be started at any moment, by job
NO_OPTIONS = PurchaseOptions()


@dataclass(slots=True)
class Purchases:
    """The buyer's supervised contracts. `running` holds those that have not ended."""

    chain: ContractWatcher
    records: ContractStore
    journal: Journal
    stop_without_notice: Callable[[WorkerLink], Awaitable[bool]] = insist_on_notice
    voids_awards: bool = False  # An award for a place in a queue can stay valid for hours, so it is not waited for.
    running: dict[JobId, Purchase] = field(default_factory=dict)

    def start(self) -> None:
        self.chain.party.wire.serve(PROGRESS, Progress, self._on_progress)
        self.chain.party.wire.serve(UPDATE, Update, self._on_update)

    def offer(self, job: JobId, order: bytes) -> None:
        """Store an order that is being auctioned, so that a crash cannot lose its contract.

        An empty `order` removes it.
        """
        self.journal.note(FOR_SALE + job, order)

    def keep(self, contract: Contract) -> None:
        """Store the record of a contract that has started from one of our orders."""
        job = contract.job
        order = self.journal.get(FOR_SALE + contract.job)
        fields = {"order": order} if order else {}
        self.records.open(job, contract.requester, contract.worker, contract=contract, closed=False, **fields)
        self.offer(job, b"")

    def follow(self, contract: Contract, save: Save, options: PurchaseOptions = NO_OPTIONS) -> Purchase:
        """Start supervising a contract, replacing any earlier Purchase of it."""
        if (earlier := self.running.get(contract.job)) is not None:
            earlier.scope.cancel()
        self.keep(contract)
        options = replace(options, stop_without_notice=self.stop_without_notice)
        purchase = self.running[contract.job] = Purchase(self.records, contract, save, options)
        self.chain.party.nursery.start_soon(self._run, purchase)
        return purchase

    async def find(self, job: JobId, award: bytes = b"", order: bytes = b"") -> Contract | None:
        """Return the contract of an interrupted auction, or None once no worker can start it any more.

        `award` is the auction's last award. `order` is used if the journal has no copy of the order.
        """
        record = self.records.get(job)
        if record is not None and record.contract is not None:
            return record.contract
        order = self.journal.get(FOR_SALE + job) or (record and record.order) or order
        contract = await self._wait_for_start(job, award) if order else None
        self.offer(job, order if contract is not None else b"")
        return contract

    async def _wait_for_start(self, job: JobId, award: bytes) -> Contract | None:
        """Poll until the contract appears or `award` expires. The award may have an earlier protocol version."""
        chain = self.chain
        ledger = self.chain.party.ledger
        terms = NEWEST.rules_of(award).audit(award, *chain.network).terms if award else None
        while True:
            # Read the slot first, so that a missing contract was also missing at this slot.
            slot = await chain.slot(job)
            purse = await chain.ask(ledger.purse, chain.party.me, job=job)
            if (contract := await chain.read(job)) is not None:
                return contract
            if terms is None or (purse is not None and purse.has_used(terms.number) is not False):
                return await chain.ask(ledger.former_contract, job, job=job)
            if slot > terms.last_slot + VOID_SLOTS:
                return None
            if self.voids_awards and await chain.send(job, CancelAwards(terms.number)):
                return None
            await trio.sleep(CONTRACT_READ_S[0])

    async def _run(self, purchase: Purchase) -> None:
        try:
            await supervised(purchase.job, purchase.run)
        finally:
            if self.running.get(purchase.job) is purchase:
                del self.running[purchase.job]
            self.records.prune()

    def _purchase_for(self, signed: Signed[Message], job: bytes) -> Purchase:
        purchase = self.running.get(JobId(job))
        if purchase is None and self.journal.get(FOR_SALE + job):
            raise NotReady("this node has not seen the contract start", peer=signed.sender)
        if purchase is None or purchase.contract.worker != signed.sender:
            raise Refusal("the sender is not the worker of this contract", peer=signed.sender)
        return purchase

    async def _on_progress(self, signed: Signed[Progress]) -> None:
        purchase = self._purchase_for(signed, signed.message.job)
        purchase.status.on_progress(signed.message.moments[-1].step)
        self.chain.emit(purchase.job, signed.message)

    async def _on_update(self, signed: Signed[Update]) -> None:
        purchase = self._purchase_for(signed, signed.message.job)
        await purchase.status.on_update(signed.message, is_notice_given=bool(purchase.notice_cause))
