"""Measures how long reading data takes, against the libraries that a user would otherwise call.

- `csv`: a million clean rows, against `pyarrow.csv.read_csv`. Five columns have numbers, one of them with gaps, and
  two have classes.
- `displayed`: the same table as a German spreadsheet shows it, with amounts, percentages, decimal commas and dates.
- `workbook`: a sheet of 50,000 rows, against one pass of openpyxl in read-only mode.
- `photos`: `cyxnode data add` of 2,000 photos at 64 pixels, against a script that loops with Pillow's `draft`.
- `lines`: the lines of prepare/readers and prepare/datasets.

Each reading is a process of its own, and the fastest of three counts. Tables are measured in CPU time, after a small
file has loaded the modules. Photos are measured by the clock, from the start of the process to its end.

    .venv/bin/python benchmarks/tables.py [--json] [--only csv displayed] [--rows N]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import date, timedelta
from pathlib import Path
from typing import Any

import numpy as np
from openpyxl import Workbook
from PIL import Image
from reporting.store import ROOT, changed_options, store_result

GOALS = {
    "csv_of_pyarrow": 2.5,
    "displayed_of_pyarrow": 6,
    "workbook_of_openpyxl": 1.2,
    "photos_of_pillow": 1,
    "lines": 12_000,
}
COLUMNS = ("rooms", "area", "price", "share", "score", "town", "kind")
GERMAN_MARKS = str.maketrans(",.", ".,")
ROWS_PER_SHEET_ROW = 20
ROWS_PER_PHOTO = 500
PHOTO_SIZE = (1_600, 1_200)
READERS = {
    "cyxnode": "from cyxnode.prepare.readers.load import load as read",
    "pyarrow": """
from pyarrow import csv
def read(path):
    return csv.read_csv(path, parse_options=csv.ParseOptions(delimiter=";" if "displayed" in path else ","))
""",
    "openpyxl": """
from openpyxl import load_workbook
def read(path):
    for row in load_workbook(path, read_only=True, data_only=True).active.iter_rows(values_only=True):
        pass
""",
}
TIMER = """
import json, sys, time
from pathlib import Path

read(sys.argv[1])
start_s = time.process_time()
table = read(sys.argv[2])
cpu_s = time.process_time() - start_s
peak_kb = int(Path("/proc/self/status").read_text().split("VmHWM:")[1].split()[0])
sums = {name: float(table[name][table[name] == table[name]].sum(dtype="f8")) for name in sys.argv[3:]}
print(json.dumps({"cpu_s": cpu_s, "peak_mb": peak_kb / 1024, "sums": sums}))
"""
PILLOW_LOOP = """
import sys
from pathlib import Path
import numpy as np
from PIL import Image, ImageOps

arrays = []
for path in sorted(Path(sys.argv[1]).rglob("*.jpg")):
    with Image.open(path) as image:
        image.draft("RGB", (64, 64))
        arrays.append(np.asarray(ImageOps.fit(image.convert("RGB"), (64, 64))))
np.save(sys.argv[2], np.stack(arrays))
"""


def table_rows(count: int) -> list[list[Any]]:
    """Return the rows of the table. Every 50th score is missing."""
    numbers = np.random.default_rng(0).integers(0, (9, 3_000, 10**8, 1_000, 10**6, 200, 3), (count, len(COLUMNS)))
    kinds = ("flat", "house", "other")
    return [
        [rooms, area, cents / 100, share / 1000, score / 1e4 if score % 50 else None, f"town {town}", kinds[kind]]
        for rooms, area, cents, share, score, town, kind in numbers.tolist()
    ]


def write_plain(path: Path, rows: list[list[Any]]) -> None:
    lines = (",".join("" if value is None else str(value) for value in row) for row in [COLUMNS, *rows])
    path.write_text("\n".join(lines) + "\n")


def write_displayed(path: Path, rows: list[list[Any]]) -> None:
    days = [f"{date(2015, 1, 13) + timedelta(day):%d.%m.%Y}" for day in range(3_650)]
    with path.open("w", encoding="utf-8") as file:
        file.write(";".join([*COLUMNS, "day"]) + "\n")
        for number, (rooms, area, price, share, score, *classes) in enumerate(rows):
            cells = [str(cell).translate(GERMAN_MARKS) for cell in (rooms, area, f"{price:,.2f} €", f"{share:.1%}")]
            score_cell = "k.A." if score is None else f"{score:.4f}".translate(GERMAN_MARKS)
            file.write(";".join([*cells, score_cell, *classes, days[number * 37 % len(days)]]) + "\n")


def write_workbook(path: Path, rows: list[list[Any]]) -> None:
    workbook = Workbook()
    for row in [COLUMNS, *rows]:
        workbook.active.append(row)
    workbook.save(path)


def read_once(reader: str, *arguments: object) -> dict[str, Any]:
    """Read a table in a new process, and return the CPU time, the peak memory and the sums of some columns."""
    command = [sys.executable, "-W", "ignore", "-c", READERS[reader] + TIMER, *map(str, arguments)]
    result: dict[str, Any] = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return result


def measure_table(
    path: Path, write: Callable[[Path, list[list[Any]]], None], reference: str, count: int, repeats: int
) -> dict[str, Any]:
    """Return the figures of one table. Raises SystemExit if cyxnode reads other numbers than were written."""
    rows = table_rows(count)
    small_path = path.with_stem(f"small_{path.stem}")
    write(small_path, rows[:20])
    write(path, rows)
    sums = {name: sum(row[place] or 0 for row in rows) for place, name in enumerate(COLUMNS[:5])}
    results = []
    reference_results = []
    for _ in range(repeats):  # The readers take turns, so that other load meets both.
        results.append(read_once("cyxnode", small_path, path, *sums))
        reference_results.append(read_once(reference, small_path, path))
    if not np.allclose(list(results[0]["sums"].values()), list(sums.values()), rtol=1e-6):
        raise SystemExit(f"the sums of {path.name} are {results[0]['sums']}, and not {sums}")
    cpu_s = min(result["cpu_s"] for result in results)
    return {
        f"{path.stem}_of_{reference}": cpu_s / min(result["cpu_s"] for result in reference_results),
        f"{path.stem}_cpu_s": cpu_s,
        f"{path.stem}_peak_mb": min(result["peak_mb"] for result in results),
    }


def write_photos(folder: Path, count: int) -> None:
    """Write JPEG files in two classes. Ten smooth pictures with some grain are repeated."""
    rng = np.random.default_rng(0)
    for name in ("cats", "dogs"):
        (folder / name).mkdir(parents=True)
    paths = [folder / ("cats", "dogs")[number % 2] / f"{number}.jpg" for number in range(count)]
    for path in paths[:10]:
        picture = Image.fromarray(rng.integers(0, 240, (30, 40, 3), np.uint8)).resize(PHOTO_SIZE)
        grain = rng.integers(0, 12, (*PHOTO_SIZE[::-1], 1))
        Image.fromarray(np.minimum(np.asarray(picture) + grain, 255).astype(np.uint8)).save(path, quality=85)
    for number, path in enumerate(paths[10:]):
        path.write_bytes(paths[number % 10].read_bytes())


def clock_s(*command: object) -> float:
    start_s = time.perf_counter()
    subprocess.run(list(map(str, command)), stdout=subprocess.DEVNULL, check=True)
    return time.perf_counter() - start_s


def measure_photos(folder: Path, count: int, repeats: int) -> dict[str, Any]:
    photos = folder / "photos"
    write_photos(photos, count)
    program = Path(sys.executable).with_name("cyxnode")
    times_s = []
    reference_times_s = []
    for number in range(repeats):
        times_s.append(clock_s(program, "data", "add", photos, "--size", 64, "--home", folder / f"home{number}"))
        reference_times_s.append(clock_s(sys.executable, "-c", PILLOW_LOOP, photos, folder / "photos.npy"))
    return {"photos_of_pillow": min(times_s) / min(reference_times_s), "photos_s": min(times_s)}


def count_lines() -> dict[str, Any]:
    paths = [path for name in ("readers", "datasets") for path in (ROOT / "prepare" / name).rglob("*.py")]
    return {"lines": sum(len(path.read_bytes().splitlines()) for path in paths)}


def main() -> int:
    """Print and store the figures. Return 1 if one misses its goal."""
    parts = ("csv", "displayed", "workbook", "photos", "lines")
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--rows", type=int, default=1_000_000, help="the sheet and the photos shrink in proportion")
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    rows = options.rows
    repeats = options.repeats
    figures: dict[str, Any] = {}
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        if "csv" in options.only:
            figures |= measure_table(folder / "csv.csv", write_plain, "pyarrow", rows, repeats)
        if "displayed" in options.only:
            figures |= measure_table(folder / "displayed.csv", write_displayed, "pyarrow", rows, repeats)
        if "workbook" in options.only:
            sheet_rows = rows // ROWS_PER_SHEET_ROW
            figures |= measure_table(folder / "workbook.xlsx", write_workbook, "openpyxl", sheet_rows, repeats)
        if "photos" in options.only:
            figures |= measure_photos(folder, rows // ROWS_PER_PHOTO, repeats)
    if "lines" in options.only:
        figures |= count_lines()
    store_result("tables", figures, **changed_options(parser, options, "rows"))
    lines = (f"{key:24} {round(value, 2)}" for key, value in figures.items())
    print(json.dumps(figures, indent=1) if options.json else "\n".join(lines))
    return int(any(figures.get(key, 0) > goal for key, goal in GOALS.items()))


if __name__ == "__main__":
    sys.exit(main())
