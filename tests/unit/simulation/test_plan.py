"""A simulation's events follow from its plan alone, and changing one setting leaves unrelated events unchanged."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from cyxnode.simulation.plan import (
    WARM_UP_S,
    JobArrives,
    NetworkSplits,
    NodeCrashes,
    NodeLeaves,
    NodePauses,
    Plan,
    ScheduledEvent,
    schedule,
)

HARSH = Plan(seed=7, peers=8, minutes=60.0, jobs=5, faults="harsh")


def events_of(events: list[ScheduledEvent], *kinds: type) -> list[tuple[float, object]]:
    return [(one.at_s, one.what) for one in events if not kinds or isinstance(one.what, kinds)]


def test_all_event_kinds_are_scheduled_in_order_after_the_warm_up() -> None:
    events = schedule(HARSH)
    assert events == schedule(HARSH) != schedule(replace(HARSH, seed=8))
    counts = Counter(type(one.what) for one in events)
    assert set(counts) == {JobArrives, NodeCrashes, NodePauses, NodeLeaves, NetworkSplits}
    assert counts[JobArrives] == HARSH.jobs
    times = [one.at_s for one in events]
    assert times == sorted(times) and times[0] >= WARM_UP_S and times[-1] < HARSH.minutes * 60
    assert [one.number for one in events] == list(range(len(events)))
    assert all(one.what.pause_s >= 2 for one in events if isinstance(one.what, NodePauses))


def test_no_faults_means_jobs_alone() -> None:
    assert {type(one.what) for one in schedule(replace(HARSH, faults="none", haste=50.0))} == {JobArrives}


def test_a_higher_fault_rate_schedules_the_same_faults_sooner() -> None:
    """Twice the rate over half the time draws the same faults. The rate does not change the number of jobs."""
    slow = schedule(HARSH)
    fast = schedule(replace(HARSH, haste=2.0, minutes=30.0))
    for kind in (NodeCrashes, NodePauses, NetworkSplits):
        squeezed = [one for _, one in events_of(fast, kind)]
        assert len(squeezed) > 0
        assert Counter(map(repr, squeezed)) <= Counter(map(repr, (one for _, one in events_of(slow, kind))))
    many = schedule(replace(HARSH, haste=10.0))
    assert len(events_of(many, NodeCrashes, NodePauses)) > 5 * len(events_of(slow, NodeCrashes, NodePauses))
    assert len(events_of(many, JobArrives)) == len(events_of(slow, JobArrives))


def test_a_nodes_faults_do_not_depend_on_the_number_of_nodes() -> None:
    few = events_of(schedule(replace(HARSH, peers=3)), NodeCrashes, NodePauses, NodeLeaves)
    many = events_of(schedule(HARSH), NodeCrashes, NodePauses, NodeLeaves)
    assert few == [one for one in many if one[1].node < 3]  # type: ignore[attr-defined]


def test_dropping_events_removes_only_those_events() -> None:
    whole = schedule(HARSH)
    assert schedule(replace(HARSH, drop=(2, 4))) == [one for one in whole if one.number not in (2, 4)]
