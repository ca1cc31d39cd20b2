"""When two processes use one key, peers report the duplicate and the later process stops."""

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
NODE = NodeId(b"n" * 32)
FIRST_MS = 1_000
LATER_MS = 50_000


def beat(since_ms: int, at_ms: int) -> Heartbeat:
    return msgspec.structs.replace(BEAT, since_ms=since_ms, sequence=at_ms, sent_at_ms=at_ms)


def member_after(*beats: Heartbeat) -> Member:
    state = Presence()
    for one in beats:
        state.apply_record(NODE, one, str(one.sent_at_ms).encode(), one.sent_at_ms)
    return state.members[NODE]


def test_each_of_two_duplicates_gets_the_others_heartbeat() -> None:
    both = member_after(beat(FIRST_MS, 60_000), beat(LATER_MS, 61_000), beat(FIRST_MS, 70_000), beat(LATER_MS, 71_000))
    assert duplicate_heartbeat_of(both, beat(LATER_MS, 71_000), 72_000) == b"70000"
    assert duplicate_heartbeat_of(both, beat(FIRST_MS, 70_000), 72_000) == b"71000"
    assert duplicate_heartbeat_of(both, None, 72_000) == b"71000"


def test_a_single_or_restarted_process_has_no_duplicate() -> None:
    assert duplicate_heartbeat_of(None, None, 0) == b""
    assert duplicate_heartbeat_of(member_after(beat(FIRST_MS, 60_000)), beat(FIRST_MS, 60_000), 61_000) == b""
    restarted = member_after(beat(FIRST_MS, 60_000), beat(70_000, 71_000))
    assert duplicate_heartbeat_of(restarted, beat(70_000, 71_000), 71_000 + OBSERVER_FORGETS_MS) == b""


async def ask_no_peers() -> None:
    """Stand in for a peer query that finds no duplicate."""


async def test_the_later_process_stops(autojump_clock: MockClock) -> None:
    guard = DuplicateGuard(LATER_MS)

    async def ask() -> None:
        guard.on_heartbeat(beat(FIRST_MS, LATER_MS + 5_000))

    with (
        trio.fail_after(2 * DUPLICATE_CHECK_S),
        pytest.raises(LocalError, match="another process is already running with this key"),
    ):
        await guard.run(ask)
    assert not guard.alone.is_set()


async def test_the_first_process_keeps_running_and_notices_when_the_duplicate_is_gone(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    guard = DuplicateGuard(FIRST_MS)
    nursery.start_soon(guard.run, ask_no_peers)
    await guard.alone.wait()
    for at_ms in (LATER_MS, LATER_MS + 10_000):
        guard.on_heartbeat(beat(LATER_MS, at_ms))
        await trio.sleep(1)
        assert not guard.alone.is_set() and guard.duplicate_detected.is_set()
    await guard.alone.wait()
    guard.on_heartbeat(beat(LATER_MS, LATER_MS + 10_000))
    await trio.sleep(1)
    assert guard.alone.is_set(), "what was said before is no news"


async def test_a_heartbeat_from_before_a_restart_is_no_duplicate(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    guard = DuplicateGuard(LATER_MS)
    nursery.start_soon(guard.run, ask_no_peers)
    guard.on_heartbeat(beat(FIRST_MS, LATER_MS - 1))
    with trio.fail_after(2 * DUPLICATE_CHECK_S):
        await guard.alone.wait()


async def test_the_first_process_logs_the_duplicate_once(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    guard = DuplicateGuard(FIRST_MS)
    with structlog.testing.capture_logs() as logs:
        nursery.start_soon(guard.run, ask_no_peers)
        # The first heartbeat arrives before the initial check has finished.
        for at_ms in (LATER_MS, LATER_MS + 10_000):
            await trio.sleep(1)
            guard.on_heartbeat(beat(LATER_MS, at_ms))
        await guard.alone.wait()
    assert [line["event"] for line in logs] == [
        "another process is running with this key; it started later and must stop"
    ]
