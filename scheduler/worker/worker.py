"""Runs all contracts of a worker node, resumes them after a restart, and handles peers' requests about them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.contract.instructions import Close
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import NotReady, Refusal
from ...protocol.limits.deal import CLAIM_RETRY_S, LEAVING_S
from ...protocol.messages.deal import AcceptRequest, Cancel, Unpaid, UnpaidRequest
from ...protocol.order import encode_order
from ...protocol.ports.compute import Compute, Order
from ...protocol.slots import Placement, main_slot
from ...protocol.units import JobId, NodeId, base58
from ..contract.records import ContractStore
from ..contract.stake import FreeStake, fixed_stake
from ..contract.state_transfer import StateLookup, serve_states
from ..contract.watcher import ContractWatcher, FollowedContract, log
from ..data.service import ask_order, gather_order
from ..wire.protocols import ACCEPT, CANCEL, METRICS, SHOW, UNPAID
from ..wire.supervision import plain_nursery, supervised
from .contract_run import ContractRun
from .drawn_states import discard_drawn_states
from .jurors import IsLive
from .leases import Lease, Leases
from .metrics_log import serve_metrics
from .policy import WorkerPolicy
from .queue import JobQueue
from .runner import Instalment, InstalmentRunner
from .session import SessionHandle
from .unpaid import prune_unpaid_records, read_unpaid_record


@dataclass(slots=True)
class Worker:
    """The service that runs a node's open contracts (`runs`).

    `leases` is shared with the bidder, and `computed` notifies the bidder when a job no longer needs its slots.
    `is_audit` returns whether an encoded order is one of the operator's decoys.
    """

    chain: ContractWatcher
    records: ContractStore
    compute: Compute
    policy: WorkerPolicy
    computed: Callable[[JobId, int], None] = lambda job, units: None
    leases: Leases = field(default_factory=Leases)
    is_live: IsLive = lambda node, disk_mb: True
    free_stake: FreeStake = fixed_stake
    starts_small: bool = False  # see `ContractRun`
    is_audit: Callable[[bytes], bool] = lambda order: False
    runs: dict[JobId, ContractRun] = field(default_factory=dict)
    queue: JobQueue = field(init=False)
    _resuming: set[JobId] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.queue = JobQueue(self.records, self.leases, lambda: self.compute.slots)

    def start(self) -> None:
        wire = self.chain.party.wire
        serve_states(wire, SHOW, self._state_lookup_for)
        wire.serve(CANCEL, Cancel, self._handle_cancel)
        wire.serve(UNPAID, UnpaidRequest, self._handle_unpaid)
        wire.serve(ACCEPT, AcceptRequest, self._handle_accept)
        wire.transport.serve(METRICS, partial(serve_metrics, self.records))

    async def fulfil(self, contract: Contract, order: Order, session: SessionHandle | None = None) -> None:
        """Carry out a newly started contract, reusing the session of its trial."""
        self.records.open(contract.job, contract.requester, contract.worker, order=order.encoded)
        await self._run(contract, session)

    async def resume(self, but: Container[JobId] = ()) -> None:
        """Resume our key's open contracts on the chain, except those in `but`, which other services handle."""
        party = self.chain.party
        all_contracts = await self.chain.ask(party.ledger.contracts, party.me)
        contracts = [
            contract_state
            for contract_state in all_contracts
            if contract_state.worker == party.me and not contract_state.closed
        ]
        open_jobs = {contract.job for contract in contracts} | self.runs.keys()
        self.compute.discard_checkpoints(
            lambda name: name[:32] not in open_jobs and self.records.get(JobId(name[:32])) is not None
        )
        discard_drawn_states(party.journal, self.records.data.store, but=open_jobs)
        self.records.release_inputs(lambda job: job not in open_jobs)
        prune_unpaid_records(self.records)
        for contract in contracts:
            if not any(contract.job in jobs for jobs in (self.runs, self._resuming, but)):
                self._resuming.add(contract.job)
                party.nursery.start_soon(supervised, contract.job, self._resume, contract.job)

    def hand_over(self, reason: str, slots: Collection[str] | None = None) -> None:
        """Stop the jobs on these slots (by default all), claim their finished work, and close their contracts."""
        for run in self.runs.values():
            if slots is None or any(name in slots for name in run.runner.placement.slots):
                run.stop(reason, immediately=True)

    async def wait_until_idle(self) -> None:
        """Return when all contracts are closed."""
        while open_runs := [run for run in self.runs.values() if not run.contract.closed]:
            await open_runs[0].followed.until(lambda contract: False)

    async def suspend(self) -> None:
        """Stop making claims before a shutdown, and wait up to LEAVING_S for open claims to be verified.

        The contracts stay open and resume from their checkpoints after a restart, as they would after a power cut.
        """
        runs = tuple(self.runs.values())
        for run in runs:
            run.claims.suspended = True
        with trio.move_on_after(LEAVING_S):
            for run in runs:
                await run.followed.until(lambda contract: contract.claim is None)

    def ending_slots(self) -> set[str]:
        """Return the slots whose job was stopped but still needs its session for the claim."""
        runners = [run.runner for run in self.runs.values() if run.runner.handle is not None]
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
                self.leases.by_job.setdefault(job, Lease(()))
                await self._run(contract, None)
        finally:
            self._resuming.discard(job)

    async def _recover_order(self, contract: Contract) -> None:
        """Fetch the order again, after a crash between starting the contract and storing its record."""
        order = await ask_order(self.chain.party.wire, contract.job, contract.terms.spec_hash, (contract.requester,))
        self.records.open(contract.job, contract.requester, contract.worker, order=order)

    async def _run(self, contract: Contract, session: SessionHandle | None) -> None:
        job = contract.job

        async def load(instalment: Instalment) -> Order:
            sources = contract.requester, *run.contract.signers
            return await gather_order(
                self.records.data_of(job, contract.requester), job, encode_order(instalment.order), sources
            )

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
                    self.policy,
                    partial(self._lease_again, job),
                    audit=audit,
                    starts_small=self.starts_small,
                )
                self.runs[job] = run
                await run.run()
                nursery.cancel_scope.cancel()
        finally:
            self.runs.pop(job, None)
            self.computed(job, 0)
        self.records.open(job, contract.requester, contract.worker)  # Keep the result for a week from now.
        self.records.drop_unpaid_outputs(run.contract)
        self.records.release_inputs(lambda other_job: other_job == job)
        await run.progress.report_end()

    async def _lease_again(self, job: JobId) -> None:
        """Wait until a contract's slots are free and lease them, unless the contract is stopped first."""
        runner = self.runs[job].runner
        while not runner.stopped:
            names = self._place(job).slots
            if self.leases.is_free(tuple(slot for slot in self.compute.slots if slot.name in names)):
                self.leases.by_job[job] = Lease(names)
                return
            await trio.sleep(CLAIM_RETRY_S)

    def _place(self, job: JobId) -> Placement:
        """Choose the slots for a contract's next session, using the fingerprint and slot count in its record.

        If no slot reproduces the fingerprint, the instalment starts over on different hardware.
        """
        record = self.records.of(job)
        lease = self.leases.by_job.get(job)
        slots = self.compute.slots
        count = max(record.slot_count, len(lease.slots) if lease else 1)
        placement = self.leases.place(job, slots, record.fingerprint, count)
        slot = next((slot for slot in slots if slot.name in placement.slots), main_slot(slots))
        if record.fingerprint and slot.reproduces(record.fingerprint):
            return placement
        if not record.claims:  # Once there are claims, keep the fingerprint, since the original hardware may return.
            self.records.update(job, fingerprint=slot.fingerprint, slot_count=count)
        return Placement(placement.slots, slot.fingerprint)

    async def _state_lookup_for(self, requester: NodeId, job: JobId) -> StateLookup | None:
        run = self.runs.get(job)
        claim = run.contract.claim if run is not None else None
        if run is None or run.claims.evidence is None or claim is None or requester not in claim.jury:
            return None
        return partial(run.claims.evidence.show_to, requester)

    async def _handle_cancel(self, signed: Signed[Cancel]) -> None:
        run = self.runs.get(JobId(signed.message.job))
        if run is None or run.contract.requester != signed.sender:
            raise Refusal("this node is not the worker of this buyer's contract", peer=signed.sender)
        log.info("buyer cancels", job=base58(run.job))
        run.stop("the buyer cancelled")
        run.followed.hint()  # The buyer's notice is on its way.

    async def _handle_unpaid(self, signed: Signed[UnpaidRequest]) -> Unpaid:
        """List a contract's unpaid instalments. A refusal that ended the contract can still be read afterwards."""
        job = JobId(signed.message.job)
        if (run := await self._run_of_buyer(job, signed.sender)) is not None:
            return run.unpaid.report()
        if (refusal := read_unpaid_record(self.chain.party.journal, job).refusal) is None:
            raise Refusal("the contract is closed", peer=signed.sender)
        return refusal.report(job)

    async def _handle_accept(self, signed: Signed[AcceptRequest]) -> Unpaid:
        run = await self._run_of_buyer(JobId(signed.message.job), signed.sender)
        if run is None or run.is_closing:
            raise Refusal("the contract is closed", peer=signed.sender)
        if self.is_audit(self.records.of(run.job).order):
            raise Refusal("a decoy is never paid", peer=signed.sender)
        run.unpaid.accept(signed.message.acceptances)
        return run.unpaid.report()

    async def _run_of_buyer(self, job: JobId, buyer: NodeId) -> ContractRun | None:
        """Return the run of a buyer's contract, or None if it is closed. Raise Refusal for any other contract."""
        record = self.records.get(job)
        if record is None or (record.requester, record.worker) != (buyer, self.chain.party.me):
            raise Refusal("this node is not the worker of this buyer's contract", peer=buyer)
        if job in self.runs:
            return None if self.runs[job].contract.closed else self.runs[job]
        if (contract := await self.chain.recent(job)) is not None and not contract.closed:
            raise NotReady("the worker has not resumed the contract yet", peer=buyer)
        return None
