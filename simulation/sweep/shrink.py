"""Shrinks a failing plan by a pure, greedy search for smaller plans that still fail.

The search first reduces one dimension at a time until none shrinks further: faults, cheaters, duration, peers, jobs and
buyers. It then drops events from the remaining schedule, in halves, quarters and so on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace

from ..plan import IDEAL_ENDPOINT, PEERS_MIN, Plan, ScheduledEvent, schedule

TRIALS_MAX = 200  # The maximum number of runs per search.
MINUTES_MIN = 0.5
MILDER = {"harsh": ("none", "default"), "default": ("none",), "none": ()}
Fails = Callable[[Plan], bool]
Measure = Callable[[Plan], Iterator[Plan]]
"""Yields plans that are smaller in one dimension, starting with the largest reduction."""


def shrink(plan: Plan, fails: Fails, trials_max: int = TRIALS_MAX) -> Plan:
    """Return the smallest plan found for which `fails` is true. `plan` itself must be known to fail."""
    remaining_trials = trials_max

    def still_fails(candidate: Plan) -> bool:
        nonlocal remaining_trials
        if remaining_trials <= 0:
            return False
        remaining_trials -= 1
        return fails(candidate)

    if not plan.drop:
        plan = _shrink_world(plan, still_fails)
    return _drop_events(plan, still_fails)


def _shrink_world(plan: Plan, fails: Fails) -> Plan:
    previous_plan: Plan | None = None
    while plan != previous_plan:
        previous_plan = plan
        for measure in MEASURES:
            failing_plan: Plan | None = plan
            while failing_plan is not None:
                plan = failing_plan
                failing_plan = next((candidate for candidate in measure(plan) if fails(candidate)), None)
    return plan


def _by_faults(plan: Plan) -> Iterator[Plan]:
    for faults in MILDER.get(plan.faults, ()):
        yield replace(plan, faults=faults)
    if plan.endpoint_behavior != IDEAL_ENDPOINT:
        yield replace(plan, endpoint=IDEAL_ENDPOINT)
    yield from _without_each(plan, "interruptions", "long_jobs", "absent", "unattended", "machine_faults")
    yield from _without_each(plan, "founder_sleeps", "accepts", "prompt_jobs", "cancellations")


def _by_sizes(plan: Plan) -> Iterator[Plan]:
    return _without_each(plan, "real_jobs", "gpus")


def _without_each(plan: Plan, *names: str) -> Iterator[Plan]:
    """Yield the plan with one of the named fields switched off, as it is by default."""
    default_plan = Plan(plan.seed)
    for name in names:
        if getattr(plan, name):
            yield replace(plan, **{name: getattr(default_plan, name)})


def _by_cheats(plan: Plan) -> Iterator[Plan]:
    if plan.cheaters:
        yield replace(plan, cheaters=0.0, cheats=())
    if plan.decoys:
        yield replace(plan, decoys=0)
    if len(plan.cheats) > 1:
        for cheat in plan.cheats:
            yield replace(plan, cheats=(cheat,))


def _by_field(name: str, minimum: Callable[[Plan], float]) -> Measure:
    def measure(plan: Plan) -> Iterator[Plan]:
        for value in _smaller_values(getattr(plan, name), minimum(plan)):
            yield replace(plan, **{name: value})  # type: ignore[arg-type]

    return measure


MEASURES: tuple[Measure, ...] = (
    _by_faults,
    _by_sizes,
    _by_cheats,
    _by_field("minutes", lambda plan: MINUTES_MIN),
    _by_field("peers", lambda plan: 1 if plan.private else PEERS_MIN),
    _by_field("jobs", lambda plan: 0),
    _by_field("requesters", lambda plan: 1),
)


def _smaller_values(value: float, minimum: float) -> Iterator[float]:
    """Yield values below `value`: the minimum, the midpoint, three quarters of the way up, and `value - 1`."""
    is_integer = isinstance(value, int)
    seen = {value}
    for candidate in (minimum, (value + minimum) / 2, value - (value - minimum) / 4, value - 1):
        rounded = int(candidate) if is_integer else round(candidate, 2)
        if minimum <= rounded < value and rounded not in seen:
            seen.add(rounded)
            yield rounded


def _drop_events(plan: Plan, fails: Fails) -> Plan:
    """Drop ever shorter runs of events. Later events are tried first, since causes precede their effects."""
    size = len(schedule(plan))
    while size >= 1:
        dropped = False
        for chunk in _chunks(schedule(plan), size):
            candidate = replace(plan, drop=(*plan.drop, *(event.number for event in chunk)))
            if fails(candidate):
                plan = candidate
                dropped = True
        size = size if dropped and size == 1 and schedule(plan) else size // 2
    return replace(plan, drop=tuple(sorted(plan.drop)))


def _chunks(events: list[ScheduledEvent], size: int) -> Iterator[list[ScheduledEvent]]:
    for start in range((len(events) - 1) // size * size, -1, -size):
        yield events[start : start + size]
