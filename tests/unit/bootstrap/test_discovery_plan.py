"""When peers are looked for: at once, then seldom; more often while they are short, and ever less in vain."""

from __future__ import annotations

from itertools import pairwise

from cyxnode.bootstrap.discovery_plan import DiscoveryPlan, DiscoveryState, DiscoveryStep
from cyxnode.p2p.limits.discovery import (
    PROVIDE_INTERVAL_S,
    REGISTER_INTERVAL_S,
    SEARCH_FIRST_S,
    SEARCH_LAST_S,
    WALK_INTERVAL_S,
)

NOBODY = DiscoveryState(neighbours=0, points=0, in_pool=True, needs_peers=True)
LONELY = DiscoveryState(neighbours=1, points=1, in_pool=True, needs_peers=True)
SETTLED = DiscoveryState(neighbours=9, points=1, in_pool=True, needs_peers=False)
LAMP = DiscoveryState(neighbours=9, points=0, in_pool=False, needs_peers=True)


def run(
    plan: DiscoveryPlan, facts: DiscoveryState, until_s: float, *, ok: bool = True
) -> list[tuple[float, DiscoveryStep]]:
    """All steps of a time in which the facts stay as they are, looked at every second."""
    taken = []
    for now_s in range(int(until_s)):
        for step in plan.due(facts, now_s):
            taken.append((float(now_s), step))
            plan.done(step, ok, now_s)
    return taken


def times(taken: list[tuple[float, DiscoveryStep]], step: DiscoveryStep) -> list[float]:
    return [now_s for now_s, one in taken if one is step]


def test_nothing_is_done_while_nobody_can_be_asked() -> None:
    assert run(DiscoveryPlan(), NOBODY, 10_000) == []


def test_a_newcomer_does_everything_at_once() -> None:
    assert DiscoveryPlan().due(LONELY, 0) == [
        DiscoveryStep.REGISTER,
        DiscoveryStep.WALK,
        DiscoveryStep.SEARCH,
        DiscoveryStep.PROVIDE,
    ]


def test_a_settled_node_keeps_its_intervals_and_does_not_search() -> None:
    taken = run(DiscoveryPlan(), SETTLED, 2 * WALK_INTERVAL_S + 1)
    assert times(taken, DiscoveryStep.SEARCH) == []
    assert times(taken, DiscoveryStep.WALK) == [0, WALK_INTERVAL_S, 2 * WALK_INTERVAL_S]
    assert times(taken, DiscoveryStep.PROVIDE)[:3] == [0, PROVIDE_INTERVAL_S, 2 * PROVIDE_INTERVAL_S]
    assert times(taken, DiscoveryStep.REGISTER)[:3] == [0, REGISTER_INTERVAL_S, 2 * REGISTER_INTERVAL_S]


def test_a_bootstrap_node_only_finds_its_place() -> None:
    assert {step for _, step in run(DiscoveryPlan(), LAMP, WALK_INTERVAL_S)} == {DiscoveryStep.WALK}


def test_a_mere_client_looks_only_while_it_is_short() -> None:
    assert run(DiscoveryPlan(), DiscoveryState(9, 0, in_pool=False, needs_peers=False, serves=False), 10_000) == []
    assert run(DiscoveryPlan(), DiscoveryState(9, 0, in_pool=False, needs_peers=True, serves=False), 100) == [
        (0, DiscoveryStep.WALK)
    ]


def test_searching_in_vain_becomes_seldom() -> None:
    at_s = times(run(DiscoveryPlan(), LONELY, 10 * SEARCH_LAST_S), DiscoveryStep.SEARCH)
    waits = [later - earlier for earlier, later in pairwise(at_s)]
    assert waits[:3] == [SEARCH_FIRST_S, 2 * SEARCH_FIRST_S, 4 * SEARCH_FIRST_S] and max(waits) == SEARCH_LAST_S


def test_who_lost_its_peers_searches_at_once_again() -> None:
    plan = DiscoveryPlan()
    run(plan, LONELY, 5_000)
    assert plan.due(SETTLED, 5_000.5) == [] and plan.due(LONELY, 5_001) == [DiscoveryStep.SEARCH]


def test_what_failed_is_tried_again_soon_and_then_ever_later() -> None:
    at_s = times(run(DiscoveryPlan(), SETTLED, 5_000, ok=False), DiscoveryStep.REGISTER)
    assert at_s[:3] == [0, SEARCH_FIRST_S, 3 * SEARCH_FIRST_S] and at_s[-1] - at_s[-2] == REGISTER_INTERVAL_S


def test_who_lost_its_table_walks_when_it_has_somebody_again() -> None:
    plan = DiscoveryPlan()
    run(plan, SETTLED, 100)
    assert plan.due(NOBODY, 100) == [] and DiscoveryStep.WALK in plan.due(SETTLED, 101)


def test_intervals_are_varied() -> None:
    plan = DiscoveryPlan(jittered=lambda seconds: seconds * 1.1)
    at_s = times(run(plan, SETTLED, 3 * REGISTER_INTERVAL_S), DiscoveryStep.REGISTER)
    assert at_s == [0, 330, 660]
