"""The invariant that a job which has started in a group ends with its weights, and with no second command.

This is promise 8 of docs/internals/contracts.md. No fault of a machine excuses a job, since every simulated fault
passes and every simulated device computes in the plain mode. Only people do: by cheating, a removal, an eviction or a
spending limit.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..protocol.contract.accounts import Contract
from ..scheduler.buyer.log.phases import JobPhase
from .continuity import is_out_of_money
from .world.market_job import MarketJob
from .world.world import World

STARTED_JOBS_END = 17  # The number of this check in `invariants.INVARIANTS`.


def finishing_faults(world: World, job: MarketJob, contracts: Sequence[Contract]) -> Iterator[str]:
    """Yield a description if an honest buyer's training job breaks the promise. `contracts` are oldest first."""
    if not world.plan.private or not job.units or not contracts or _is_excused(world, job, contracts):
        return
    paid_units = sum(contract.paid_units for contract in contracts)
    result = job.result
    if paid_units < job.units:
        yield f"it stopped after {paid_units} of {job.units} units: {job.reason}"
    elif result is None or result.phase is not JobPhase.SETTLED or result.result is None:
        yield f"it delivered no weights: {job.reason}"
    elif job.second_command:
        yield f"it needed a second command: {job.second_command}"
    elif job.unattended is not None and not (job.unattended.has_ended and job.unattended.job == contracts[-1].job):
        yield "it continued only when its buyer came back"


def _is_excused(world: World, job: MarketJob, contracts: Sequence[Contract]) -> bool:
    unreliable_keys = {peer.node_id for peer in world.peers if peer.cheat or world.is_removed(peer)}
    if unreliable_keys and any(contract.terms.min_jury or contract.worker in unreliable_keys for contract in contracts):
        return True
    if job.unattended is not None and job.unattended.is_evicted:
        return True
    return bool(job.limits.budget or job.limits.max_cost) and is_out_of_money(job)
