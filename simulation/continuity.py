"""The law that no job is bought twice by mistake, or cut short."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from ..protocol.contract.accounts import Contract
from ..protocol.limits.deal import WORKER_SILENT_S
from ..scheduler.chronicle.phases import JobPhase
from .world.desk import MarketJob
from .world.world import World

AWAY_S = WORKER_SILENT_S / 2  # for which a worker must really have been gone, if its buyer also paid another
BEGINS, ENDS = ("down", "pause", "split"), ("up", "resume", "heal")


def continuity_faults(world: World, record: MarketJob, paid: Sequence[Contract]) -> Iterator[str]:
    """`paid` are the contracts of an honest buyer's job whose workers were paid, as they stood last."""
    result = record.result
    if not paid or not record.units or any(contract.fault for contract in paid):
        return
    whole, bought = record.units, sum(contract.units for contract in paid)
    workers = [peer for peer in world.peers if peer.node_id in {contract.worker for contract in paid}]
    honest = len(workers) == len({contract.worker for contract in paid}) and not any(peer.cheat for peer in workers)
    if bought > whole and honest and _away_s(world, {peer.name for peer in workers}, record.at_s) < AWAY_S:
        yield f"job {record.number} paid for {bought} of {whole} units, and none of its workers was away"
    if result is None or result.phase is not JobPhase.SETTLED:
        if honest and not _is_out_of_money(record):
            why = record.error if result is None else result.reason
            yield f"job {record.number} was cut short after {bought} of {whole} units: {why}"
    elif result.receipt is None or (covered := result.receipt.get("total", result.receipt)["units"]["paid"]) != whole:
        yield f"job {record.number} has {whole} units, and its receipt covers {covered if result.receipt else 'none'}"


def _is_out_of_money(record: MarketJob) -> bool:
    """The user's limit ends a job, or no node takes its rest within that."""
    return "paused" in record.stages or (record.result is not None and "budget" in record.result.reason)


def _away_s(world: World, names: set[str], since_s: float) -> float:
    """For how long these nodes were down or paused, or the network was split, from `since_s` on."""
    began, total_s = dict[tuple[int, str], float](), 0.0
    for at_s, kind, who in world.trace.events:
        if kind in BEGINS and (who in names or kind == "split"):
            began.setdefault((BEGINS.index(kind), who), at_s)
        elif kind in ENDS and (key := (ENDS.index(kind), who)) in began:
            total_s += max(0.0, at_s - max(since_s, began.pop(key)))
    return total_s
