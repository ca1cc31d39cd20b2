"""Measures the time and memory that reading a CSV file of a million rows takes, also with an older version.

The table has numbers and classes. `plain` writes its numbers as Python does, and `displayed` as a German spreadsheet
does, with thousands, currencies, percentages and gaps. Each reading is a process of its own, and the fastest counts.

Five columns have numbers, one of them with gaps, and two have classes. The least CPU time of three readings counts.

    git archive COMMIT --prefix=old/ | tar -x -C /tmp
    .venv/bin/python benchmarks/tables.py [--json] [--old /tmp/old] [--rows N]
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import numpy as np
from reporting.store import ROOT, changed_options, store_result

SLOWDOWN_MAX = 1.2
COLUMNS = ("rooms", "area", "price", "share", "score", "town", "kind")
GERMAN_MARKS = str.maketrans(",.", ".,")
READER = """
import json, sys, time
from pathlib import Path
from cyxnode.prepare.readers.load import load

start_s = time.process_time()
columns = load(sys.argv[1])
cpu_s = time.process_time() - start_s
peak_kb = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
sums = [float(column[column == column].sum(dtype="f8")) for column in columns.values()]
code = sys.modules[load.__module__].__file__
print(json.dumps({"cpu_s": cpu_s, "peak_mb": peak_kb / 1024, "sums": sums, "code": code}))
"""


def write_tables(folder: Path, rows: int) -> None:
    """Write the same table as `plain.csv` and `displayed.csv`."""
    rng = np.random.default_rng(0)
    limits = (9, 3_000, 10**8, 1_000, 10**6, 200, 3)
    with (folder / "plain.csv").open("w") as plain, (folder / "displayed.csv").open("w", encoding="utf-8") as displayed:
        plain.write(",".join(COLUMNS) + "\n")
        displayed.write(";".join(COLUMNS) + "\n")
        for rooms, area, cents, share, score, town, kind in rng.integers(0, limits, (rows, len(limits))).tolist():
            classes = [f"town {town}", ("flat", "house", "other")[kind]]
            cells = [str(rooms), str(area), f"{cents / 100:.2f}", f"{share / 1000:.3f}", f"{score / 1e4:.4f}"]
            displayed_cells = [str(rooms), f"{area:,}", f"{cents / 100:,.2f} €", f"{share / 10:.1f}%", cells[4]]
            displayed_cells = [cell.translate(GERMAN_MARKS) for cell in displayed_cells]
            if score % 50 == 0:
                cells[4] = ""
                displayed_cells[4] = "k.A."
            plain.write(",".join(cells + classes) + "\n")
            displayed.write(";".join(displayed_cells + classes) + "\n")


def read_once(checkout: Path, path: Path) -> dict[str, Any]:
    """Read a file with the code of a checkout, and return the CPU time, the peak memory and the columns' sums."""
    environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
    command = [sys.executable, "-W", "ignore", "-c", READER, str(path)]
    output = subprocess.run(command, env=environment, cwd=path.parent, stdout=subprocess.PIPE, check=True).stdout
    result: dict[str, Any] = json.loads(output)
    if not Path(result.pop("code")).is_relative_to(checkout):
        raise SystemExit(f"{checkout} has no src/cyxnode")
    return result


def main() -> int:
    """Print and store the figures. Return 1 if the readings differ, or the plain file has become too slow."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--old", type=Path, help="a checkout of the version to compare with")
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    readings = {"plain": (ROOT, "plain.csv"), "displayed": (ROOT, "displayed.csv")}
    if options.old:
        readings["old_plain"] = (options.old.resolve(), "plain.csv")
    results: dict[str, list[dict[str, Any]]] = {name: [] for name in readings}
    with tempfile.TemporaryDirectory() as folder:
        write_tables(Path(folder), options.rows)
        for _ in range(options.repeats):  # The readings take turns, so that other load meets them all.
            for name, (checkout, file_name) in readings.items():
                results[name].append(read_once(checkout, Path(folder, file_name)))
    sums = [result["sums"] for runs in results.values() for result in runs]
    figures: dict[str, Any] = {"rows": options.rows, "same_values": bool(np.allclose(sums, sums[0], rtol=1e-9))}
    for name, runs in results.items():
        figures |= {f"{name}_{key}": min(result[key] for result in runs) for key in ("cpu_s", "peak_mb")}
    if options.old:
        figures["slowdown"] = figures["plain_cpu_s"] / figures["old_plain_cpu_s"]
    store_result("tables", figures, **changed_options(parser, options, "rows"))
    lines = (f"{key:20} {round(value, 2) if isinstance(value, float) else value}" for key, value in figures.items())
    print(json.dumps(figures, indent=1) if options.json else "\n".join(lines))
    return int(not figures["same_values"] or figures.get("slowdown", 1) > SLOWDOWN_MAX)


if __name__ == "__main__":
    sys.exit(main())
