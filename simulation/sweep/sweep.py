"""Runs many seeds in parallel, and shrinks the first run that fails.

Each run has its own process. Results are handled in seed order, so the same seeds always report the same failure.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field

from ...protocol.errors import ExecutionFailed
from ..outcomes import add_summaries
from ..plan import Plan
from ..profits import against, mean, summed
from ..report.report import Report, crashed
from .process import RunProcesses
from .shrink import TRIALS_MAX, shrink

SUMMED_KEYS = ("jobs", "paid", "refunded", "cpu_seconds")
SUMMARY_KEYS = ("seed", "trace_hash", "totals", "work_totals", "honest_buyers", *SUMMED_KEYS)
"""The report keys that a sweep keeps for each run. They are few because there may be a million runs."""
ReportCallback = Callable[[Plan, Report], None]


@dataclass(slots=True)
class Sweep:
    """The result of a sweep: run summaries in seed order up to the first failure, and that failure's reports."""

    reports: list[Report] = field(default_factory=list)
    failed: Report | None = None
    shrunk: Report | None = None
    trials: int = 0  # The number of runs spent on shrinking.


def cores() -> int:
    """Return the number of CPU cores, which is the default number of concurrent runs."""
    return os.cpu_count() or 1


def run_all(processes: RunProcesses, plans: Iterable[Plan], width: int) -> Generator[tuple[Plan, Report], None, None]:
    """Run the plans, `width` at a time, and yield each with its report in the original order."""
    with ThreadPoolExecutor(max_workers=width) as pool:
        pending: list[tuple[Plan, Future[Report]]] = []
        try:
            for plan in plans:
                pending.append((plan, pool.submit(_run_one, processes, plan)))
                if len(pending) >= 2 * width:
                    next_plan, future = pending.pop(0)
                    yield next_plan, future.result()
            for next_plan, future in pending:
                yield next_plan, future.result()
        finally:
            for _, future in pending:
                future.cancel()
            processes.interrupt()


def _run_one(processes: RunProcesses, plan: Plan) -> Report:
    try:
        return processes.play(plan)
    except ExecutionFailed as error:  # A process that was killed or ran out of memory counts as a failure too.
        return crashed(plan.seed, plan.command(), str(error))


def violated_invariants(report: Report) -> set[int]:
    """Return the numbers of the invariants that a run violated."""
    return {violation["number"] for violation in report["invariants_violated"]}


def sweep(
    processes: RunProcesses,
    plans: Iterable[Plan],
    on_report: ReportCallback,
    *,
    trials_max: int = TRIALS_MAX,
    width: int = 0,
) -> Sweep:
    """Run plans until one violates an invariant, then shrink that plan while it still violates the same one.

    `width` is the number of concurrent runs, by default one per core.
    """
    result = Sweep()
    failing: Plan | None = None
    for plan, report in run_all(processes, plans, width or cores()):
        result.reports.append({name: report.get(name, 0) for name in SUMMARY_KEYS})
        on_report(plan, report)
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
        report = _run_one(processes, candidate)
        on_report(candidate, report)
        if invariant not in violated_invariants(report):
            return False
        result.shrunk = report
        return True

    shrink(failing, fails, trials_max)
    return result


def totals(result: Sweep) -> Report:
    """Return the JSON summary of a sweep: the sums over its seeds, and the failure if there was one."""
    failed = result.failed
    shrunk = result.shrunk
    profits = summed(report["totals"] for report in result.reports if report["totals"])
    work_profits = summed(report["work_totals"] for report in result.reports if report["work_totals"])
    return {
        "seeds": len(result.reports),
        **{name: round(sum(report[name] for report in result.reports), 2) for name in SUMMED_KEYS},
        "honest_buyers": add_summaries([report["honest_buyers"] for report in result.reports if report["jobs"]]),
        "trace_hashes": {str(report["seed"]): report["trace_hash"] for report in result.reports},
        "profits": mean(profits),
        "work_profits": mean(work_profits),
        "nodes": {kind: nodes for kind, (_, _, nodes) in sorted(profits.items())},
        "against": against(profits, work_profits),
        "failed_seed": None if failed is None else failed["seed"],
        "invariants_violated": [] if failed is None else failed["invariants_violated"],
        "shrunk_violations": [] if shrunk is None else shrunk["invariants_violated"],
        "shrink_trials": result.trials,
        "command": "" if failed is None else failed["command"],
        "shrunk_command": "" if shrunk is None else shrunk["command"],
    }
