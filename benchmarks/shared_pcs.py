"""Simulates weeks in which five people share two gaming PCs, with 8B fine-tunings and 20 Mbit/s lines.

    python benchmarks/shared_pcs.py [--json] [--weeks 50] [--first-seed 0] [--days 7] [--load 1]
        [--faults] [--real-intervals] [--keep DIR]

Every job that fits must deliver its true weights with no second command, and a free GPU may idle for at most 5 % of the
time in which it has a ready job. The exit code is 1 if a target is missed or an invariant is violated.

With --faults, the GPUs differ from their bids, slow down, crash and lose their memory to other programs, disks fill up,
and the chain runs on the PC that is off most nights. The targets then apply to started jobs and to running nodes.

Heartbeats and polls are slowed down as `weeks/intervals.py` lists, unless --real-intervals is given. With --keep, each
week's figures are saved in DIR, and a later run of the same code continues with the missing seeds.

A week has about 20 QLoRA jobs: single jobs of one to six hours, and sweeps of four to eight shorter ones. One PC has
half the speed of the other. Their owners play on most evenings, and switch them off on 50 % and 90 % of the nights,
sometimes by a power cut. Buyers detach, or follow a job on a laptop that is mostly closed. Each week begins without the
three base models of 16 GB. An adapter has 168 MB, and 503 MB with its optimizer state. Transfers, loading, trials,
replays and verification all take time.

A job has ended if all its steps were paid with no second command, and its weights are the true ones. A detached job's
result is fetched only after that, at the end of the week. A GPU idles if it neither computes nor loads a model,
although its owner leaves it free and it has a ready job. A job is ready if its contract is open, its base model is
downloaded, and it has steps left, even while it waits for a juror. The jobs ahead of a job are those of any one other
home that trained while it was ready and next for its own home.

In an average week with --faults, each PC has seven slowdowns, seven kills, three device errors, three times without
free VRAM and two with a full disk. Slowdowns and shortages last up to an hour.

The chain skips empty slots. A juror's registration lasts a day, and is withdrawn two minutes after its PC goes off.
--real-intervals restores all intervals and costs about 30 times as much, so use it on a short run, such as `--weeks 1
--first-seed 59 --days 0.2 --load 5`.

These are not modelled:

- Real GPUs. Speeds and the loading time of 45 s are estimates, and a verification always has enough VRAM beside a job.
- The time and disk space of checkpoints.
- The owner's rules and suspension. A game is a pause, and a night is a shutdown.
- Outages of the hub or a line; relays; cheaters; other releases.
- The minimum speeds of transfers, since a placeholder follows each transfer's delay. Simultaneous uploads to one PC do
  not slow each other.
- Capture, export, and a laptop that closes before its job is queued.
"""

from __future__ import annotations

import argparse
import json
import multiprocessing
import os
import sys
from collections import Counter
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from pathlib import Path

import structlog
from reporting.store import ROOT, changed_options, store_result
from weeks.calendar import DAY_S, HOUR_S, absences, submissions
from weeks.measures import Figures
from weeks.week import run_week

IDLE_SHARE_MAX = 0.05
SIMULATED_FOLDERS = ("benchmarks/weeks", "executor", "ledger", "p2p", "protocol", "scheduler", "simulation")


def code_digest() -> str:
    """Return a hash of the simulated code, so that the weeks of different versions are never mixed."""
    paths = sorted(path for folder in SIMULATED_FOLDERS for path in (ROOT / folder).rglob("*.py"))
    return sha256(b"".join(path.read_bytes() for path in paths)).hexdigest()[:12]


def week_figures(options: argparse.Namespace, folder: Path | None, seed: int) -> Figures:
    """Simulate one week, unless `folder` has its figures."""
    path = None if folder is None else folder / f"{seed}.json"
    if path is not None and path.exists():
        return json.loads(path.read_text())
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    commands = submissions(seed, options.days, options.load)
    figures = run_week(
        seed, commands, partial(absences, seed), real_intervals=options.real_intervals, has_faults=options.faults
    )
    if path is not None:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_suffix(".tmp").write_text(json.dumps(figures))
        path.with_suffix(".tmp").replace(path)
    jobs = figures["jobs"]
    progress = f"{jobs['ended']} of {jobs['fit']} jobs ended, {_idle_share(figures['gpu_seconds']):.1%} idle"
    print(f"seed {seed}: {progress}, {figures['cpu_s']:.0f} CPU seconds", file=sys.stderr)
    return figures


def _idle_share(gpu_seconds: Figures) -> float:
    return gpu_seconds["idle"] / max(1.0, gpu_seconds["ready"])


def totals(weeks: Sequence[Figures], *, has_faults: bool = False) -> Figures:
    """Add up the figures of several weeks."""

    def sums(key: str) -> Figures:
        names = dict.fromkeys(name for week in weeks for name in week[key])
        return {name: sum(week[key].get(name, 0) for week in weeks) for name in names}

    def entries(key: str) -> list[Figures]:
        return [{"seed": week["seed"], **entry} for week in weeks for entry in week[key]]

    jobs = sums("jobs")
    gpu_seconds = sums("gpu_seconds")
    jobs_ahead = Counter(count for week in weeks for count in week["jobs_ahead"])
    idle_or_not_started_s = gpu_seconds["idle"] + gpu_seconds["not_started"]
    promised_jobs = jobs["started" if has_faults else "fit"]
    have_all_ended = jobs["ended"] == promised_jobs and jobs["oversized_refused"] == jobs["oversized"]
    return {
        "weeks": len(weeks),
        "virtual_days": round(sum(week["virtual_s"] for week in weeks) / DAY_S, 1),
        "cpu_seconds": round(sum(week["cpu_s"] for week in weeks)),
        "absences": sums("absences"),
        "faults_in_jobs": sums("faults_in_jobs"),
        "jobs": jobs,
        "steps": sums("steps"),
        "stranded": entries("stranded"),
        "violated": entries("violated"),
        "gpu_hours": {name: round(seconds / HOUR_S, 2) for name, seconds in gpu_seconds.items()},
        "idle_share": _idle_share(gpu_seconds),
        "idle_or_loading_share": (gpu_seconds["idle"] + gpu_seconds["loading"]) / max(1.0, gpu_seconds["ready"]),
        "idle_or_not_started_share": idle_or_not_started_s / max(1, gpu_seconds["ready"] + gpu_seconds["not_started"]),
        "worst_week_idle_share": max(_idle_share(week["gpu_seconds"]) for week in weeks),
        "longest_idles": sorted(entries("long_idles"), key=lambda entry: -entry["seconds"])[:10],
        "jobs_by_jobs_of_one_home_ahead": {str(count): jobs_ahead[count] for count in sorted(jobs_ahead)},
        "most_jobs_of_one_home_ahead": max(jobs_ahead, default=0),
        "longest_use_in_a_game_s": round(max(week["longest_use_in_a_game_s"] for week in weeks)),
        "met": have_all_ended and _idle_share(gpu_seconds) <= IDLE_SHARE_MAX and not entries("violated"),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--weeks", type=int, default=50)
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--days", type=float, default=7.0, help="the days of each week on which jobs are submitted")
    parser.add_argument("--load", type=int, default=1, help="a multiplier for the number of submissions")
    parser.add_argument("--faults", action="store_true", help="add machine faults and a founder who sleeps")
    parser.add_argument("--real-intervals", action="store_true")
    parser.add_argument("--keep", type=Path, metavar="DIR")
    parser.add_argument("--max-concurrency", type=int, default=1)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.weeks, options.load, options.max_concurrency) < 1 or not 0 < options.days <= 7:
        parser.error("--weeks, --load and --max-concurrency must be at least 1, and --days above 0 and at most 7")
    intervals = "real" if options.real_intervals else "long"
    folder = (
        options.keep
        and options.keep / f"{code_digest()}-{options.days:g}-days-load-{options.load:g}-{intervals}-intervals"
    )
    if folder and options.faults:
        folder /= "faults"
    seeds = range(options.first_seed, options.first_seed + options.weeks)
    os.environ["PYTHONHASHSEED"] = "0"
    with multiprocessing.get_context("spawn").Pool(options.max_concurrency) as pool:
        weeks = pool.map(partial(week_figures, options, folder), seeds, chunksize=1)
    result = totals(weeks, has_faults=options.faults)
    store_result(
        "shared_pcs",
        result,
        **changed_options(parser, options, "faults", "weeks", "first_seed", "days", "load", "real_intervals"),
    )
    print(json.dumps(result, indent=None if options.json else 1))
    return int(not result["met"])


if __name__ == "__main__":
    sys.exit(main())
