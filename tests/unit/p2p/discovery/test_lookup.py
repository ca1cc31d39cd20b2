"""The DHT lookup state machine finds the closest nodes in a bounded number of queries, whatever peers respond."""

from __future__ import annotations

from hashlib import sha256
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.p2p.discovery.lookup import Lookup, distance
from cyxnode.p2p.limits.discovery import DHT_PARALLEL, DHT_QUERIES_MAX
from cyxnode.protocol.units import NodeId

KEY = b"key of a class"
ME = NodeId(bytes(32))
TARGET = sha256(KEY).digest()


def nodes_by_distance(count: int, seed: int = 1) -> list[NodeId]:
    """Nodes, the closest to KEY first."""
    rng = Random(seed)
    return sorted((NodeId(rng.randbytes(32)) for _ in range(count)), key=lambda node: distance(node, TARGET))


def run_lookup(lookup: Lookup, answers: dict[NodeId, list[NodeId] | None]) -> None:
    """Run the lookup to its end. A node fails if its entry in `answers` is None or missing."""
    queried_nodes: set[NodeId] = set()
    while not lookup.over:
        batch = [node for _ in range(DHT_PARALLEL + 1) if (node := lookup.next()) is not None]
        assert 0 < len(batch) <= DHT_PARALLEL and not queried_nodes & set(batch)
        queried_nodes |= set(batch)
        for node in batch:
            closer_nodes = answers.get(node)
            if closer_nodes is None:
                lookup.failed(node)
            else:
                lookup.answered(node, closer_nodes)


def test_a_chain_of_referrals_is_followed_to_its_end() -> None:
    chain = nodes_by_distance(20)[::-1]
    lookup = Lookup(KEY, ME, width=4)
    lookup.begin(chain[:1])
    run_lookup(lookup, {node: chain[number : number + 2] for number, node in enumerate(chain)})
    assert lookup.closest() == chain[:-5:-1] and lookup.hops[chain[-1]] == 19 and lookup.asked == 20


def test_unresponsive_nodes_are_skipped() -> None:
    nodes = nodes_by_distance(12)
    lookup = Lookup(KEY, ME, width=4)
    lookup.begin(nodes)
    run_lookup(lookup, {node: [] for number, node in enumerate(nodes) if number % 2})
    assert lookup.closest() == nodes[1:8:2]


def test_a_lookup_ends_when_the_closest_nodes_have_answered() -> None:
    nodes = nodes_by_distance(100)
    lookup = Lookup(KEY, ME, width=4)
    lookup.begin(nodes)
    run_lookup(lookup, dict.fromkeys(nodes, nodes))
    assert lookup.closest() == nodes[:4] and lookup.asked == 4


def test_endless_referrals_stop_at_the_query_limit() -> None:
    """Every node returns nodes that are closer still."""
    nodes = nodes_by_distance(4_000)[::-1]
    lookup = Lookup(KEY, ME, width=4)
    lookup.begin(nodes[:1])
    run_lookup(lookup, {node: nodes[number + 1 : number + 1_000] for number, node in enumerate(nodes)})
    assert lookup.asked == DHT_QUERIES_MAX and len(lookup.hops) <= 1 + 4 * DHT_QUERIES_MAX


def test_a_lookup_never_queries_its_own_node() -> None:
    (node,) = nodes_by_distance(1)
    lookup = Lookup(KEY, ME, width=4)
    lookup.begin([ME, node])
    run_lookup(lookup, {node: [ME, node]})
    assert lookup.closest() == [node] and ME not in lookup.hops


def test_a_lookup_without_initial_nodes_ends_immediately() -> None:
    lookup = Lookup(KEY, ME)
    lookup.begin([])
    assert lookup.over and lookup.next() is None and lookup.closest() == []


@given(seed=st.integers(0, 2**32), known=st.integers(1, 40), width=st.integers(1, 8), loss=st.floats(0, 0.9))
def test_a_lookup_stays_within_its_bounds_on_any_network(seed: int, known: int, width: int, loss: float) -> None:
    rng = Random(seed)
    nodes = nodes_by_distance(60, seed)
    answers = {node: rng.sample(nodes, 10) if rng.random() >= loss else None for node in nodes}
    lookup = Lookup(KEY, ME, width=width)
    lookup.begin(rng.sample(nodes, known))
    run_lookup(lookup, answers)
    closest_nodes = lookup.closest()
    assert lookup.asked <= DHT_QUERIES_MAX and closest_nodes == sorted(
        closest_nodes, key=lambda node: distance(node, TARGET)
    )
    assert all(answers[node] is not None for node in closest_nodes) and len(closest_nodes) <= width


def test_the_distance_order_matches_libp2p() -> None:
    sort = pytest.importorskip("libp2p.kad_dht.utils").sort_peer_ids_by_distance
    from cyxnode.p2p.host.host import libp2p_id

    nodes = nodes_by_distance(30)
    assert sort(KEY, [libp2p_id(node) for node in reversed(nodes)]) == [libp2p_id(node) for node in nodes]
