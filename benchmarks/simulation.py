"""What a large world costs: 200 nodes for ten virtual minutes under the default faults, with 20 jobs.

.venv/bin/python benchmarks/simulation.py [--json] [--peers 200] [--seed 1]
"""

from __future__ import annotations

import argparse
import json
import os
import platform
import resource
import sys

from cyxnode.simulation.plan import Plan
from cyxnode.simulation.sweep.process import RunProcesses

CPU_S = 120
MEMORY_MIB = 500


def main() -> int:
    """Play it in a process of its own, so that its memory is its own."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--peers", type=int, default=200)
    parser.add_argument("--seed", type=int, default=1)
    options = parser.parse_args()
    plan = Plan(seed=options.seed, peers=options.peers, minutes=10.0, jobs=20, faults="default")
    with RunProcesses(quiet=True) as worlds:
        report = worlds.play(plan)
    memory_mib = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss // 1024
    figures = {
        "machine": platform.machine(),
        "load_average_1min": round(os.getloadavg()[0], 1),
        "memory_mib": memory_mib,
        **{name: value for name, value in report.items() if name != "details"},
    }
    if options.json:
        print(json.dumps(figures))
    else:
        print(f"{plan.command()}\n{report['cpu_seconds']} CPU s (target {CPU_S}), {memory_mib} MiB ({MEMORY_MIB})")
    return int(report["cpu_seconds"] > CPU_S or memory_mib > MEMORY_MIB or bool(report["invariants_violated"]))


if __name__ == "__main__":
    sys.exit(main())
