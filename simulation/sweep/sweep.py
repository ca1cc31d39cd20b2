"""Many seeds on all cores, and the first one that fails made small.

Every world has its own process. Results come in the order of seeds whatever the cores do, so that a sweep of the same
seeds always reports the same failure.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field

from ...protocol.errors import ExecutionFailed
from ..plan import Plan
from ..profits import against, mean, summed
from ..report.report import Report, crashed
from .process import RunProcesses
from .shrink import TRIALS_MAX, shrink

COUNTED = ("jobs", "paid", "refunded", "cpu_seconds")
KEPT = ("seed", "trace_hash", "totals", *COUNTED)
"""What a sweep keeps of a world that holds: little, since there may be a million."""
Observe = Callable[[Plan, Report], None]


@dataclass(slots=True)
class Sweep:
    """What came of many seeds: KEPT of each report in their order, up to the first failing one; `shrunk` is that one,
    small."""

    reports: list[Report] = field(default_factory=list)
    failed: Report | None = None
    shrunk: Report | None = None
    trials: int = 0  # worlds played to shrink the failing one


def cores() -> int:
    """How many worlds run at once."""
    return os.cpu_count() or 1


def run_all(worlds: RunProcesses, plans: Iterable[Plan], width: int) -> Iterator[tuple[Plan, Report]]:
    """All plans, `width` at a time, in their order."""
    with ThreadPoolExecutor(max_workers=width) as pool:
        waiting: list[tuple[Plan, Future[Report]]] = []
        try:
            for plan in plans:
                waiting.append((plan, pool.submit(_play, worlds, plan)))
                if len(waiting) >= 2 * width:
                    first, future = waiting.pop(0)
                    yield first, future.result()
            for first, future in waiting:
                yield first, future.result()
        finally:
            for _, future in waiting:
                future.cancel()
            worlds.interrupt()


def _play(worlds: RunProcesses, plan: Plan) -> Report:
    try:
        return worlds.play(plan)
    except ExecutionFailed as error:  # killed, or out of memory: a find as well
        return crashed(plan.seed, plan.command(), str(error))


def violated_invariants(report: Report) -> set[int]:
    """Numbers of the violated laws."""
    return {violation["number"] for violation in report["invariants_violated"]}


def sweep(
    worlds: RunProcesses, plans: Iterable[Plan], observe: Observe, *, trials_max: int = TRIALS_MAX, width: int = 0
) -> Sweep:
    """Play plans, `width` at a time or one for each core, until one breaks a law; then shrink it as far as it breaks
    the same one."""
    result = Sweep()
    failing: Plan | None = None
    for plan, report in run_all(worlds, plans, width or cores()):
        result.reports.append({name: report.get(name, 0) for name in KEPT})
        observe(plan, report)
        if report["invariants_violated"]:
            failing = plan
            result.failed = report
            break
    if failing is None or result.failed is None:
        return result
    invariant = result.failed["invariants_violated"][0]["number"]
    result.shrunk = result.failed

    def fails(candidate: Plan) -> bool:
        result.trials += 1
        report = _play(worlds, candidate)
        observe(candidate, report)
        if invariant not in violated_invariants(report):
            return False
        result.shrunk = report
        return True

    shrink(failing, fails, trials_max)
    return result


def totals(result: Sweep) -> Report:
    """A sweep as JSON: sums over its seeds, and the failure."""
    failed = result.failed
    shrunk = result.shrunk
    profits = summed(report["totals"] for report in result.reports if report["totals"])
    return {
        "seeds": len(result.reports),
        **{name: round(sum(report[name] for report in result.reports), 2) for name in COUNTED},
        "trace_hashes": {str(report["seed"]): report["trace_hash"] for report in result.reports},
        "profits": mean(profits),
        "nodes": {kind: nodes for kind, (_, _, nodes) in sorted(profits.items())},
        "against": against(profits),
        "failed_seed": None if failed is None else failed["seed"],
        "invariants_violated": [] if failed is None else failed["invariants_violated"],
        "shrunk_violations": [] if shrunk is None else shrunk["invariants_violated"],
        "shrink_trials": result.trials,
        "command": "" if failed is None else failed["command"],
        "shrunk_command": "" if shrunk is None else shrunk["command"],
    }
