"""Pure rules for gossip shards ("cells"), which decide whose heartbeats a node receives and which peers it dials.

A pool has one shard until more than CELL_NODES_MAX of its nodes are registered. All nodes derive the number of shards
from the registration count on the chain, and a node's shard from its id.

A node aims for PEERS_WANTED connections within its pool, or within any pool if it sells nothing. If the pool has
several shards, some connections must lead to other shards, so that market gossip reaches the whole pool.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass
from functools import lru_cache
from hashlib import sha256

from ...protocol.envelope.gossip import presence_topic
from ...protocol.limits.presence import CELL_NODES_MAX, PEERS_OF_CELL, PEERS_WANTED
from ...protocol.limits.shared import PEERS_KNOWN_MAX
from ...protocol.units import NodeId


@dataclass(frozen=True, slots=True)
class Cell:
    """One gossip shard of a pool.

    `shards` is a power of two. A node that sells nothing has an empty `execution_class`, which matches any pool.
    """

    execution_class: bytes
    shards: int = 1
    shard: int = 0

    @property
    def topic(self) -> str:
        return presence_topic(self.execution_class, self.shards, self.shard)

    def holds(self, node: NodeId) -> bool:
        return self.shards == 1 or shard_of(node, self.shards) == self.shard


def shards_for(registered: int) -> int:
    """Return the smallest power of two that gives an average of at most CELL_NODES_MAX nodes per shard."""
    shards = 1
    # Without sharding, each node would receive every heartbeat of its pool (docs/adr/0008).
    while registered > shards * CELL_NODES_MAX:
        shards *= 2
    return shards


@lru_cache(maxsize=2 * PEERS_KNOWN_MAX)
def place_of(node: NodeId) -> int:
    """Return the position that determines a node's shard: the first 64 bits of the SHA-256 of its id."""
    return int.from_bytes(sha256(node).digest()[:8], "big")


def shard_of(node: NodeId, shards: int) -> int:
    return place_of(node) * shards >> 64


def cell_of(node: NodeId, execution_class: bytes, registered: int) -> Cell:
    """Return a node's shard in a pool that has `registered` nodes."""
    shards = shards_for(registered)
    return Cell(execution_class, shards, shard_of(node, shards))


def coarser(cell: Cell, registered_before: int = 0) -> list[Cell]:
    """Return the parent shards of `cell` since the pool had `registered_before` nodes, largest first.

    Older parents are no longer in use. If every new node joined them, each would carry traffic from the whole pool.
    """
    halvings = range(cell.shards.bit_length() - 1, 0, -1)
    cells = [Cell(cell.execution_class, cell.shards >> shift, cell.shard >> shift) for shift in halvings]
    return [parent for parent in cells if parent.shards >= shards_for(registered_before)]


def missing(me: NodeId, pool_peers: Set[NodeId], connected: Set[NodeId], cell: Cell) -> list[NodeId]:
    """Return the nodes to dial in order to have enough connections inside and outside our shard."""
    targets = list[NodeId]()
    shard_quota = PEERS_OF_CELL if cell.shards > 1 else PEERS_WANTED
    for is_in_shard, quota in ((True, shard_quota), (False, PEERS_WANTED - PEERS_OF_CELL)):
        shortfall = quota - sum(cell.holds(node) == is_in_shard for node in connected if node in pool_peers)
        if shortfall > 0:  # Each node uses a different order, so that they do not all dial the same peers.
            nodes = (node for node in pool_peers - connected if cell.holds(node) == is_in_shard)
            targets += sorted(nodes, key=lambda node: sha256(me + node).digest())[:shortfall]
    return targets
