"""Selects the records for a peer exchange response, within the response's size limit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from heapq import nsmallest
from itertools import islice

from ...protocol.limits.presence import OBSERVER_FORGETS_MS, PEERS_WANTED, RECORDS_MAX
from ...protocol.limits.shared import FRAME_MAX_BYTES, PEER_EXCHANGE_MAX
from ...protocol.messages.presence import Heartbeat, PeersRequest
from ...protocol.units import NodeId
from .cells import place_of
from .machine import Member

ANSWER_NODES_MAX = 62
"""A PeersAnswer holds two records for each of this many nodes, plus our own two and one about the requester."""
ANSWER_MAX_BYTES = FRAME_MAX_BYTES * 3 // 4


def select_members(
    peer: NodeId,
    request: PeersRequest,
    members: Mapping[NodeId, Member],
    rotated: Callable[[list[NodeId]], list[NodeId]],
) -> list[Member]:
    """Select the members to include in the response to `peer`.

    Explicitly requested nodes come first, then the requested pool starting with the requester's shard, then some other
    nodes. `rotated` randomizes where a list starts. A provider that names no pool already has enough peers and is only
    showing that it is alive, so it gets a short list.
    """
    pool = request.execution_class
    preferred = [NodeId(raw) for raw in request.wanted]
    if pool:
        pool_nodes = [
            node
            for node, member in members.items()
            if member.capability is not None and member.capability.execution_class == pool
        ]
        # Shards are ranges of positions, so the nearest nodes share the requester's shard at any shard count.
        position = place_of(peer)
        nearest = (
            nsmallest(PEERS_WANTED, pool_nodes, key=lambda node: place_of(node) ^ position)
            if request.capability
            else []
        )
        preferred += [*nearest, *rotated(pool_nodes)]
        limit = max(len(request.wanted) + len(pool_nodes), 2 * PEERS_WANTED)
    else:
        limit = PEERS_WANTED if request.capability else PEER_EXCHANGE_MAX
    others = rotated(list(members))[: 2 * limit]
    candidates = (
        member
        for node in dict.fromkeys([*preferred, *others])
        if node != peer and (member := members.get(node)) is not None
    )
    return list(islice((member for member in candidates if member.capability_raw), min(limit, ANSWER_NODES_MAX)))


def duplicate_heartbeat_of(requester: Member | None, heartbeat: Heartbeat | None, now_ms: int) -> bytes:
    """Return a recent heartbeat that another process sent under the requester's key, or empty bytes.

    `heartbeat` is the requester's own latest heartbeat, if it has sent one.
    """
    if requester is None or requester.heartbeat is None:
        return b""
    if heartbeat is None or heartbeat.since_ms != requester.heartbeat.since_ms:
        return requester.heartbeat_raw
    at_ms, raw = requester.other
    return raw if now_ms - at_ms < OBSERVER_FORGETS_MS else b""


def packed(
    own_records: Iterable[bytes], members: Iterable[Member], now_ms: int
) -> tuple[tuple[bytes, ...], tuple[int, ...]]:
    """Return our own records and as many members' records as fit, with the time since each author was last seen."""
    records = [raw for raw in own_records if raw]
    silent_ms = [0] * len(records)
    size = sum(map(len, records))
    for member in members:
        pair = [raw for raw in (member.capability_raw, member.heartbeat_raw) if raw]
        size += sum(map(len, pair))
        if size > ANSWER_MAX_BYTES or len(records) + len(pair) > RECORDS_MAX:
            break
        records += pair
        silent_ms += [max(0, now_ms - member.seen_at_ms)] * len(pair)
    return tuple(records), tuple(silent_ms)
