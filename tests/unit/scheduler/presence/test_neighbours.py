"""Which peers a node dials: enough from its pool, inside and outside its own gossip shard."""

from __future__ import annotations

from hashlib import sha256

from cyxnode.protocol.limits.presence import PEERS_OF_CELL, PEERS_WANTED
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.presence.cells import Cell, missing

HERE = b"h" * 32


def node(number: int) -> NodeId:
    return NodeId(sha256(number.to_bytes(4, "big")).digest())


ME = node(0)
OTHERS = [node(number) for number in range(1, 400)]
HALF = Cell(HERE, 2, 0)
SAME_SHARD = [one for one in OTHERS if HALF.holds(one)]
OTHER_SHARD = [one for one in OTHERS if not HALF.holds(one)]


def peers_to_dial(pool_nodes: list[NodeId], connected: list[NodeId], cell: Cell = Cell(HERE)) -> list[NodeId]:  # noqa: B008
    return missing(ME, frozenset(pool_nodes), frozenset(connected), cell)


def test_missing_connections_are_dialled_nearest_first() -> None:
    order = sorted(OTHERS, key=lambda one: sha256(ME + one).digest())
    assert peers_to_dial(OTHERS, []) == order[:PEERS_WANTED]
    assert peers_to_dial(OTHERS, order[:3]) == order[3:PEERS_WANTED]
    assert peers_to_dial(OTHERS, order[:PEERS_WANTED]) == []
    assert peers_to_dial(order[:2], [order[0]]) == [order[1]], "no more than there are"


def test_connections_outside_the_pool_do_not_count() -> None:
    assert len(peers_to_dial(OTHERS[:200], OTHERS[200:])) == PEERS_WANTED


def test_different_nodes_dial_different_peers() -> None:
    assert missing(node(500), set(OTHERS), set(), Cell(HERE)) != peers_to_dial(OTHERS, [])


def test_a_node_in_a_sharded_pool_also_dials_other_shards() -> None:
    targets = peers_to_dial(OTHERS, [], HALF)
    assert len(targets) == PEERS_WANTED
    assert sum(map(HALF.holds, targets)) == PEERS_OF_CELL
    assert all(map(HALF.holds, peers_to_dial(OTHERS, OTHER_SHARD, HALF)))
    assert not any(map(HALF.holds, peers_to_dial(OTHERS, SAME_SHARD, HALF)))
