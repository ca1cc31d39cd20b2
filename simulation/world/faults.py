"""Executes a schedule: submits its jobs and injects its faults."""

from __future__ import annotations

from collections.abc import Sequence
from typing import assert_never

import trio

from ...protocol.limits.shared import SLOT_MS
from ..plan import (
    FounderSleeps,
    HomeIsRemoved,
    JobArrives,
    JurorVanishes,
    MachineFails,
    NetworkSplits,
    NightFalls,
    NodeCrashes,
    NodeLeaves,
    NodePauses,
    ScheduledEvent,
    StrangerArrives,
)
from .buyers import SimulatedBuyer
from .devices import inject_fault
from .market_job import MarketJob
from .members import REMOVAL_DEADLINE_S
from .world import STRANGER, Peer, World, waits_of

RESTART_DELAY_S = 180.0
OUTSIDER_STAYS_S = 30.0  # How long an outsider keeps trying once it must be refused.
NIGHT_JUDGING_TIMES = 4
"""The length of a night in verification periods. It outlasts every contract timeout; more would only slow the run."""


async def run_schedule(
    world: World, buyers: Sequence[SimulatedBuyer], events: Sequence[ScheduledEvent], jobs: list[MarketJob]
) -> None:
    """Trigger each event at its scheduled time, and return when all jobs have ended."""
    async with trio.open_nursery() as nursery:
        for event in events:
            await trio.sleep_until(event.at_s)
            match event.what:
                case JobArrives(number, requester):
                    record = MarketJob(number, buyers[requester].peer.name, trio.current_time())
                    jobs.append(record)
                    nursery.start_soon(buyers[requester].submit, record)
                case NodeCrashes(node, down_s):
                    world.nursery.start_soon(world.crash, world.peers[node], down_s)
                case NodePauses(node, pause_s):
                    world.nursery.start_soon(_pause, world, world.peers[node], pause_s)
                case NodeLeaves(node):
                    world.nursery.start_soon(_leave, world, world.peers[node])
                case JurorVanishes(node):
                    world.nursery.start_soon(_vanish, world, world.peers[node])
                case NightFalls(node, is_clean):
                    world.nursery.start_soon(switch_off, world, world.peers[node], is_clean)
                case NetworkSplits(regions, heal_s):
                    world.nursery.start_soon(_partition, world, regions, heal_s)
                case HomeIsRemoved(node):
                    nursery.start_soon(remove_home, world, world.peers[node].home)
                case StrangerArrives():
                    nursery.start_soon(_run_stranger, world)
                case MachineFails(node, kind, lasts_s):
                    world.nursery.start_soon(inject_fault, world, world.peers[node], kind, lasts_s)
                case FounderSleeps():
                    world.nursery.start_soon(_switch_founder_off, world)
                case unknown:
                    assert_never(unknown)


async def _pause(world: World, peer: Peer, pause_s: float) -> None:
    """Stall a node's links in both directions for `pause_s`."""
    if peer.node is None:
        return
    world.trace.event("pause", peer.name)
    world.network.stall(peer.node_id, pause_s)
    await trio.sleep(pause_s)
    world.trace.event("resume", peer.name)


async def _leave(world: World, peer: Peer) -> None:
    """Shut a node down cleanly, and restart it after RESTART_DELAY_S."""
    if peer.node is not None:
        await peer.node.leave()
        await world.crash(peer, RESTART_DELAY_S)


def night_s(world: World) -> float:
    return NIGHT_JUDGING_TIMES * waits_of(world.plan).judging * SLOT_MS / 1_000


async def switch_off(world: World, peer: Peer, is_clean: bool) -> None:
    """Switch a node off for a night, even if it is busy, by a clean shutdown or by a power cut."""
    world.trace.event("night", peer.name)
    if is_clean and peer.node is not None:
        await peer.node.leave()
    await world.crash(peer, night_s(world))


async def _switch_founder_off(world: World) -> None:
    assert world.founder is not None
    world.founder.note_partition([world.bootstrap_peer.node_id], night_s(world))
    world.stop_founder()
    await trio.sleep(night_s(world))
    await world.start_founder()


async def _vanish(world: World, peer: Peer) -> None:
    """Switch a node off once it has no contract of its own, so that its absence affects only juries."""
    while peer.node is None or peer.node.worker.runs or peer.node.leaser.active_leases:  # noqa: ASYNC110
        await trio.sleep(1)
    world.trace.event("absent", peer.name)
    await world.crash(peer, max(night_s(world), 60 * world.plan.minutes))


async def remove_home(world: World, home: str) -> None:
    """Remove a home from a private network, and switch its nodes off some time after the deadline."""
    assert world.founder is not None
    await world.wait_for_chain()
    world.trace.event("removed", home)
    world.founder.remove(home)
    await trio.sleep(REMOVAL_DEADLINE_S + OUTSIDER_STAYS_S)
    for peer in world.peers:
        if peer.home == home:
            world.kill(peer)


async def _run_stranger(world: World) -> None:
    world.trace.event("stranger", "dials every member")
    addresses = [str(world.network.address_of(peer.node_id)) for peer in (*world.peers, *world.requesters)]
    with trio.move_on_after(OUTSIDER_STAYS_S):
        peers = (*world.bootstrap, *addresses)
        await world.serve_bootstrap(world.new_peer(STRANGER), peers, task_status=trio.TASK_STATUS_IGNORED)


async def _partition(world: World, regions: Sequence[str], heal_s: float) -> None:
    isolated_nodes = [node for node, region in world.geography.region.items() if region in regions]
    world.trace.event("split", " ".join(regions))
    if world.founder is not None:
        world.founder.note_partition(isolated_nodes, heal_s)
    world.network.partition([isolated_nodes])
    await trio.sleep(heal_s)
    world.network.heal()
    world.trace.event("heal", " ".join(regions))
