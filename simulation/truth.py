"""The invariant that a job's log, from which every view is derived, says what is true from its submission on.

A log names at most one blocker, and who can end it. The simulated world knows which such pairs are true: if a worker's
owner has paused it, the job may be shown as paused until that owner acts, but not as queued until some time has passed.
News takes its time, so a statement is a lie once it has been shown for `stale_s` without having been true.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

import trio

from ..protocol.contract.accounts import Contract
from ..scheduler.buyer.log.blocker import DELAY_CAUSES, Actor, BlockerCause
from ..scheduler.buyer.log.job_log import JobLog, last_number, read_job_log
from .invariants import LOGS_ARE_TRUE, Auditor
from .world.world import Peer, World

LOOK_INTERVAL_S = 10.0
STALE_S = 150.0
"""A promise to users, which does not follow the product's limits. The slowest poll behind a log takes a minute."""
Statement = tuple[BlockerCause, Actor]


@dataclass(slots=True)
class TruthWitness:
    """Looks at the jobs that honest buyers follow, and records each lie once."""

    auditor: Auditor
    interval_s: float = LOOK_INTERVAL_S
    stale_s: float = STALE_S
    buyers: list[Peer] = field(default_factory=list)  # besides the world's own
    _doubted_s: dict[tuple[str, int, str], float] = field(default_factory=dict)
    _recorded: set[tuple[str, int, str]] = field(default_factory=set)

    async def watch(self) -> None:
        world = self.auditor.world
        while True:
            await trio.sleep(self.interval_s)
            buyers = [buyer for buyer in (*world.requesters, *self.buyers) if _is_informed(world, buyer)]
            doubts = [(buyer.name, *doubt) for buyer in buyers for doubt in self._doubts(buyer)]
            self._doubted_s = {doubt: self._doubted_s.get(doubt, 0.0) + self.interval_s for doubt in doubts}
            for doubt, doubted_s in self._doubted_s.items():
                if doubted_s > self.stale_s and doubt not in self._recorded:
                    self._recorded.add(doubt)
                    self.auditor.record_violation(LOGS_ARE_TRUE, "{}'s job {}: {}".format(*doubt))

    def _doubts(self, buyer: Peer) -> Iterator[tuple[int, str]]:
        """Yield the number of each job whose log says something that is not true now, with that statement."""
        assert buyer.service is not None
        for run in buyer.service.runs:
            job_log = run.job.log if run.job.log.number else read_job_log(buyer.journal, last_number(buyer.journal))
            if job_log is None or (job_log.ended and job_log is not run.job.log):
                yield 0, "it is submitted, but no other process can see it"
            elif not job_log.ended and (doubt := self._doubt(buyer, job_log)):
                yield job_log.number, doubt

    def _doubt(self, buyer: Peer, job_log: JobLog) -> str:
        world = self.auditor.world
        contract = None if job_log.job is None else self.auditor.contracts.get(job_log.job)
        worker = next((peer for peer in world.peers if contract is not None and peer.node_id == contract.worker), None)
        if worker is not None and worker.cheat:  # Its buyer can only repeat what it says.
            return ""
        if contract is None or worker is None or "left" in job_log.details:
            true_statements = set(self._sale_statements(buyer))
            obstacle = "the chain is off" if world.is_chain_off else ""
        else:
            true_statements = set(self._contract_statements(buyer, worker, contract))
            obstacle = _worker_obstacle(worker, contract)
        if world.is_chain_off:
            true_statements.add((BlockerCause.CHAIN, "founder"))
        if world.rpc is not None:  # Its endpoint fails now and then.
            true_statements.add((BlockerCause.CHAIN, "time"))
        if (blocker := job_log.blocker) is None:
            return f"it shows no blocker, but {obstacle}" if obstacle else ""
        if (blocker.cause, blocker.ended_by) in true_statements:
            return ""
        actors = sorted(actor for cause, actor in true_statements if cause is blocker.cause)
        if actors:
            return f"its blocker '{blocker.cause}' is said to be ended by {blocker.ended_by}, but needs {actors[0]}"
        return f"its blocker '{blocker.cause}' does not exist"

    def _sale_statements(self, buyer: Peer) -> Iterator[Statement]:
        """Yield what can be true of a job without a worker. One that waits for its buyer has no process."""
        world = self.auditor.world
        if self.auditor.open_contracts or any(peer.cheat or peer.compute.device.is_blocked for peer in world.peers):
            yield BlockerCause.BUSY, "time"
        if _is_anyone_missing(world, buyer, world.peers):
            yield from (
                (cause, "owner") for cause in (BlockerCause.NO_PROVIDER, BlockerCause.BUSY, BlockerCause.AWAITING_JURY)
            )
            yield BlockerCause.ABSENT_JURORS, "time"

    def _contract_statements(self, buyer: Peer, worker: Peer, contract: Contract) -> Iterator[Statement]:
        world = self.auditor.world
        device = worker.compute.device
        holders = [peer for peer in world.peers if contract.closed and peer.node_id in contract.signers]
        if any(not _can_reach(world, buyer, peer) for peer in (worker, *holders)):
            yield BlockerCause.WORKER_SILENT, "owner"
        if worker.is_paused or device.is_blocked:
            yield from ((cause, "owner") for cause in (*DELAY_CAUSES, BlockerCause.WORKER_FUNDS))
        if not worker.is_paused:
            rivals = (other for other in self.auditor.open_contracts if other.job != contract.job)
            if any(rivals) or device.is_blocked or world.plan.machine_faults:  # It works, judges, or tries again.
                yield from ((cause, "time") for cause in DELAY_CAUSES)
        if contract.job not in worker.compute.opened_at_s:
            yield BlockerCause.DOWNLOADING, "time"
        if _is_anyone_missing(world, worker, [peer for peer in world.peers if peer is not worker]):
            yield BlockerCause.NO_JURORS, "owner"
        if contract.claim is not None or contract.unpaid_claim:
            yield BlockerCause.REFUSED, "buyer"


def _is_informed(world: World, buyer: Peer) -> bool:
    """Return whether a buyer is honest, and runs a process that is neither suspended nor removed."""
    is_suspended = world.network.stalled_s(buyer.node_id, buyer.node_id) > 0
    return buyer.service is not None and not (buyer.cheat or is_suspended or world.is_removed(buyer))


def _can_reach(world: World, peer: Peer, provider: Peer) -> bool:
    network = world.network
    is_connected = network.reachable(peer.node_id, provider.node_id) and not world.is_removed(provider)
    return is_connected and provider.node is not None and not network.stalled_s(peer.node_id, provider.node_id)


def _is_anyone_missing(world: World, peer: Peer, providers: Iterable[Peer]) -> bool:
    return any(
        provider.cheat
        or provider.is_paused
        or provider.compute.device.is_blocked
        or not _can_reach(world, peer, provider)
        for provider in providers
    )


def _worker_obstacle(worker: Peer, contract: Contract) -> str:
    """Return what certainly keeps a contract from advancing, if anything does."""
    if contract.closed or contract.paid_units == contract.terms.units:
        return ""
    if worker.node is None:
        return "its worker is switched off"
    return "its worker's owner has paused it" if worker.is_paused and contract.claim is None else ""
