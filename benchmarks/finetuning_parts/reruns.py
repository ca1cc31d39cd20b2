"""`short_finetune_of_trl`, `rerun_wall_of_trl` and `rerun_preparation_of_first`: a short run and its rerun.

The README's fine-tuning runs for three steps, with a jury and an empty cache of captures. TRL then trains three steps
as in `wall_clock.py`, and `job rerun --lr` repeats the first run. A preparation lasts from the command's start until
the worker logs its bid, so it includes connecting and announcing. The network and the models' caches are those of
`wall_clock.py`. Each figure is the median of three runs.

CPU seconds are those of the command's own process. Unlike the clock, they depend little on the machine's load.
"""

from __future__ import annotations

import json
import resource
import shutil
import statistics
import sys
import time
from pathlib import Path

from quote import DATA, MODEL, cyxnode, new_network

from cyxnode.client.training.captures.store import CACHE_FOLDER

from .wall_clock import event_times, give_nodes_the_model, time_trl

RUNS = 3
STEPS = 3


def measure(runs: int = RUNS) -> dict[str, float]:
    """Return the ratios, and the seconds from which they follow."""
    with new_network() as home:
        give_nodes_the_model(home)
        figures = [_run(home, f"run{number}") for number in range(runs)]
    return {name: statistics.median(run[name] for run in figures) for name in figures[0]}


def _run(home: Path, name: str) -> dict[str, float]:
    shutil.rmtree(home / CACHE_FOLDER, ignore_errors=True)
    first = _time_command(home, "finetune", MODEL, str(DATA), "--max-steps", str(STEPS), "--run-name", name)
    start_cpu_s = _children_cpu_s()
    trl_s = time_trl(home / name, steps=STEPS)
    trl_cpu_s = _children_cpu_s() - start_cpu_s
    rerun = _time_command(home, "job", "rerun", name, "--lr", "0.0001")
    figures = {
        "short_finetune_of_trl": first["exit"] / trl_s,
        "rerun_wall_of_trl": rerun["exit"] / trl_s,
        "rerun_preparation_of_first": rerun["bid"] / first["bid"],
        "rerun_wall_s": rerun["exit"],
        "rerun_preparation_s": rerun["bid"],
        "rerun_claim_s": rerun["exit"] - rerun["computed"],
        "rerun_cpu_s": rerun["cpu"],
        "first_wall_s": first["exit"],
        "first_preparation_s": first["bid"],
        "first_cpu_s": first["cpu"],
        "short_trl_wall_s": trl_s,
        "short_trl_cpu_s": trl_cpu_s,
    }
    print(json.dumps({name: round(value, 3) for name, value in figures.items()}), file=sys.stderr)
    return figures


def _time_command(home: Path, *arguments: str) -> dict[str, float]:
    """Run a fine-tuning. Return its "cpu" seconds, and those from its start to its "exit" and to the nodes' events."""
    start_s = time.time()
    start_cpu_s = _children_cpu_s()
    result = cyxnode(home, *arguments)
    times_s = {"exit": time.time() - start_s, "cpu": _children_cpu_s() - start_cpu_s}
    if not result["verified_by"] or not Path(result["adapter"], "adapter_model.safetensors").exists():
        raise RuntimeError(f"the job did not end as ordered: {json.dumps(result)}")
    return times_s | event_times(home, result["job_id"], start_s)


def _children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
