"""Peer bans: their duration, persistence and limit, and invalid journal records."""

from __future__ import annotations

from dataclasses import dataclass, field

import pytest

from cyxnode.ledger.journal import MemoryJournal
from cyxnode.p2p.admission import bans
from cyxnode.p2p.admission.bans import PREFIX, Ban, Bans
from cyxnode.p2p.limits.transport import BAN_FIRST_MS, BAN_MAX_MS, BAN_MEMORY_MS
from cyxnode.protocol.envelope import codec
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.units import NodeId


@dataclass
class NodeState:
    """A node's journal and clock. Each call of `bans` simulates a restart."""

    now_ms: int = 1_800_000_000_000
    journal: MemoryJournal = field(default_factory=MemoryJournal)

    def bans(self) -> Bans:
        return Bans(self.journal, lambda: self.now_ms)


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(32, "big"))


@pytest.fixture
def life() -> NodeState:
    return NodeState()


def test_a_ban_survives_a_restart_until_it_expires(life: NodeState) -> None:
    life.bans().add(node(1))
    life.now_ms += BAN_FIRST_MS - 1
    assert node(1) in life.bans() and life.bans().nodes == {node(1)} and node(2) not in life.bans()
    life.now_ms += 1
    assert node(1) not in life.bans() and not life.bans().nodes


def test_each_further_ban_is_twice_as_long_up_to_a_bound(life: NodeState) -> None:
    lengths = []
    for _ in range(12):
        ban = life.bans().add(node(1))
        lengths.append(ban.until_ms - life.now_ms)
        life.now_ms = ban.until_ms
    assert lengths[:3] == [BAN_FIRST_MS, 2 * BAN_FIRST_MS, 4 * BAN_FIRST_MS]
    assert lengths[-1] == BAN_MAX_MS
    life.now_ms += BAN_MEMORY_MS
    assert life.bans().add(node(1)).until_ms == life.now_ms + BAN_FIRST_MS


def test_banning_a_banned_peer_does_not_extend_the_ban(life: NodeState) -> None:
    ban_list = life.bans()
    first = ban_list.add(node(1))
    life.now_ms += 1
    assert ban_list.add(node(1)) == first
    assert len(list(life.journal.items(PREFIX))) == 1


def test_a_full_list_evicts_the_ban_that_ends_soonest(life: NodeState, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bans, "PEERS_BANNED_MAX", 3)
    ban_list = life.bans()
    for number in range(5):
        life.now_ms += 1
        ban_list.add(node(number))
    assert ban_list.nodes == life.bans().nodes == {node(2), node(3), node(4)}
    assert len(list(life.journal.items(PREFIX))) == 3


def test_invalid_journal_records_are_ignored(life: NodeState) -> None:
    invalid_records = [
        b"\xff",
        codec.encode(Ban(node=b"short", until_ms=life.now_ms + 5, times=1)),
        codec.encode(Ban(node=node(1), until_ms=life.now_ms + BAN_MAX_MS + 1, times=1)),
        codec.encode(Ban(node=node(2), until_ms=life.now_ms + 5, times=10_000)),
        bytes(10_000),
    ]
    for place, raw in enumerate(invalid_records):
        life.journal.put(PREFIX + b"%05d" % place, raw)
    life.journal.put(PREFIX + b"99999", codec.encode(Ban(node=node(3), until_ms=life.now_ms + 5, times=1)))
    assert not life.bans().nodes


def test_a_ban_holds_without_a_journal_or_with_a_full_disk(life: NodeState) -> None:
    class FullDisk(MemoryJournal):
        def put(self, key: bytes, value: bytes) -> None:
            raise LocalError("no space", field="data dir", fix="free some disk space")

    for ban_list in (Bans(None, lambda: life.now_ms), Bans(FullDisk(), lambda: life.now_ms)):
        ban_list.add(node(1))
        assert node(1) in ban_list
