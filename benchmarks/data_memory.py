"""The buyer's memory while each kind of source is read, split and packed, at two sizes of data.

Each run is a process of its own. The figure is the growth of its anonymous memory (RssAnon), sampled every 5 ms. Pages
of scratch files are not counted, since the system can drop them at any time. Sources that the user holds in memory
are there before the measurement begins.

    .venv/bin/python benchmarks/data_memory.py [--mib 256] [--kinds csv,npz] [--json]
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import numpy as np

MIB, WIDTH, FACTOR = 1024**2, 512, 3  # an example has WIDTH float32; the larger run has FACTOR times the data
GROWTH_MAX_SHARE = 0.1  # of the additional data
BLOCK = 1_024


def blocks(rows: int) -> Iterator[Any]:
    block = np.random.default_rng(0).integers(10, size=(BLOCK, WIDTH))
    return (block for _ in range(rows // BLOCK))


def write_csv(path: Path, rows: int) -> None:
    rows //= 2  # whole numbers are read as int64
    text = "".join(",".join(map(str, row)) + "\n" for row in next(blocks(BLOCK)).tolist())
    with path.open("w") as file:
        file.write(",".join(["y", *(f"c{place}" for place in range(1, WIDTH))]) + "\n")
        file.writelines(text for _ in range(rows // BLOCK))


def write_parquet(path: Path, rows: int) -> None:
    import pyarrow
    from pyarrow import parquet

    x = pyarrow.FixedSizeListArray.from_arrays(next(blocks(BLOCK)).astype(np.float32).reshape(-1), WIDTH)
    table = pyarrow.table({"a": x, "y": ["ash", "oak"] * (BLOCK // 2)})
    parquet.write_table(pyarrow.concat_tables([table] * (rows // BLOCK)), path)


def write_npz(path: Path, rows: int) -> None:
    np.savez(path, x=np.broadcast_to(np.float32(1), (rows, WIDTH)), y=np.zeros(rows, int))


def write_pictures(path: Path, rows: int) -> None:
    from PIL import Image

    (path / "a").mkdir(parents=True)
    Image.new("RGB", (256, 256), "grey").save(path / "a" / "first.png")
    for number in range(rows * WIDTH * 4 // (3 * 256**2)):
        (path / "a" / f"{number}.png").hardlink_to(path / "a" / "first.png")


def write_text(path: Path, rows: int) -> None:
    path.write_text("a" * (rows * WIDTH * 4 // 128))


FILES: dict[str, Callable[[Path, int], None]] = {
    "csv": write_csv, "parquet": write_parquet, "npz": write_npz, "pictures": write_pictures, "txt": write_text,
}  # fmt: skip
KINDS = (*FILES, "arrays", "pandas", "hugging face", "dataset", "loader")


class Augmented:
    """Examples that differ each time."""

    def __init__(self, rows: int) -> None:
        self._rows = rows

    def __len__(self) -> int:
        return self._rows

    def __getitem__(self, at: int) -> tuple[Any, int]:
        import torch

        return torch.rand(WIDTH), at % 2


def source_of(kind: str, path: Path, rows: int) -> dict[str, Any]:
    """The settings of a Job."""
    import datasets
    import pandas
    import torch

    match kind:
        case "arrays":
            return {"data": (np.ones((rows, WIDTH), np.float32), np.zeros(rows, int))}
        case "pandas":
            return {"data": pandas.DataFrame(np.ones((rows, WIDTH), np.float32)), "target": "0"}
        case "hugging face":
            return {"data": datasets.Dataset.from_parquet(str(path), cache_dir=str(path.parent)), "target": "y"}
        case "dataset":
            return {"data": Augmented(rows // 2)}
        case "loader":
            return {"data": torch.utils.data.DataLoader(Augmented(rows // 2), 256, shuffle=True)}  # type: ignore[arg-type]
    return {"data": path, "target": "y" if kind in ("csv", "parquet") else None}


def anonymous_mib() -> float:
    return int(Path("/proc/self/status").read_text().partition("RssAnon:")[2].split()[0]) / 1024


def measure(kind: str, path: Path, rows: int) -> float:
    from torch import nn

    from cyxnode.executor.data.plan import training_blob
    from cyxnode.frontend.jobs.data import training_data
    from cyxnode.frontend.jobs.definition import Job
    from cyxnode.frontend.jobs.recipe import Recipe

    job = Job(model=nn.Identity(), recipe=Recipe(epochs=2), **source_of(kind, path, rows))
    samples = [anonymous_mib()]
    done = threading.Event()

    def watch() -> None:
        while not done.wait(0.005):
            samples.append(anonymous_mib())

    threading.Thread(target=watch, daemon=True).start()
    data = training_data(job)
    training_blob(data.train, data.plan)
    done.set()
    return round(max(samples) - samples[0])


def run(kind: str, mib: int) -> float:
    rows = mib * MIB // (4 * WIDTH)
    ending = "parquet" if kind == "hugging face" else kind
    with tempfile.TemporaryDirectory(prefix="cyxnode-bench-") as folder:
        path = Path(folder, f"data.{ending}")
        if ending in FILES:
            FILES[ending](path, rows)
        command = [sys.executable, __file__, "--one", kind, str(path), str(rows)]
        return float(subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.split()[-1])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--mib", type=int, default=256)
    parser.add_argument("--kinds", default=",".join(KINDS))
    parser.add_argument("--one", nargs=3, help="measure one run, in this process")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if options.one:
        print(measure(options.one[0], Path(options.one[1]), int(options.one[2])))
        return 0
    sizes = options.mib, FACTOR * options.mib
    grown = {kind: [run(kind, mib) for mib in sizes] for kind in options.kinds.split(",")}
    passed = {kind: large - small <= GROWTH_MAX_SHARE * (sizes[1] - sizes[0]) for kind, (small, large) in grown.items()}
    if options.json:
        print(json.dumps({"data_mib": sizes, "grown_mib": grown, "passed": passed}, indent=1))
    for kind, (small, large) in {} if options.json else grown.items():
        verdict = "pass" if passed[kind] else "FAIL"
        print(f"{kind}: {small:.0f} MiB for {sizes[0]} MiB of data, {large:.0f} MiB for {sizes[1]}: {verdict}")
    return 0 if all(passed.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
