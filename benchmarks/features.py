"""Times features as whole commands, by the clock, against the plain script that a user would write instead.

Each command runs in turns with its script from `feature_parts/`, and a figure is the ratio of their medians. A key that
begins with `small_` has a small input, where the start of the process counts most. The network is a new local one,
whose juror shares the worker's cores. Models are in their caches, and the data is random.

chats: `finetune --dry-run` on 50,000 and on 60 conversations, against `datasets.map` with the chat template in batches.

train, predict: `submit train` for three epochs, and `submit predict`, with an MLP of 300,000 weights on 200,000 and on
2,000 rows, against a loop in PyTorch.

export: `export` of a LoRA to a folder, against PEFT's `merge_and_unload`. The models are SmolLM2-135M and one with the
shape of Llama-3.2-1B and random weights, and `export_of_peft` is the worse ratio.

views: The slowest of the commands that only show something, in seconds.

simulation: `sim run` with 200 peers and 40 jobs, and with 20 peers and 4 jobs, against the five minutes in which jobs
are submitted. The run goes on until all have settled.

python-chats, python-train, python-predict, python-export: The same inputs and plain scripts, against a new process that
calls `cyxnode.estimate`, `train`, `predict` or `export`. Unlike a command, it cannot tune its own imports.

gateway-chats, gateway-train: The same, against a process that uploads the data to the running gateway, which captures
in a child. It waits for the studio's quote of the chats, or posts the MLP as a graph and downloads its weights.

The studio exports by the command, and its check of a file of chats is timed in `studio.py`.
Fine-tuning is timed in `end_to_end.py`, tables in `tables.py`, scripts in `scripts.py`, and chats in `serving.py`.
All parts need an otherwise idle machine, and a round of all takes about half an hour.

    .venv/bin/python benchmarks/features.py [--json] [--only PART ...] [--rounds 3]
"""

from __future__ import annotations

import json
import random
import runpy
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
from quote import CYXNODE, MODEL, new_network
from reporting.command import option_parser, report_figures

from cyxnode.client.training.captures.store import CACHE_FOLDER

LIMITS = {
    "chats_of_datasets": 0.8,
    "predict_of_torch": 1.3,
    "train_of_torch": 1.1,
    "export_of_peft": 0.7,
    "simulation_of_real_time": 0.3,
    "slowest_view_s": 1.5,
}
SCRIPTS = Path(__file__).with_name("feature_parts")
VIEWS = ("market nodes", "market models", "queue", "status", "wallet balance", "job list")
CHAT_COUNTS = {"small_": 60, "": 50_000}
ROW_COUNTS = {"small_": 2_000, "": 200_000}
SIMULATED_S = 300
OFFLINE_PARTS = ("chats", "export", "python-export", "simulation")
Words = Sequence[str | Path]


def script(name: str, *arguments: str) -> Words:
    return [sys.executable, "-P", SCRIPTS / name, *arguments]


@dataclass(frozen=True)
class Stopwatch:
    """Times commands in `folder`, where they write below `out/`."""

    folder: Path
    home: Path
    rounds: int

    def seconds(self, command: Words) -> float:
        for earlier in (self.folder / "out", self.home / CACHE_FOLDER):
            shutil.rmtree(earlier, ignore_errors=True)
        (self.folder / "out").mkdir()
        start_s = time.monotonic()
        subprocess.run(command, cwd=self.folder, stdout=sys.stderr, stdin=subprocess.DEVNULL, check=True)
        return time.monotonic() - start_s

    def median_s(self, command: Words) -> float:
        return statistics.median(self.seconds(command) for _ in range(self.rounds))

    def compare(self, feature: str, reference: str, ours: Words, plain: Words) -> dict[str, float]:
        """Return the ratio of a command of cyxnode to a plain script, and the seconds of both."""
        commands = [*ours, "--home", self.home], plain
        rounds = [[self.seconds(command) for command in commands] for _ in range(self.rounds)]
        ours_s, plain_s = map(statistics.median, zip(*rounds, strict=True))
        return {f"{feature}_of_{reference}": ours_s / plain_s, f"{feature}_s": ours_s, f"plain_{feature}_s": plain_s}


def measure_chats(feature: str, ours: Words, stopwatch: Stopwatch) -> dict[str, float]:
    generator = random.Random(0)
    words = sorted(set(Path(__file__).parents[1].joinpath("LICENSE").read_text().split()))

    def message(role: str, word_count: int) -> dict[str, str]:
        return {"role": role, "content": " ".join(generator.choices(words, k=word_count))}

    figures = {}
    for size, count in CHAT_COUNTS.items():
        chats = ({"messages": [message("user", 30), message("assistant", 80)]} for _ in range(count))
        (stopwatch.folder / "chats.jsonl").write_text("".join(json.dumps(chat) + "\n" for chat in chats))
        figures |= stopwatch.compare(size + feature, "datasets", ours, script("map_chats.py", MODEL, "chats.jsonl"))
    return figures


def measure_mlp(action: str, feature: str, ours: Words, stopwatch: Stopwatch) -> dict[str, float]:
    from safetensors.torch import save_file

    generator = np.random.default_rng(0)
    job = runpy.run_path(shutil.copy(SCRIPTS / "mlp.py", stopwatch.folder))
    save_file(job["model"].state_dict(), stopwatch.folder / "weights.safetensors")
    figures = {}
    for size, count in ROW_COUNTS.items():
        rows = generator.normal(size=(count, 64)).astype(np.float32)
        np.savez(stopwatch.folder / "rows.npz", x=rows, y=generator.integers(10, size=count))
        figures |= stopwatch.compare(size + feature, "torch", ours, script("mlp_loop.py", action))
    return figures


def measure_export(feature: str, ours: Words, stopwatch: Stopwatch) -> dict[str, float]:
    stopwatch.seconds(script("random_llama.py", MODEL, "llama"))
    models = {"small_": MODEL, "large_": str(stopwatch.folder / "llama")}
    figures = {}
    for size, model in models.items():
        stopwatch.seconds(script("random_adapter.py", model, "adapter"))
        figures |= stopwatch.compare(size + feature, "peft", ours, script("merge_adapter.py", model, "adapter"))
    return figures | {f"{feature}_of_peft": max(figures[f"{size}{feature}_of_peft"] for size in models)}


def measure_views(stopwatch: Stopwatch) -> dict[str, float]:
    times_s = {view: stopwatch.median_s([CYXNODE, *view.split(), "--home", stopwatch.home]) for view in VIEWS}
    return {"slowest_view_s": max(times_s.values())} | {f"{view.replace(' ', '_')}_s": times_s[view] for view in VIEWS}


def measure_simulation(stopwatch: Stopwatch) -> dict[str, float]:
    figures = {}
    for feature, peers in {"small_simulation": 20, "simulation": 200}.items():
        options = f"--peers={peers}", f"--jobs={peers // 5}", f"--minutes={SIMULATED_S / 60}"
        figures[f"{feature}_of_real_time"] = stopwatch.median_s([CYXNODE, "sim", "run", *options]) / SIMULATED_S
    return figures


TRAIN = (CYXNODE, "submit", "train", "mlp.py", "--epochs=3", "--output=out/trained")
PREDICT = (CYXNODE, "submit", "predict", "mlp.py", "--weights=weights.safetensors", "--output=out/predictions.npy")
PARTS: dict[str, Callable[[Stopwatch], dict[str, float]]] = {
    "chats": partial(measure_chats, "chats", [CYXNODE, "finetune", MODEL, "chats.jsonl", "--dry-run"]),
    "export": partial(measure_export, "export", [CYXNODE, "export", "adapter", "--output", "out/merged"]),
    "simulation": measure_simulation,
    "train": partial(measure_mlp, "train", "train", TRAIN),
    "predict": partial(measure_mlp, "predict", "predict", PREDICT),
    "views": measure_views,
    "python-chats": partial(measure_chats, "python_chats", script("by_python.py", "chats", MODEL)),
    "python-export": partial(measure_export, "python_export", script("by_python.py", "export")),
    "python-train": partial(measure_mlp, "train", "python_train", script("by_python.py", "train")),
    "python-predict": partial(measure_mlp, "predict", "python_predict", script("by_python.py", "predict")),
    "gateway-chats": partial(measure_chats, "gateway_chats", script("by_gateway.py", "chats", MODEL)),
    "gateway-train": partial(measure_mlp, "train", "gateway_train", script("by_gateway.py", "train")),
}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = option_parser(__doc__, PARTS)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    figures: dict[str, float] = {}
    with tempfile.TemporaryDirectory(prefix="cyxnode-bench-") as folder:
        for name in options.only:
            with nullcontext(Path(folder, "home")) if name in OFFLINE_PARTS else new_network() as home:
                figures |= PARTS[name](Stopwatch(Path(folder), home, options.rounds))
    return report_figures("features", figures, {}, LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
