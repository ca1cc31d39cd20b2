"""Presence: heartbeats keep a node alive, silence expires it, and replayed records do not count."""

from __future__ import annotations

import msgspec

from cyxnode.protocol.limits.presence import CLOCK_DRIFT_MS, CLOCK_TRUST_MS
from cyxnode.protocol.limits.shared import DEAD_AFTER_MS, PEERS_KNOWN_MAX
from cyxnode.protocol.messages.presence import Capability, Heartbeat
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.presence.machine import Member, Presence
from support.network.sample_messages import MESSAGES

NODE = NodeId(b"n" * 32)
OFFER = next(message for message in MESSAGES if isinstance(message, Capability))
BEAT = next(message for message in MESSAGES if isinstance(message, Heartbeat))


def beat(
    state: Presence, sequence: int, now_ms: int, node: NodeId = NODE, *, delay_ms: int = 0, reported_age_ms: int = 0
) -> bool:
    return state.apply_record(
        node, msgspec.structs.replace(BEAT, sequence=sequence), b"", now_ms, delay_ms, reported_age_ms
    )


def offer(state: Presence, sequence: int, now_ms: int, delay_ms: int = 0) -> bool:
    return state.apply_record(NODE, msgspec.structs.replace(OFFER, sequence=sequence), b"raw", now_ms, delay_ms)


def test_a_staked_node_evicts_an_unstaked_one_from_a_full_table() -> None:
    crowd = [NodeId(number.to_bytes(32, "big")) for number in range(PEERS_KNOWN_MAX)]
    state = Presence()
    for number, node in enumerate(crowd):
        beat(state, 1, number, node)
    beat(state, 1, 9_999)
    assert NODE not in state.members
    state.staked = frozenset([NODE, crowd[0]])
    beat(state, 1, 9_999)
    assert NODE in state.members and len(state.members) == PEERS_KNOWN_MAX
    assert crowd[0] in state.members and crowd[1] not in state.members, "the quietest one without stake goes"


def test_a_node_is_known_with_its_first_capability_record() -> None:
    state = Presence()
    assert not beat(state, 1, 0) and state.alive() == {}
    assert offer(state, 1, 5) and set(state.alive()) == {NODE}


def test_a_silent_node_expires() -> None:
    state = Presence()
    offer(state, 1, 0)
    assert state.pass_time(DEAD_AFTER_MS - 1) == [] and set(state.alive()) == {NODE}
    assert state.pass_time(DEAD_AFTER_MS) == [NODE] and not state.members


def test_replayed_records_do_not_keep_a_node_alive() -> None:
    state = Presence()
    offer(state, 9, 0)
    beat(state, 9, 0)
    beat(state, 9, 25_000)
    beat(state, 8, 26_000)
    offer(state, 9, 27_000)
    offer(state, 3, 28_000)
    assert state.pass_time(30_000) == [NODE] and not state.members


def test_a_forwarded_record_is_dated_by_its_reported_age() -> None:
    state = Presence()
    beat(state, 1, 100_000, reported_age_ms=12_000)
    offer(state, 1, 100_000)
    assert state.members[NODE].seen_at_ms == 100_000, "the offer came first-hand"
    state = Presence()
    beat(state, 1, 100_000, reported_age_ms=25_000)
    assert state.members[NODE] == Member(75_000, heartbeat=msgspec.structs.replace(BEAT, sequence=1))
    assert state.pass_time(105_000) == [NODE]
    beat(state, 1, 100_000, reported_age_ms=DEAD_AFTER_MS)
    assert state.members == {}


def test_a_bootstrap_node_stores_an_expired_record_as_dead() -> None:
    state = Presence(forget_after_ms=90_000)
    assert not beat(state, 1, 100_000, reported_age_ms=40_000)
    assert state.members[NODE].dead


def test_an_understated_age_is_bounded_by_the_signed_timestamp() -> None:
    state = Presence()
    beat(state, 1, 100_000, delay_ms=25_000, reported_age_ms=0)
    assert state.members[NODE].seen_at_ms == 75_000 + CLOCK_TRUST_MS
    state = Presence()
    beat(state, 1, 60_000, delay_ms=40)
    beat(state, 2, 100_000, delay_ms=25_040, reported_age_ms=0)
    assert state.members[NODE].seen_at_ms == 75_000 + CLOCK_DRIFT_MS, "its clock was known"


def test_a_slow_clock_is_learned_and_a_fast_one_known_at_once() -> None:
    state = Presence()
    for number in range(1, 20):
        beat(state, number, 10_000 * number, delay_ms=25_000)
    assert state.members[NODE].lag_ms == 25_000
    assert state.members[NODE].seen_at_ms == 190_000
    state = Presence()
    for number in range(1, 3):
        beat(state, number, 10_000 * number, delay_ms=-25_000)
    beat(state, 3, 40_000, delay_ms=-15_000)
    assert state.members[NODE].seen_at_ms == 30_000 + CLOCK_DRIFT_MS


def test_an_old_record_does_not_make_a_member_look_older() -> None:
    state = Presence()
    beat(state, 1, 100_000)
    offer(state, 1, 101_000)
    offer(state, 2, 102_000, delay_ms=80_000)
    assert state.members[NODE].seen_at_ms == 101_000


def test_the_member_table_is_bounded() -> None:
    full = Presence({NodeId(n.to_bytes(32, "big")): Member(0) for n in range(PEERS_KNOWN_MAX)})
    assert not beat(full, 1, 0) and not offer(full, 1, 0)
    assert NODE not in full.members and len(full.members) == PEERS_KNOWN_MAX


def test_dead_nodes_are_remembered_until_the_forget_timeout() -> None:
    state = Presence(forget_after_ms=90_000)
    offer(state, 1, 0)
    assert state.pass_time(DEAD_AFTER_MS) == [NODE]
    assert NODE in state.members and state.alive() == {}
    assert state.record_contact(NODE, DEAD_AFTER_MS + 1) and set(state.alive()) == {NODE}
    assert state.pass_time(2 * DEAD_AFTER_MS + 1) == [NODE]
    assert state.pass_time(DEAD_AFTER_MS + 90_001) == [] and state.members == {}


def test_direct_contact_refreshes_a_known_node_but_adds_no_new_one() -> None:
    state = Presence()
    assert not state.record_contact(NODE, 5) and state.members == {}
    offer(state, 1, 0)
    state.record_contact(NODE, 25_000)
    assert state.pass_time(DEAD_AFTER_MS) == []


def test_nodes_dropped_on_a_shard_change_are_not_reported_dead() -> None:
    other = NodeId(b"o" * 32)
    state = Presence()
    offer(state, 1, 0)
    beat(state, 1, 0, other)
    state.keep(lambda node: node == other)
    assert set(state.members) == {other}
    assert state.pass_time(DEAD_AFTER_MS) == [other]


def test_the_next_wake_is_the_earliest_expiry() -> None:
    state = Presence()
    assert state.next_wake_ms() is None
    offer(state, 1, 100)
    beat(state, 1, 50, NodeId(b"o" * 32))
    assert state.next_wake_ms() == 50 + DEAD_AFTER_MS
    state.pass_time(50 + DEAD_AFTER_MS)
    assert state.next_wake_ms() == 100 + DEAD_AFTER_MS
