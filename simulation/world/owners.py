"""What the owner of a simulated node does to get the device back."""

from __future__ import annotations

from ...protocol.units import JobId
from .world import Peer, World

REASON = "its owner paused it"


def pause_node(world: World, peer: Peer) -> None:
    """Pause all slots of a running node, as `cyxnode pause` or a game does."""
    if peer.node is not None:
        world.trace.event("game", peer.name)
        peer.is_paused = True
        names = [slot.name for slot in peer.compute.slots]
        peer.node.pause(dict.fromkeys(names, REASON), names)


def resume_node(world: World, peer: Peer) -> None:
    if peer.node is not None:
        world.trace.event("game over", peer.name)
        peer.is_paused = False
        peer.node.pause({}, ())


def evict_job(world: World, peer: Peer, job: JobId) -> bool:
    """Evict a job as `cyxnode evict` does, and return whether the node knew it."""
    if peer.node is None or job not in (*peer.node.worker.runs, *peer.node.queued.jobs):
        return False
    world.trace.event("evicted", peer.name)
    peer.node.worker.evict(job)
    return True
