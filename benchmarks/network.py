"""Measures the network: transfers, gossip, idle nodes and a large simulated market.

Each module of `network_parts/` is one part. It states its method, and its `measure()` returns its figures.

    .venv/bin/python benchmarks/network.py [--json] [--only PART ...]
"""

from __future__ import annotations

import sys
from contextlib import redirect_stdout
from importlib import import_module
from pathlib import Path

from reporting.command import parse_options, report_figures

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
    options = parse_options(__doc__, PARTS)
    figures = dict[str, float]()
    with redirect_stdout(sys.stderr):
        for part in options.only:
            figures |= PARTS[part]()
    return report_figures("network", figures, LOWER_LIMITS, UPPER_LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
