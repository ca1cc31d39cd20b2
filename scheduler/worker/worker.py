"""Runs all contracts of a worker node, resumes them after a restart, and handles peers' requests about them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import Contract
from ...protocol.envelope.envelope import Signed
from ...protocol.errors import CyxError, DamagedRecord, DiskFull, LocalError, NotReady, Refusal
from ...protocol.job_kinds import traits
from ...protocol.limits.deal import LEAVING_S, RELEASE_POLL_S
from ...protocol.messages.deal import AcceptRequest, Cancel, Stopping, Unpaid, UnpaidRequest
from ...protocol.order import decode_order
from ...protocol.ports.compute import Compute, Order, WorkSession
from ...protocol.units import JobId, JobKind, NodeId, base58
from ..contract.kept_results import KeptResults
from ..contract.records import ContractStore
from ..contract.state_transfer import StateLookup, serve_states
from ..contract.watcher import NO_JOB, ContractWatcher, FollowedContract, log
from ..data.service import ask_order
from ..wire.protocols import ACCEPT, CANCEL, METRICS, SHOW, UNPAID
from ..wire.supervision import plain_nursery, supervised
from .awards.evictions import EVICTED, remember_eviction
from .awards.queued_contracts import QueuedContracts
from .claims.policy import WorkerPolicy
from .claims.unpaid import prune_unpaid_records, read_unpaid_record
from .contract_run import NOTICE, ContractRun
from .extension import RESTART_FIX, KindService, StopRequest
from .network_kinds import WorkerRules
from .queue.queue import JobQueue
from .training.drawn_states import discard_drawn_states
from .training.faults import when_disk_has_room
from .training.metrics_log import serve_metrics
from .training.session import SessionHandle

PAUSED = "the worker's owner paused it"
CANCELLED = "the buyer cancelled"
NO_RECORD = "this node has no record of the contract"


def _ending_by_pause(run: ContractRun, cause: str) -> str:
    """Return why a pause ends a job, with what the buyer of a script can do about that."""
    return f"{cause}; {RESTART_FIX}" if run.traits.counts_seconds else cause


@dataclass(slots=True)
class Worker:
    """The service that runs a node's open contracts (`runs`).

    `computed` tells the slot leaser how many units a job has completed without interruption.
    """

    chain: ContractWatcher
    records: ContractStore
    compute: Compute
    policy: WorkerPolicy
    rules: WorkerRules
    queue: JobQueue
    queued: QueuedContracts
    computed: Callable[[JobId, int], None]
    is_sleeping: bool = False  # The machine is about to sleep, so it could not serve the jurors of a hand-over.
    kind_services: Mapping[JobKind, KindService] = field(default_factory=dict)
    runs: dict[JobId, ContractRun] = field(default_factory=dict)
    _paused: Mapping[str, str] = field(default_factory=dict)
    _resuming: set[JobId] = field(default_factory=set)

    def start(self) -> None:
        wire = self.chain.party.wire
        serve_states(wire, SHOW, self._state_lookup_for)
        wire.serve(CANCEL, Cancel, self._handle_cancel)
        wire.serve(UNPAID, UnpaidRequest, self._handle_unpaid)
        wire.serve(ACCEPT, AcceptRequest, self._handle_accept)
        wire.transport.serve(METRICS, partial(serve_metrics, self.records))

    async def fulfil(self, contract: Contract, order: Order, session: SessionHandle | None = None) -> None:
        """Carry out a newly started contract, reusing the session of its trial."""
        if not self.records.holds_inputs(contract.job):
            parties = contract.requester, contract.worker
            await when_disk_has_room(partial(self.records.open, contract.job, *parties, order=order.encoded))
        self.queue.take_now(contract.job)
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
        clean_up = partial(self._clean_up_finished, open_jobs, but)
        try:
            clean_up()
        except DiskFull:  # Even a deletion is appended to the journal. The open contracts need not wait for it.
            party.nursery.start_soon(supervised, NO_JOB, when_disk_has_room, clean_up)
        except DamagedRecord as error:
            log.warning("could not clean up after finished contracts", cause=error.message)
        for contract in contracts:
            if not any(contract.job in jobs for jobs in (self.runs, self._resuming, but)):
                self._resuming.add(contract.job)
                party.nursery.start_soon(supervised, contract.job, self._resume, contract.job)

    def _clean_up_finished(self, open_jobs: set[JobId], but: Container[JobId]) -> None:
        """Release what is stored for the contracts that are not open, not running and not in `but`."""
        active_jobs = open_jobs | self.runs.keys() | self._resuming
        self.records.set_damaged_aside()
        self.compute.discard_checkpoints(
            lambda name: name[:32] not in active_jobs and self.records.get(JobId(name[:32])) is not None
        )
        self.records.release_inputs(lambda job: job not in active_jobs and job not in but)
        prune_unpaid_records(self.records)
        discard_drawn_states(self.chain.party.journal, self.records.data.store, but=active_jobs)

    def pause(self, paused: Mapping[str, str], frozen: Collection[str] = ()) -> None:
        """Pause the jobs on the slots in `paused`, which maps their names to the reasons, and continue all others.

        Without a member list, a job is handed over instead if its buyer is there to sell the rest. The processes on
        the slots in `frozen` are suspended, which must not count as slow work.
        """
        for run in self.runs.values():
            turn = run.turn
            turn.is_frozen = any(name in frozen for name in turn.slots)
            turn.was_interrupted |= turn.is_frozen
            is_newly_paused = not turn.pause_reason and any(name in paused for name in turn.slots)
            can_move = turn.can_hand_over and run.progress.is_buyer_following and not self.is_sleeping
            must_end = run.backlog.stop_reason or not run.backlog.order.survives_pause
            if is_newly_paused and turn.holds_device and (can_move or must_end):
                run.hand_over(_ending_by_pause(run, PAUSED))
        self._set_paused(paused)

    def _set_paused(self, paused: Mapping[str, str]) -> None:
        if paused != self._paused:
            self._paused = paused
            for run in self.runs.values():
                run.update()

    def hand_over(self, reason: str) -> None:
        """Stop all jobs that are not paused, claim their finished work, and close their contracts."""
        for run in self.runs.values():
            if not run.turn.is_paused:
                run.hand_over(reason)

    def evict(self, job: JobId) -> None:
        """End a running or queued job for the node's owner, and decline its order from now on."""
        if (record := self.records.get(job)) is not None:
            remember_eviction(self.chain.party, record.requester, record.order)
        self.end_for_owner(job, EVICTED)

    def end_for_owner(self, job: JobId, reason: str) -> None:
        """End a running or queued job. Its finished work is claimed."""
        if self.queued.close(job, "evicted", reason) or (record := self.records.get(job)) is None:
            return
        self.queue.record_ending(job, NodeId(record.requester), "evicted", reason)
        if (run := self.runs.get(job)) is not None:
            run.hand_over(reason)

    def stop_request(self, job: JobId) -> StopRequest:
        """Return why a contract's session has been told to stop."""
        if (run := self.runs.get(job)) is None:
            return StopRequest("the contract is closed", is_pause=False)
        if run.backlog.stop_reason:
            return StopRequest(run.backlog.stop_reason, is_pause=False)
        return StopRequest(f"the node was paused: {run.turn.pause_reason or PAUSED}", is_pause=True)

    def _begin_work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        kind = decode_order(order.encoded).kind
        if kind in self.kind_services:
            return self.kind_services[kind].work(order)
        if traits(kind).runs_buyers_code:
            raise LocalError("this node no longer runs scripts", field="job", fix="submit it again")
        return self.compute.work(order)

    @property
    def has_work(self) -> bool:
        """Whether a contract is computing, waits for a slot that is not paused, or is having a claim verified."""
        return any(
            run.needs_node or (not run.turn.is_paused and (run.turn.holds_device or run.turn.is_waiting))
            for run in self.runs.values()
        )

    def slots_in_use(self) -> set[str]:
        """Return the slots on which a contract has a session."""
        return {name for run in self.runs.values() if run.runner.has_session for name in run.turn.slots}

    async def wait_until_released(self) -> None:
        """Return when no contract has a session on any slot."""
        while self.slots_in_use():  # noqa: ASYNC110
            await trio.sleep(RELEASE_POLL_S)

    async def wait_until_idle(self) -> None:
        """Return when all contracts are closed, or can wait for the node's next start."""
        while any(run.needs_node for run in self.runs.values()):  # noqa: ASYNC110
            await trio.sleep(RELEASE_POLL_S)

    async def suspend(self, reason: str, *, may_claim: bool) -> None:
        """Pause all jobs before a shutdown, and wait up to LEAVING_S for their checkpoints and open claims.

        The contracts stay open and continue after a restart. With `may_claim`, hand-overs are completed.
        """
        for run in self.runs.values():
            run.turn.is_handing_over &= may_claim
            if run.traits.counts_seconds and run.is_computing and not run.backlog.order.survives_pause:
                run.hand_over(_ending_by_pause(run, "its node was shut down"))
        self._set_paused({slot.name: reason for slot in self.compute.slots})
        with trio.move_on_after(LEAVING_S):
            await self.wait_until_idle()

    def ending_slots(self) -> set[str]:
        """Return the slots whose job was stopped but still needs its session for the claim."""
        runners = [run.runner for run in self.runs.values() if run.runner.handle is not None]
        return {name for runner in runners if runner.stopped for name in runner.placement.slots}

    async def _resume(self, job: JobId) -> None:
        try:
            if (contract := await self.chain.read(job)) is None or contract.closed:  # the listing may be old
                return
            if self.records.get(job) is None and contract.terms.instalment and not contract.claims:
                await self._recover_order(contract)
            if self.records.get(job) is None or not contract.terms.instalment:
                self.chain.reached(job, "gave up", NO_RECORD)
                self.queue.record_ending(job, contract.requester, "node", NO_RECORD)
                await FollowedContract(self.chain, contract).close()
            else:
                self.records.hold_inputs(job)
                await self._run(contract, None)
        finally:
            self._resuming.discard(job)

    async def _recover_order(self, contract: Contract) -> None:
        """Fetch the order again, after a crash between starting the contract and storing its record."""
        job = contract.job
        try:
            order = await ask_order(self.chain.party.wire, job, contract.terms.spec_hash, (contract.requester,))
            self.records.open(job, contract.requester, contract.worker, order=order)
        except CyxError as error:
            log.warning("could not fetch an interrupted job's order from its buyer", job=base58(job), cause=str(error))

    async def _run(self, contract: Contract, session: SessionHandle | None) -> None:
        job = contract.job
        try:
            async with plain_nursery() as nursery:
                on_computed = partial(self.computed, job)
                run = self.runs[job] = ContractRun(
                    contract,
                    session,
                    nursery,
                    self.compute,
                    self._begin_work,
                    self.queue,
                    self.policy,
                    self.rules,
                    self._why_paused,
                    on_computed,
                )
                self.records.data.weights.watch_jury(job, partial(self._waits_for_jurors, job))
                nursery.start_soon(supervised, job, self.rules.prefetch, self.records, contract)
                self._apply_earlier_events(run)
                await run.run()
                nursery.cancel_scope.cancel()
        finally:
            self.runs.pop(job, None)
            self.queue.leases.release(job)
        await when_disk_has_room(partial(self._keep_only_result, run))
        await run.progress.report_end()

    def _apply_earlier_events(self, run: ContractRun) -> None:
        """Tell a resumed contract what happened before. A stopped session returns the steps of its checkpoint."""
        ending = self.queue.store.ending(run.job)
        run.claims.resume()
        if ending is not None and ending.ending == "evicted":
            run.hand_over(ending.reason)
        elif ending is not None or run.contract.notice_slot:
            run.stop(ending.reason if ending else NOTICE, immediately=bool(run.computed_units))

    def _keep_only_result(self, run: ContractRun) -> None:
        """Keep a closed contract's result for its buyer, and let its inputs expire."""
        run.backlog.drop_superseded()
        self.records.open(run.job, run.contract.requester, run.contract.worker)
        run.claims.drop_unpaid_outputs()
        KeptResults(self.records).keep_paid(run.contract)
        self.records.release_inputs(lambda job: job == run.job)

    def shortage(self) -> str:
        """Return why a job waits for disk space or memory, or an empty string."""
        for ticket in self.queue.tickets.values():
            if ticket.job in self.runs and self.queue.is_short_of_memory(ticket):
                return f"a job waits, because {self.queue.obstacle(ticket)}"
        faults = [run.faults for run in self.runs.values() if not run.turn.is_waiting]
        faults += [entry.faults for entry in self.queued.jobs.values()]
        return next((f"a job is {fault.shortage}" for fault in faults if fault.shortage), "")

    def _why_paused(self, slot: str) -> str:
        return self._paused.get(slot, "")

    def _waits_for_jurors(self, job: JobId) -> bool:
        if (run := self.runs.get(job)) is None or job in self.queue.leases.by_job:
            return False
        return run.contract.claim is not None or run.unpaid.state == "no jurors"

    async def _state_lookup_for(self, requester: NodeId, job: JobId) -> StateLookup | None:
        run = self.runs.get(job)
        claim = run.contract.claim if run is not None else None
        if run is None or run.claims.evidence is None or claim is None or requester not in claim.jury:
            return None
        return partial(run.claims.evidence.show_to, requester)

    async def _handle_cancel(self, signed: Signed[Cancel]) -> Stopping:
        """Stop a job. The cancellation is stored, since no notice on the chain may follow it."""
        job = JobId(signed.message.job)
        entry = self.queued.jobs.get(job)
        record = self.records.get(job) if self.records.holds_inputs(job) else None
        buyer = entry.award.requester if entry else record and NodeId(record.requester)
        if not (buyer and self.records.is_same_party(signed.sender, buyer)):
            raise Refusal("this node is not the worker of this buyer's contract", peer=signed.sender)
        self.queue.record_ending(job, buyer, "cancelled", CANCELLED)
        self.queued.close(job, "cancelled", CANCELLED)
        if (run := self.runs.get(job)) is None:
            return Stopping(job)
        if not run.backlog.stop_reason:
            log.info("buyer cancels", job=base58(job))
            run.stop(CANCELLED)
        run.followed.hint()
        return Stopping(job, run.computed_units, run.last_units)

    async def _handle_unpaid(self, signed: Signed[UnpaidRequest]) -> Unpaid:
        """List a contract's unpaid instalments. A refusal that ended the contract can still be read afterwards."""
        job = JobId(signed.message.job)
        if job in self.queued.jobs and self.queued.jobs[job].award.requester == signed.sender:
            return Unpaid(job, "working")
        if (run := await self._run_of_buyer(job, signed.sender)) is not None:
            return run.unpaid.report()
        if (refusal := read_unpaid_record(self.chain.party.journal, job).refusal) is None:
            raise Refusal("the contract is closed", peer=signed.sender)
        return refusal.report(job)

    async def _handle_accept(self, signed: Signed[AcceptRequest]) -> Unpaid:
        run = await self._run_of_buyer(JobId(signed.message.job), signed.sender)
        if run is None or run.is_closing:
            raise Refusal("the contract is closed", peer=signed.sender)
        if run.claims.is_audit:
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
