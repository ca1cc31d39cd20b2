"""When keepalive pings a silent peer, and when it disconnects."""

from __future__ import annotations

import warnings
from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.p2p.limits.transport import CONNECTION_SILENCE_MAX_S, PING_INTERVAL_S

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    from cyxnode.p2p.patches.keepalive import KeepaliveAction, SilenceTimer

NOTHING = KeepaliveAction.NOTHING
ASK = KeepaliveAction.ASK
HANG_UP = KeepaliveAction.HANG_UP


def actions_at(*times: tuple[float, float]) -> list[KeepaliveAction]:
    silence = SilenceTimer(0.0, 0.0)
    return [silence.look(now_s, last_received_s) for now_s, last_received_s in times]


def test_an_active_peer_is_not_pinged() -> None:
    assert actions_at(*((4.0 * turn, 4.0 * turn - 1) for turn in range(1, 20))) == [NOTHING] * 19


def test_a_silent_peer_is_pinged_and_then_disconnected() -> None:
    assert actions_at((4, 3), (8, 3), (12, 3), (16, 3), (20, 3), (24, 3)) == [*[NOTHING] * 3, ASK, ASK, HANG_UP]


def test_a_response_resets_the_silence_timer() -> None:
    times = (4, 0), (8, 0), (12, 0), (16, 0), (20, 19.9), (24, 19.9), (28, 19.9), (32, 19.9)
    assert actions_at(*times) == [NOTHING, NOTHING, ASK, ASK, NOTHING, NOTHING, NOTHING, ASK]


def test_a_process_that_was_suspended_pings_before_it_disconnects() -> None:
    """A process that was stopped for a minute, or a machine that slept, has not yet read what came meanwhile."""
    assert actions_at((4, 3), (8, 3), (12, 3), (64, 3), (68, 64.1)) == [NOTHING, NOTHING, NOTHING, ASK, NOTHING]
    assert actions_at((4, 3), (64, 3), (68, 3), (72, 3), (76, 3), (80, 3)) == [*[NOTHING] * 3, ASK, ASK, HANG_UP]


@pytest.mark.parametrize(("heartbeats_s", "pings"), [(range(1, 600, 10), 0), ((), 37)])
def test_an_idle_connection_needs_few_pings_in_ten_minutes(heartbeats_s: Sequence[int], pings: int) -> None:
    silence = SilenceTimer(0.0, 0.0)
    answers_s = [0.1]
    for now_s in range(4, 601, 4):
        if silence.look(now_s, max(at_s for at_s in (*heartbeats_s, *answers_s) if at_s < now_s)) is ASK:
            answers_s.append(now_s + 0.1)
    assert len(answers_s) - 1 == pings


@given(st.floats(0, 3.999), st.floats(0, 0.5))
def test_a_silent_peer_is_disconnected_within_one_ping_interval_of_the_limit(
    last_received_s: float, late_s: float
) -> None:
    silence = SilenceTimer(0.0, -1.0)
    now_s = 0.0
    for _ in range(100):
        now_s += PING_INTERVAL_S
        if silence.look(now_s, last_received_s) is KeepaliveAction.HANG_UP:
            break
    assert (
        CONNECTION_SILENCE_MAX_S - PING_INTERVAL_S
        <= now_s - last_received_s
        <= CONNECTION_SILENCE_MAX_S + PING_INTERVAL_S
    )
