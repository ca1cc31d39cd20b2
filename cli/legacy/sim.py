"""Release 0.1.0's `sim compare`, and its flags and JSON keys of `sim run` and `sim sweep`."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from statistics import mean
from typing import Any

import click

from ...protocol.stored import FIRST_RELEASE
from ...simulation.plan import PEERS_MIN, Plan
from ...simulation.sweep.options import SEED_MAX, SEEDS_MAX, Share
from ..notices import note, warn
from ..sim.sim import plan_options
from .extending import Callback, Json, add_keys, add_option, add_removed_option, is_given, parameter, subcommand, wrap

DEFAULTS = {"peers": 20, "minutes": 10.0, "jobs": 10}
REAL_DEFAULTS = {"peers": 8, "minutes": 2.0, "jobs": 4, "requesters": 2, "haste": 5.0}
CHEATS = {
    "lazy": "faker", "forged-leaf": "nibbler", "wrong-weights": "rubbish", "fake-hardware": "cheap-arithmetic",
    "vanishing-worker": "deserter", "absent-winner": "absentee", "smaller-model": "cheap-arithmetic",
    "truncated-answer": "faker", "overstated-tokens": "overcharger", "invented-answer": "rubbish",
    "made-up-logits": "rubbish", "idle-verdict": "blind-juror", "copied-verdict": "blind-juror",
    "equivocator": "false-accuser", "griefing-requester": "starver", "sybil": "self-dealer", "spammer": "bid-flooder",
    "replayer": "bid-flooder", "late-bid": "bid-flooder", "withheld-reveal": "absentee", "eclipse": "silent-juror",
}  # fmt: skip
"""Maps each cheat of release 0.1.0 to the closest one in the current protocol."""
RETIRED_CHEATS = {"withdrawer": "withholder", "objector": "early-closer", "never-signs": "canceller"}
"""Replacements for later releases' cheats that used withdrawals, objections or the buyer's signature."""
UNCOUNTED = dict.fromkeys(("cheats_tried", "cheats_caught", "cheats_paid"))
"""Keys that are always null, because the report now has `profits` instead."""


def extend_sim(group: click.Command) -> None:
    assert isinstance(group, click.Group)
    group.add_command(compare)
    for name, value in DEFAULTS.items():
        parameter(compare, name).default = value
    for command in (subcommand(group, "run"), subcommand(group, "sweep"), compare):
        pools = "all nodes verify one another's work"
        add_removed_option(command, "--classes", pools, type=click.IntRange(1, 100), default=1)
        jurors = "up to seven jurors are drawn, of whom a majority has to agree"
        add_removed_option(command, "--k", jurors, type=click.Choice(["3", "5", "7"]), default="3")
        add_option(command, "--prompts", type=Share(), default="0%")
        wrap(command, _plan)
    run = subcommand(group, "run")
    add_removed_option(run, "--real", "the nodes run in virtual time; `cyxnode demo` runs processes", is_flag=True)
    add_removed_option(run, "--torch", "simulated nodes do not train", is_flag=True)
    folder = click.Path(path_type=Path, file_okay=False)
    add_removed_option(run, "--keep", "simulated nodes write no files", type=folder, default=None)
    add_keys(run, _report_keys)
    add_keys(subcommand(group, "sweep"), lambda _: UNCOUNTED)


def _plan(proceed: Callback, prompts: float, **parameters: Any) -> Any:
    old_cheats = [name for name in parameters["cheats"] if name in CHEATS]
    if old_cheats or any(map(is_given, ("classes", "k", "prompts", "real"))):
        defaults = REAL_DEFAULTS if is_given("real") else DEFAULTS
        if old_defaults := {name: value for name, value in defaults.items() if not is_given(name)}:
            parameters |= old_defaults
            listing = ", ".join(f"{name} {value:g}" for name, value in old_defaults.items())
            note(f"taking the defaults of release {FIRST_RELEASE}: {listing}")
    for name in old_cheats:
        warn(f"the cheat {name} of release {FIRST_RELEASE} is replaced by the nearest one, {CHEATS[name]}")
    for name in parameters["cheats"]:
        if name in RETIRED_CHEATS:
            warn(f"contracts no longer allow the cheat {name}: it is replaced by {RETIRED_CHEATS[name]}")
    parameters["cheats"] = tuple(
        dict.fromkeys((CHEATS | RETIRED_CHEATS).get(name, name) for name in parameters["cheats"])
    )
    if is_given("prompts"):
        parameters["prompt_jobs"] = prompts
    if parameters["peers"] < PEERS_MIN and not parameters["private"]:
        warn(f"a job needs a worker and three jurors, so {PEERS_MIN} nodes are simulated")
        parameters["peers"] = PEERS_MIN
    return proceed(**parameters)


def _report_keys(output: Json) -> Json:
    if "phases" not in output:  # the simulation crashed
        return {}
    nodes = output["messages_per_node"]["count"]
    jobs = output["jobs"]
    worked_s = output["worked_s"]
    offered_s = nodes * output["virtual_seconds"]
    return UNCOUNTED | {
        "mode": "virtual",
        "unfinished": jobs - sum(output["phases"].values()),
        "cheats": {},
        "facts": {},
        "work_s": {
            "trained": round(worked_s - output["replayed_s"], 3),
            "paid": None,
            "wasted": None,
            "replayed": output["judged_s"],
            "utilisation": round(worked_s / offered_s, 6) if offered_s else 0.0,
        },
        "messages_per_node_and_job": round(output["messages"] / nodes / jobs, 1) if jobs and nodes else None,
    }


@click.command(hidden=True)
@click.option("--seeds", default=10, type=click.IntRange(1, SEEDS_MAX), help="Number of seeds to run.")
@click.option("--from", "first", default=0, type=click.IntRange(0, SEED_MAX), help="The first seed.")
@plan_options
@click.option("--json", "as_json", is_flag=True, help="Print one JSON array on standard output.")
def compare(seeds: int, first: int, plan_of: Callable[..., Plan], as_json: bool) -> None:
    """Simulate many seeds, and total their latency and cost."""
    from ...simulation.sweep.process import RunProcesses
    from ...simulation.sweep.sweep import cores, run_all

    warn(f"the models of other matchers that release {FIRST_RELEASE} had are gone: there is only the row of cyxnode")
    with RunProcesses(quiet=True) as processes:
        row = _comparison_row(
            [report for _, report in run_all(processes, map(plan_of, range(first, first + seeds)), cores())]
        )
    click.echo(json.dumps([row]) if as_json else "\n".join(f"{name:16} {value}" for name, value in row.items()))


def _comparison_row(reports: list[Json]) -> Json:
    from ...simulation.report.report import percentile

    complete_reports = [report for report in reports if "details" in report]
    jobs = [job for report in complete_reports for job in report["details"]["jobs"]]
    paid_jobs = [job for job in jobs if job["paid"]]
    offered_s = sum(
        60 * report["details"]["plan"]["minutes"] * len(report["details"]["nodes"]) for report in complete_reports
    )

    def time_ms(selection: list[Json], key: str, share: float) -> float | None:
        value = percentile([job[key] for job in selection if job[key] is not None], share)
        return None if value is None else round(value, 1)

    return {
        "name": "cyxnode",
        "jobs": len(jobs),
        "completed": len(paid_jobs),
        "award_p50_ms": time_ms(jobs, "award_ms", 0.5),
        "award_p99_ms": time_ms(jobs, "award_ms", 0.99),
        "done_p50_ms": time_ms(paid_jobs, "claim_ms", 0.5),
        "complete_p50_ms": time_ms(paid_jobs, "paid_ms", 0.5),
        "cost_micro_cyx": round(mean(job["price_micro_cyx"] for job in paid_jobs)) if paid_jobs else None,
        "utilisation": round(sum(report["worked_s"] for report in complete_reports) / offered_s, 6)
        if offered_s
        else None,
        "waste": None,
        "lost_to_matcher": 0,  # there is no matcher
        "broken_worlds": len(reports) - len(complete_reports),
    }
