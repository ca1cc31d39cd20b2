"""One key at two places: whoever is asked tells of the other one, and the later one stops."""

from __future__ import annotations

import msgspec
import pytest
import structlog
import trio
from trio.testing import MockClock

from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.presence import DUPLICATE_CHECK_S, OBSERVER_FORGETS_MS
from cyxnode.protocol.messages.presence import Heartbeat
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.peers.sight import DuplicateGuard
from cyxnode.scheduler.presence.answers import duplicate_heartbeat_of
from cyxnode.scheduler.presence.machine import Member, Presence
from support.network.sample_messages import MESSAGES

BEAT = next(message for message in MESSAGES if isinstance(message, Heartbeat))
NODE, FIRST_MS, LATER_MS = NodeId(b"n" * 32), 1_000, 50_000


def beat(since_ms: int, at_ms: int) -> Heartbeat:
    return msgspec.structs.replace(BEAT, since_ms=since_ms, sequence=at_ms, sent_at_ms=at_ms)


def heard(*beats: Heartbeat) -> Member:
    state = Presence()
    for one in beats:
        state.apply_record(NODE, one, str(one.sent_at_ms).encode(), one.sent_at_ms)
    return state.members[NODE]


def test_each_of_two_is_told_of_the_other() -> None:
    both = heard(beat(FIRST_MS, 60_000), beat(LATER_MS, 61_000), beat(FIRST_MS, 70_000), beat(LATER_MS, 71_000))
    assert duplicate_heartbeat_of(both, beat(LATER_MS, 71_000), 72_000) == b"70000"
    assert duplicate_heartbeat_of(both, beat(FIRST_MS, 70_000), 72_000) == b"71000"
    assert duplicate_heartbeat_of(both, None, 72_000) == b"71000"


def test_who_lives_alone_is_told_nothing() -> None:
    assert duplicate_heartbeat_of(None, None, 0) == b""
    assert duplicate_heartbeat_of(heard(beat(FIRST_MS, 60_000)), beat(FIRST_MS, 60_000), 61_000) == b""
    restarted = heard(beat(FIRST_MS, 60_000), beat(70_000, 71_000))
    assert duplicate_heartbeat_of(restarted, beat(70_000, 71_000), 71_000 + OBSERVER_FORGETS_MS) == b""


async def nothing() -> None:
    """Peers that tell of nobody."""


async def test_the_later_one_stops(autojump_clock: MockClock) -> None:
    life = DuplicateGuard(LATER_MS)

    async def ask() -> None:
        life.on_heartbeat(beat(FIRST_MS, LATER_MS + 5_000))

    with (
        trio.fail_after(2 * DUPLICATE_CHECK_S),
        pytest.raises(LocalError, match="another process is already running with this key"),
    ):
        await life.run(ask)
    assert not life.alone.is_set()


async def test_the_first_one_stays_and_knows_when_it_is_alone_again(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    life = DuplicateGuard(FIRST_MS)
    nursery.start_soon(life.run, nothing)
    await life.alone.wait()
    for at_ms in (LATER_MS, LATER_MS + 10_000):
        life.on_heartbeat(beat(LATER_MS, at_ms))
        await trio.sleep(1)
        assert not life.alone.is_set() and life.duplicate_detected.is_set()
    await life.alone.wait()
    life.on_heartbeat(beat(LATER_MS, LATER_MS + 10_000))
    await trio.sleep(1)
    assert life.alone.is_set(), "what was said before is no news"


async def test_an_earlier_process_of_the_same_node_is_no_other_one(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    life = DuplicateGuard(LATER_MS)
    nursery.start_soon(life.run, nothing)
    life.on_heartbeat(beat(FIRST_MS, LATER_MS - 1))
    with trio.fail_after(2 * DUPLICATE_CHECK_S):
        await life.alone.wait()


async def test_the_operator_of_the_first_one_is_told_once(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    life = DuplicateGuard(FIRST_MS)
    with structlog.testing.capture_logs() as told:
        nursery.start_soon(life.run, nothing)
        for at_ms in (LATER_MS, LATER_MS + 10_000):  # the first word comes before this one knows that it was alone
            await trio.sleep(1)
            life.on_heartbeat(beat(LATER_MS, at_ms))
        await life.alone.wait()
    assert [line["event"] for line in told] == [
        "another process is running with this key; it started later and must stop"
    ]
