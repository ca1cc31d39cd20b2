"""Makes a schedule's happenings happen."""

from __future__ import annotations

from collections.abc import Sequence
from typing import assert_never

import trio

from ...protocol.limits.shared import SLOT_MS
from ..plan import Happening, JobArrives, JurorVanishes, NetworkSplits, NightFalls, NodeCrashes, NodeLeaves, NodePauses
from .buyers import MarketJob, SimulatedBuyer
from .world import Peer, World, waits_of

AWAY_S = 180.0
NIGHT_JUDGING_TIMES = 4  # a night outlasts every timeout of a contract; more would only cost time


async def play(
    world: World, desks: Sequence[SimulatedBuyer], happenings: Sequence[Happening], jobs: list[MarketJob]
) -> None:
    """All happenings in their time; returns when every job has come to its end."""
    async with trio.open_nursery() as nursery:
        for happening in happenings:
            await trio.sleep_until(happening.at_s)
            match happening.what:
                case JobArrives(number, requester):
                    record = MarketJob(number, desks[requester].peer.name, trio.current_time())
                    jobs.append(record)
                    nursery.start_soon(desks[requester].submit, record)
                case NodeCrashes(node, down_s):
                    world.nursery.start_soon(_crash, world, world.peers[node], down_s)
                case NodePauses(node, pause_s):
                    world.nursery.start_soon(_pause, world, world.peers[node], pause_s)
                case NodeLeaves(node):
                    world.nursery.start_soon(_leave, world, world.peers[node])
                case JurorVanishes(node):
                    world.nursery.start_soon(_vanish, world, world.peers[node])
                case NightFalls(node, is_clean):
                    world.nursery.start_soon(switch_off, world, world.peers[node], is_clean)
                case NetworkSplits(regions, heal_s):
                    world.nursery.start_soon(_split, world, regions, heal_s)
                case what:
                    assert_never(what)


async def _crash(world: World, peer: Peer, down_s: float) -> None:
    if peer.node is None:
        return
    world.kill(peer)
    await trio.sleep(down_s)
    if peer.node is None:
        await world.start(peer)


async def _pause(world: World, peer: Peer, pause_s: float) -> None:
    """The links of the node are stalled both ways."""
    if peer.node is None:
        return
    world.trace.event("pause", peer.name)
    world.network.stall(peer.node_id, pause_s)
    await trio.sleep(pause_s)
    world.trace.event("resume", peer.name)


async def _leave(world: World, peer: Peer) -> None:
    """As when its owner restarts it."""
    if peer.node is not None:
        await peer.node.leave()
        await _crash(world, peer, AWAY_S)


def night_s(world: World) -> float:
    return NIGHT_JUDGING_TIMES * waits_of(world.plan).judging * SLOT_MS / 1_000


async def switch_off(world: World, peer: Peer, is_clean: bool) -> None:
    """For a night, whatever it is doing: by a shutdown, or by a power cut."""
    world.trace.event("night", peer.name)
    if is_clean and peer.node is not None:
        await peer.node.leave()
    await _crash(world, peer, night_s(world))


async def _vanish(world: World, peer: Peer) -> None:
    """Once it has no contract of its own, so that only juries miss it."""
    while peer.node is None or peer.node.worker.runs or peer.node.bidder.holders:  # noqa: ASYNC110
        await trio.sleep(1)
    world.trace.event("absent", peer.name)
    await _crash(world, peer, max(night_s(world), 60 * world.plan.minutes))


async def _split(world: World, regions: Sequence[str], heal_s: float) -> None:
    away = [node for node, region in world.geography.region.items() if region in regions]
    world.trace.event("split", " ".join(regions))
    world.network.partition([away])
    await trio.sleep(heal_s)
    world.network.heal()
    world.trace.event("heal", " ".join(regions))
