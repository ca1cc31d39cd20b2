"""The peer discovery schedule: immediately at first, then at intervals, with backoff while searches find nothing."""

from __future__ import annotations

from itertools import pairwise

from cyxnode.bootstrap.discovery_plan import DiscoveryPlan, DiscoveryState, DiscoveryStep
from cyxnode.p2p.limits.discovery import (
    PROVIDE_INTERVAL_S,
    SEARCH_FIRST_S,
    SEARCH_LAST_S,
    WALK_INTERVAL_S,
)

ISOLATED = DiscoveryState(neighbours=0, in_pool=True, needs_peers=True)
NEEDS_PEERS = DiscoveryState(neighbours=1, in_pool=True, needs_peers=True)
SETTLED = DiscoveryState(neighbours=9, in_pool=True, needs_peers=False)
BOOTSTRAP_NODE = DiscoveryState(neighbours=9, in_pool=False, needs_peers=True)


def run(
    plan: DiscoveryPlan, facts: DiscoveryState, until_s: float, *, ok: bool = True
) -> list[tuple[float, DiscoveryStep]]:
    """Poll the plan every second with an unchanging state, and return its steps with their times."""
    steps = []
    for now_s in range(int(until_s)):
        for step in plan.due(facts, now_s):
            steps.append((float(now_s), step))
            plan.done(step, ok, now_s)
    return steps


def times(steps: list[tuple[float, DiscoveryStep]], step: DiscoveryStep) -> list[float]:
    return [now_s for now_s, one in steps if one is step]


def test_an_isolated_node_runs_no_discovery_steps() -> None:
    assert run(DiscoveryPlan(), ISOLATED, 10_000) == []


def test_a_new_node_runs_all_steps_immediately() -> None:
    assert DiscoveryPlan().due(NEEDS_PEERS, 0) == [
        DiscoveryStep.WALK,
        DiscoveryStep.SEARCH,
        DiscoveryStep.PROVIDE,
    ]


def test_a_settled_node_keeps_its_intervals_and_does_not_search() -> None:
    steps = run(DiscoveryPlan(), SETTLED, 2 * WALK_INTERVAL_S + 1)
    assert times(steps, DiscoveryStep.SEARCH) == []
    assert times(steps, DiscoveryStep.WALK) == [0, WALK_INTERVAL_S, 2 * WALK_INTERVAL_S]
    assert times(steps, DiscoveryStep.PROVIDE)[:3] == [0, PROVIDE_INTERVAL_S, 2 * PROVIDE_INTERVAL_S]


def test_a_bootstrap_node_only_walks_the_dht() -> None:
    assert {step for _, step in run(DiscoveryPlan(), BOOTSTRAP_NODE, WALK_INTERVAL_S)} == {DiscoveryStep.WALK}


def test_a_client_walks_the_dht_only_while_it_needs_peers() -> None:
    assert run(DiscoveryPlan(), DiscoveryState(9, in_pool=False, needs_peers=False, serves=False), 10_000) == []
    assert run(DiscoveryPlan(), DiscoveryState(9, in_pool=False, needs_peers=True, serves=False), 100) == [
        (0, DiscoveryStep.WALK)
    ]


def test_unsuccessful_searches_back_off() -> None:
    at_s = times(run(DiscoveryPlan(), NEEDS_PEERS, 10 * SEARCH_LAST_S), DiscoveryStep.SEARCH)
    waits = [later - earlier for earlier, later in pairwise(at_s)]
    assert waits[:3] == [SEARCH_FIRST_S, 2 * SEARCH_FIRST_S, 4 * SEARCH_FIRST_S] and max(waits) == SEARCH_LAST_S


def test_a_node_that_lost_its_peers_searches_immediately() -> None:
    plan = DiscoveryPlan()
    run(plan, NEEDS_PEERS, 5_000)
    assert plan.due(SETTLED, 5_000.5) == [] and plan.due(NEEDS_PEERS, 5_001) == [DiscoveryStep.SEARCH]


def test_a_failed_step_is_retried_with_backoff() -> None:
    at_s = times(run(DiscoveryPlan(), SETTLED, 5_000, ok=False), DiscoveryStep.PROVIDE)
    assert at_s[:3] == [0, SEARCH_FIRST_S, 3 * SEARCH_FIRST_S] and at_s[-1] - at_s[-2] == PROVIDE_INTERVAL_S


def test_a_node_walks_the_dht_again_after_being_isolated() -> None:
    plan = DiscoveryPlan()
    run(plan, SETTLED, 100)
    assert plan.due(ISOLATED, 100) == [] and DiscoveryStep.WALK in plan.due(SETTLED, 101)


def test_intervals_are_jittered() -> None:
    plan = DiscoveryPlan(jittered=lambda seconds: seconds * 1.1)
    at_s = times(run(plan, SETTLED, 3 * PROVIDE_INTERVAL_S), DiscoveryStep.PROVIDE)
    assert at_s == [0, 1_320, 2_640]
