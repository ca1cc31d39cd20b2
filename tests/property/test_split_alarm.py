"""In a random gossip shard, delayed membership changes raise no alarm, but a lasting partition does so in time."""

from __future__ import annotations

from itertools import accumulate, cycle

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cyxnode.protocol.limits.presence import (
    EXCHANGE_INTERVAL_S,
    SPLIT_CLEARS_MS,
    SPLIT_EVIDENCE_MS,
    SPLIT_PERSISTS_MS,
    SPLIT_SHARE,
)
from cyxnode.protocol.limits.shared import DEAD_AFTER_MS, HEARTBEAT_INTERVAL_MS
from cyxnode.protocol.messages.presence import membership_digest
from cyxnode.protocol.units import NodeId
from cyxnode.scheduler.presence.split import PartitionDetector

NODES = [NodeId(bytes([number]) * 32) for number in range(1, 25)]
ME = NODES[0]
MATES = NODES[1:12]
COMING = NODES[12:]
BEAT = HEARTBEAT_INTERVAL_MS
ROUND = int(EXCHANGE_INTERVAL_S * 1000)
NOTICED_MS = ROUND + SPLIT_PERSISTS_MS + 2 * BEAT  # from the first forwarded heartbeat of the other part
pytestmark = pytest.mark.slow

gaps = st.lists(st.integers(13_000, 30_000), min_size=6, max_size=16)
"""Between one change of the cell and the next: closer, a third of a small cell may fall at once."""


@given(gaps=gaps, lags=st.lists(st.integers(0, 45_000), min_size=11, max_size=11), order=st.permutations(COMING))
@example(gaps=[13_000, 13_000, 13_000, 26_001, 30_000, 19_000, 19_000, 19_000], lags=[0] * 11, order=COMING)
@settings(max_examples=60, deadline=None)
def test_membership_changes_seen_late_raise_no_digest_alarm(
    gaps: list[int], lags: list[int], order: list[NodeId]
) -> None:
    """Nodes join and leave one at a time. Each peer sees a change `lag` after us, and some heartbeats are lost."""
    present = set(MATES)
    times = [0, *accumulate(gaps)]
    views = [frozenset((ME, *MATES))]
    changes: list[tuple[int, NodeId, bool]] = []
    for at, node in zip(times[1:], cycle(order), strict=False):
        changes.append((at, node, node not in present))
        present ^= {node}
        views.append(frozenset((ME, *present)))
    state = PartitionDetector(ME)
    alarms = set[str]()

    def view_at(moment: int) -> frozenset[NodeId]:
        return views[sum(at <= moment for at, _, _ in changes)]

    for now in range(0, times[-1] + 120_000, 1_000):
        for at, node, comes in changes:
            if now - 1_000 < at <= now and not comes:
                state.lose([node], now)
        for number, node in enumerate(NODES[1:]):
            if node not in view_at(now):
                continue
            # A node keeps its number: its beats come every 10 s, and no two after one another are lost.
            lag = lags[number] if number < len(lags) else 0
            if (now // 1_000 + number) % 10 == 0 and (now // BEAT * 7 + number) % 5:
                state.on_heartbeat(node, membership_digest(view_at(now - lag)), now)
        if now % BEAT == 0:
            state.review(now)
            alarms.add(state.alarm)
    assert [cause for cause in alarms if "seen different peers" in cause] == []


@given(
    cut=st.integers(2, 22),
    phase=st.integers(1, ROUND // BEAT),
    is_forwarded=st.integers(2, 8),
    quiet_beats=st.integers(0, 9),
)
@settings(max_examples=60, deadline=None)
def test_both_sides_of_a_partition_raise_the_alarm_in_time_and_clear_it(
    cut: int, phase: int, is_forwarded: int, quiet_beats: int
) -> None:
    """Each side gets its own heartbeats every BEAT, and some forwarded ones of the other side every ROUND."""
    for part, other in ((NODES[:cut], NODES[cut:]), (NODES[cut:], NODES[:cut])):
        forwarded_count = min(is_forwarded, len(other))
        if forwarded_count * SPLIT_SHARE < len(part) - 1 + forwarded_count:
            continue  # fewer than a SPLIT_SHARE-th are not missed
        state = PartitionDetector(part[0])
        alarms = [""]
        raised_at = 0
        split_beats = 6 + quiet_beats + NOTICED_MS // BEAT + 1
        beats = 0
        healed_beats = (SPLIT_EVIDENCE_MS + SPLIT_CLEARS_MS + DEAD_AFTER_MS) // BEAT + 2
        for beat in range(split_beats + healed_beats):
            beats = beat
            now = beat * BEAT
            whole = beat >= split_beats
            senders, view = (NODES, NODES) if whole else (part, part)
            for node in senders:
                if node != part[0]:
                    state.on_heartbeat(node, membership_digest(view), now)
            if not whole and beat >= 6 + quiet_beats and (beat + phase) % (ROUND // BEAT) == 0:
                for node in other[:is_forwarded]:
                    state.on_heartbeat(node, membership_digest(other), now, is_forwarded=True)
            state.review(now)
            if bool(state.alarm) != bool(alarms[-1]):
                alarms.append(state.alarm)
                raised_at = raised_at or now
        assert len(alarms) == 3 and not state.alarm, "raised once, and cleared"
        assert 0 < raised_at <= (6 + quiet_beats) * BEAT + NOTICED_MS
        assert beats and not state.is_suspected
