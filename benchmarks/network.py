"""Measures the network: transfers, gossip, idle nodes and a large simulated market.

Each module of `network_parts/` is one part. It states its method, and its `measure()` returns its figures.

    .venv/bin/python benchmarks/network.py [--json] [--only PART ...]
"""

from __future__ import annotations

import argparse
import json
import sys
from contextlib import redirect_stdout
from importlib import import_module
from pathlib import Path

from reporting.store import store_result

FOLDER = Path(__file__).parent
sys.path.insert(0, str(FOLDER.parent / "tests"))

PARTS = {
    path.stem: import_module(f"network_parts.{path.stem}").measure
    for path in sorted(FOLDER.glob("network_parts/[!_]*.py"))
}
UPPER_LIMITS = {
    "simulated_of_real_bytes": 1.4,
    "job_kb_per_node": 40,
    "idle_mb_per_day": 40,
    "idle_written_mb_per_day": 10,
    "idle_cpu_percent": 0.4,
}
LOWER_LIMITS = {"blob_of_tcp": 0.8, "simulated_of_real_bytes": 0.7, "settled_of_1000_peers": 1}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    options = parser.parse_args()
    figures = dict[str, float]()
    with redirect_stdout(sys.stderr):
        for part in options.only:
            figures |= PARTS[part]()
    figures = {name: round(value, 3) for name, value in figures.items()}
    missed = [name for name, bound in UPPER_LIMITS.items() if figures.get(name, bound) > bound]
    missed += [name for name, bound in LOWER_LIMITS.items() if figures.get(name, bound) < bound]
    store_result("network", figures)
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        for name, value in figures.items():
            print(f"{name:28} {value}{'  MISSED' if name in missed else ''}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
