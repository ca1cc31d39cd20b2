"""Which nodes a peer exchange returns: requested ones, then the pool with the nearest first, up to a size limit."""

from __future__ import annotations

from hashlib import sha256

import msgspec

from cyxnode.protocol.limits.presence import PEERS_WANTED
from cyxnode.protocol.limits.shared import PEER_EXCHANGE_MAX
from cyxnode.protocol.messages.presence import Capability, PeersRequest
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.presence.answers import ANSWER_MAX_BYTES, ANSWER_NODES_MAX, packed, select_members
from cyxnode.scheduler.presence.cells import place_of
from cyxnode.scheduler.presence.machine import Member
from support.network.sample_messages import MESSAGES

OFFER = next(one for one in MESSAGES if isinstance(one, Capability))
HERE = b"h" * 32
THERE = b"t" * 32
ASKER = NodeId(sha256(b"asker").digest())


def node(number: int) -> NodeId:
    return NodeId(sha256(number.to_bytes(4, "big")).digest())


def member(number: int, execution_class: bytes = HERE, *, silent: bool = False) -> Member:
    """Return a member. With `silent`, it has no capability record."""
    offer = None if silent else msgspec.structs.replace(OFFER, execution_class=execution_class)
    return Member(1_000, capability=offer, capability_raw=b"" if silent else number.to_bytes(4, "big"))


def selected_numbers(
    members: dict[NodeId, Member], *, execution_class: bytes = b"", wanted: tuple[NodeId, ...] = (), offers: bool = True
) -> list[int]:
    request = PeersRequest(
        capability=b"record" if offers else b"", execution_class=execution_class, wanted=wanted, heartbeat=b""
    )
    chosen = select_members(ASKER, request, members, lambda nodes: nodes)
    return [int.from_bytes(one.capability_raw, "big") for one in chosen]


MANY = {node(number): member(number, HERE if number % 2 else THERE) for number in range(1, 200)}


def test_a_provider_gets_fewer_peers_than_a_node_without_an_offer() -> None:
    assert len(selected_numbers(MANY)) == PEERS_WANTED
    assert len(selected_numbers(MANY, offers=False)) == PEER_EXCHANGE_MAX


def test_a_requested_pool_is_listed_in_full_with_the_nearest_nodes_first() -> None:
    few = {node(number): member(number, HERE if number % 10 == 0 else THERE) for number in range(1, 100)}
    answer = selected_numbers(few, execution_class=HERE)
    pool_nodes = [number for number in range(1, 100) if number % 10 == 0]
    assert set(pool_nodes) <= set(answer) and len(answer) == 2 * PEERS_WANTED
    near = sorted(pool_nodes, key=lambda number: place_of(node(number)) ^ place_of(ASKER))
    assert answer[: len(near)] == near[:PEERS_WANTED] + [one for one in pool_nodes if one not in near[:PEERS_WANTED]]
    assert len(selected_numbers(MANY, execution_class=HERE)) == ANSWER_NODES_MAX


def test_requested_nodes_come_first() -> None:
    assert selected_numbers(MANY, wanted=(node(77), node(4_000), node(12)))[:2] == [77, 12]


def test_the_asker_and_those_who_offer_nothing_are_left_out() -> None:
    members = {ASKER: member(9), node(1): member(1, silent=True), node(2): member(2)}
    assert selected_numbers(members, wanted=(ASKER, node(1)), execution_class=HERE) == [2]


def test_a_response_holds_the_records_that_fit_with_their_ages() -> None:
    small_member = Member(400, capability_raw=b"c", heartbeat_raw=b"h")
    assert packed((b"mine", b""), [small_member], 1_000) == ((b"mine", b"c", b"h"), (0, 600, 600))
    assert packed((), [small_member], 100) == ((b"c", b"h"), (0, 0)), "nobody was heard in the future"
    large = Member(400, capability_raw=bytes(ANSWER_MAX_BYTES // 2))
    assert packed((b"mine",), [large, large, small_member], 1_000) == ((b"mine", large.capability_raw), (0, 600))
