"""Runs all contracts that this node works under, continues them after a restart, and answers for them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Close
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import Refusal
from ...protocol.limits.deal import LEAVING_S
from ...protocol.messages.deal import Cancel
from ...protocol.order import encode_order
from ...protocol.ports.compute import Compute, Order
from ...protocol.slots import Placement, main_slot
from ...protocol.units import JobId, NodeId, base58
from ..contract.records import ContractStore
from ..contract.stake import FreeStake, fixed_stake
from ..contract.state_transfer import Find, serve_states
from ..contract.watcher import ContractWatcher, FollowedContract, log
from ..data.service import ask_order, gather_order
from ..wire.protocols import CANCEL, SHOW
from ..wire.supervision import plain_nursery, supervised
from .contract_run import ContractRun
from .drawn_states import discard_drawn_states
from .jurors import IsLive
from .leases import Lease, Leases
from .runner import Instalment, InstalmentRunner
from .session import HeldSession


@dataclass(slots=True)
class Worker:
    """`runs` are the contracts that are open. `leases` are shared with the node's bidder, which `computed` tells that a
    job needs its slots no more. `is_audit` says which encoded orders are the operator's decoys."""

    chain: ContractWatcher
    records: ContractStore
    compute: Compute
    computed: Callable[[JobId, int], None] = lambda job, units: None
    leases: Leases = field(default_factory=Leases)
    is_live: IsLive = lambda node, disk_mb: True
    free_stake: FreeStake = fixed_stake
    starts_small: bool = False  # see `ContractRun`
    is_audit: Callable[[bytes], bool] = lambda order: False
    runs: dict[JobId, ContractRun] = field(default_factory=dict)
    _resuming: set[JobId] = field(default_factory=set)

    def start(self) -> None:
        wire = self.chain.party.wire
        serve_states(wire, SHOW, self._shown_to)
        wire.serve(CANCEL, Cancel, self._cancel)

    async def fulfil(self, contract: Contract, order: Order, session: HeldSession | None = None) -> None:
        """Work through a contract that we have just started, with the session of its trial."""
        self.records.open(contract.job, contract.requester, contract.worker, order=order.encoded)
        await self._run(contract, session)

    async def resume(self, but: Container[JobId] = ()) -> None:
        """Continue the contracts that the chain shows for our key, `but` those that others here look after."""
        party = self.chain.party
        listed = await self.chain.ask(party.ledger.contracts, party.me)
        contracts = [one for one in listed if one.worker == party.me and not one.closed]
        open_jobs = {contract.job for contract in contracts} | self.runs.keys()
        self.compute.discard_checkpoints(
            lambda name: name[:32] not in open_jobs and self.records.get(JobId(name[:32])) is not None
        )
        discard_drawn_states(party.journal, self.records.data.store, but=open_jobs)
        for contract in contracts:
            if not any(contract.job in busy for busy in (self.runs, self._resuming, but)):
                self._resuming.add(contract.job)
                party.nursery.start_soon(supervised, contract.job, self._resume, contract.job)

    def hand_over(self, reason: str, slots: Collection[str] | None = None) -> None:
        """Claim the work on these slots, or on all, as far as it is, and close its contracts."""
        for run in self.runs.values():
            if slots is None or any(one in slots for one in run.runner.placement.slots):
                run.stop(reason, at_once=True)

    async def wait_until_idle(self) -> None:
        """Return when all contracts are closed."""
        while waiting := [run for run in self.runs.values() if not run.contract.closed]:
            await waiting[0].followed.until(lambda contract: False)

    async def suspend(self) -> None:
        """For a shutdown: make no further claim, and give the jurors of open ones a moment. The contracts stay open and
        continue from their checkpoints after a restart, as they would after a power cut."""
        runs = tuple(self.runs.values())
        for run in runs:
            run.claims.suspended = True
        with trio.move_on_after(LEAVING_S):
            for run in runs:
                await run.followed.until(lambda contract: contract.claim is None)

    def ending_slots(self) -> set[str]:
        """Those whose work was told to stop, and whose session is still needed for its claim."""
        runners = [run.runner for run in self.runs.values() if run.runner.held is not None]
        return {name for runner in runners if runner.stopped for name in runner.placement.slots}

    async def _resume(self, job: JobId) -> None:
        try:
            if (contract := await self.chain.read(job)) is None or contract.closed:  # the listing may be old
                return
            if self.records.get(job) is None and contract.terms.instalment and not contract.claims:
                await supervised(job, self._recover_order, contract)
            if self.records.get(job) is None or not contract.terms.instalment:
                self.chain.reached(job, "gave up", "this node has no record of the contract")
                await FollowedContract(self.chain, contract).commit(Close(job), done=lambda contract: False)
            else:
                self.leases.held.setdefault(job, Lease(()))
                await self._run(contract, None)
        finally:
            self._resuming.discard(job)

    async def _recover_order(self, contract: Contract) -> None:
        """The node died between the start and its first record."""
        order = await ask_order(self.chain.party.wire, contract.job, contract.terms.spec_hash, (contract.requester,))
        self.records.open(contract.job, contract.requester, contract.worker, order=order)

    async def _run(self, contract: Contract, session: HeldSession | None) -> None:
        job = contract.job

        async def load(instalment: Instalment) -> Order:
            sources = contract.requester, *run.contract.signers
            return await gather_order(self.records.data, job, encode_order(instalment.order), sources)

        try:
            async with plain_nursery() as nursery:
                place = partial(self._place, job)
                runner = InstalmentRunner(self.compute, nursery, load, place, place(), session)
                audit = self.is_audit(self.records.of(job).order)
                run = ContractRun(
                    self.records,
                    runner,
                    contract,
                    self.is_live,
                    partial(self.computed, job),
                    self.free_stake,
                    audit=audit,
                    starts_small=self.starts_small,
                )
                self.runs[job] = run
                await run.run()
                nursery.cancel_scope.cancel()
        finally:
            self.runs.pop(job, None)
            self.computed(job, 0)
        self.records.open(job, contract.requester, contract.worker)  # its result is kept for a week from now
        await run.progress.report_end()

    def _place(self, job: JobId) -> Placement:
        """Where a contract's next session runs. Its record keeps the fingerprint and the number of its slots. Where no
        slot reproduces that fingerprint, the instalment starts over on other hardware."""
        record = self.records.of(job)
        lease = self.leases.held.get(job)
        slots = self.compute.slots
        count = max(record.slot_count, len(lease.slots) if lease else 1)
        placement = self.leases.place(job, slots, record.fingerprint, count)
        slot = next((slot for slot in slots if slot.name in placement.slots), main_slot(slots))
        if record.fingerprint and slot.reproduces(record.fingerprint):
            return placement
        if not record.claims:  # else its own hardware may come back
            self.records.update(job, fingerprint=slot.fingerprint, slot_count=count)
        return Placement(placement.slots, slot.fingerprint)

    async def _shown_to(self, asker: NodeId, job: JobId) -> Find | None:
        run = self.runs.get(job)
        claim = run.contract.claim if run is not None else None
        if run is None or run.claims.evidence is None or claim is None or asker not in claim.jury:
            return None
        return partial(run.claims.evidence.show_to, asker)

    async def _cancel(self, signed: Signed[Cancel]) -> None:
        run = self.runs.get(JobId(signed.message.job))
        if run is None or run.contract.requester != signed.sender:
            raise Refusal("this node is not the worker of this buyer's contract", peer=signed.sender)
        log.info("buyer cancels", job=base58(run.job))
        run.stop("the buyer cancelled")
