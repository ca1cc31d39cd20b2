"""Shrinking of failing plans, with fake predicates in place of simulation runs."""

from __future__ import annotations

import pytest

from cyxnode.simulation.plan import NetworkSplits, NodeCrashes, Plan, schedule
from cyxnode.simulation.sweep.shrink import MEASURES, MINUTES_MIN, PEERS_MIN, shrink

BIG = Plan(seed=3, peers=40, minutes=20.0, jobs=12, faults="harsh", cheaters=0.25, requesters=5)


def test_a_plan_that_always_fails_shrinks_to_the_minimum() -> None:
    shrunk_plan = shrink(BIG, lambda plan: True)
    assert (shrunk_plan.peers, shrunk_plan.minutes, shrunk_plan.jobs) == (PEERS_MIN, MINUTES_MIN, 0)
    assert (shrunk_plan.faults, shrunk_plan.cheaters, shrunk_plan.requesters) == ("none", 0.0, 1)
    assert schedule(shrunk_plan) == []
    assert shrunk_plan.seed == BIG.seed


@pytest.mark.parametrize("least", [4, 5, 9, 23, 39])
def test_a_threshold_is_found_exactly(least: int) -> None:
    assert shrink(BIG, lambda plan: plan.peers >= least).peers == least


def test_only_the_event_that_causes_the_failure_remains() -> None:
    def fails(plan: Plan) -> bool:
        return any(isinstance(event.what, NodeCrashes) for event in schedule(plan))

    shrunk_plan = shrink(BIG, fails)
    assert [type(event.what) for event in schedule(shrunk_plan)] == [NodeCrashes]
    assert fails(shrunk_plan)


def test_two_events_that_fail_together_both_remain() -> None:
    def fails(plan: Plan) -> bool:
        kinds = {type(event.what) for event in schedule(plan)}
        return {NodeCrashes, NetworkSplits} <= kinds

    shrunk_plan = shrink(BIG, fails)
    assert sorted(type(event.what).__name__ for event in schedule(shrunk_plan)) == ["NetworkSplits", "NodeCrashes"]


def test_a_plan_with_no_smaller_failure_is_unchanged() -> None:
    assert shrink(BIG, lambda plan: plan == BIG) == BIG


def test_the_one_cheat_that_matters_is_left() -> None:
    plan = Plan(seed=1, cheaters=0.5, cheats=("faker", "jumper", "hider"))
    shrunk_plan = shrink(plan, lambda candidate: candidate.cheaters > 0 and "jumper" in candidate.cheats)
    assert shrunk_plan.cheats == ("jumper",)


def test_shrinking_respects_the_trial_limit() -> None:
    trials: list[Plan] = []

    def fails(plan: Plan) -> bool:
        trials.append(plan)
        return len(trials) % 3 == 0

    shrink(BIG, fails, trials_max=17)
    assert len(trials) == 17


def test_the_shrunk_plan_is_one_that_failed() -> None:
    """This holds for any predicate, even one that is not monotonic."""
    for salt in range(50):
        known = {BIG}

        def fails(plan: Plan, salt: int = salt, known: set[Plan] = known) -> bool:
            if hash((salt, plan.peers, plan.minutes, plan.jobs, len(plan.drop))) % 3:
                return False
            known.add(plan)
            return True

        shrunk_plan = shrink(BIG, fails)
        assert any(shrunk_plan == Plan(**{**_fields(one), "drop": tuple(sorted(one.drop))}) for one in known)


def _fields(plan: Plan) -> dict[str, object]:
    return {name: getattr(plan, name) for name in plan.__slots__}


def test_every_step_is_smaller_and_survives_the_command_line() -> None:
    for candidate in (one for measure in MEASURES for one in measure(BIG)):
        assert candidate != BIG
        assert candidate.peers <= BIG.peers and candidate.minutes <= BIG.minutes and candidate.jobs <= BIG.jobs
        assert float(f"{candidate.minutes:g}") == candidate.minutes


def test_a_smaller_plan_keeps_its_remaining_events() -> None:
    """Fewer jobs or peers leave the other events unchanged, and a shorter run keeps those before its end."""
    whole = {(event.at_s, event.what) for event in schedule(BIG)}
    for fewer in (Plan(**{**_fields(BIG), "jobs": 3}), Plan(**{**_fields(BIG), "peers": 7})):
        assert {(event.at_s, event.what) for event in schedule(fewer)} < whole
    shorter = schedule(Plan(**{**_fields(BIG), "minutes": 10.0, "jobs": 0}))
    assert shorter and {(event.at_s, event.what) for event in shorter} < whole
