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

Fine-tuning is timed in `end_to_end.py`, tables in `tables.py`, scripts in `scripts.py`, and chats in `serving.py`.
All parts need an otherwise idle machine, and a round of all takes about a quarter of an hour.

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
SIMULATED_S = 300
Words = Sequence[str | Path]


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

    def compare(self, feature: str, reference: str, ours: Words, script: Words) -> dict[str, float]:
        """Return the ratio of a command of cyxnode to a plain script, and the seconds of both."""
        commands = [CYXNODE, *ours, "--home", self.home], [sys.executable, "-P", SCRIPTS / script[0], *script[1:]]
        rounds = [[self.seconds(command) for command in commands] for _ in range(self.rounds)]
        ours_s, plain_s = map(statistics.median, zip(*rounds, strict=True))
        return {f"{feature}_of_{reference}": ours_s / plain_s, f"{feature}_s": ours_s, f"plain_{feature}_s": plain_s}


def measure_chats(stopwatch: Stopwatch) -> dict[str, float]:
    generator = random.Random(0)
    words = sorted(set(Path(__file__).parents[1].joinpath("LICENSE").read_text().split()))

    def message(role: str, word_count: int) -> dict[str, str]:
        return {"role": role, "content": " ".join(generator.choices(words, k=word_count))}

    figures = {}
    for feature, count in {"small_chats": 60, "chats": 50_000}.items():
        chats = ({"messages": [message("user", 30), message("assistant", 80)]} for _ in range(count))
        (stopwatch.folder / "chats.jsonl").write_text("".join(json.dumps(chat) + "\n" for chat in chats))
        ours = ["finetune", MODEL, "chats.jsonl", "--dry-run"]
        figures |= stopwatch.compare(feature, "datasets", ours, ["map_chats.py", MODEL, "chats.jsonl"])
    return figures


def measure_mlp(stopwatch: Stopwatch, action: str, *options: str) -> dict[str, float]:
    from safetensors.torch import save_file

    generator = np.random.default_rng(0)
    job = runpy.run_path(shutil.copy(SCRIPTS / "mlp.py", stopwatch.folder))
    save_file(job["model"].state_dict(), stopwatch.folder / "weights.safetensors")
    figures = {}
    for feature, count in {f"small_{action}": 2_000, action: 200_000}.items():
        rows = generator.normal(size=(count, 64)).astype(np.float32)
        np.savez(stopwatch.folder / "rows.npz", x=rows, y=generator.integers(10, size=count))
        figures |= stopwatch.compare(feature, "torch", ["submit", action, "mlp.py", *options], ["mlp_loop.py", action])
    return figures


def measure_export(stopwatch: Stopwatch) -> dict[str, float]:
    stopwatch.seconds([sys.executable, "-P", SCRIPTS / "random_llama.py", MODEL, "llama"])
    figures = {}
    for feature, model in {"small_export": MODEL, "large_export": str(stopwatch.folder / "llama")}.items():
        stopwatch.seconds([sys.executable, "-P", SCRIPTS / "random_adapter.py", model, "adapter"])
        ours = ["export", "adapter", "--output", "out/merged"]
        figures |= stopwatch.compare(feature, "peft", ours, ["merge_adapter.py", model, "adapter"])
    return figures | {"export_of_peft": max(figures["small_export_of_peft"], figures["large_export_of_peft"])}


def measure_views(stopwatch: Stopwatch) -> dict[str, float]:
    times_s = {view: stopwatch.median_s([CYXNODE, *view.split(), "--home", stopwatch.home]) for view in VIEWS}
    return {"slowest_view_s": max(times_s.values())} | {f"{view.replace(' ', '_')}_s": times_s[view] for view in VIEWS}


def measure_simulation(stopwatch: Stopwatch) -> dict[str, float]:
    figures = {}
    for feature, peers in {"small_simulation": 20, "simulation": 200}.items():
        options = f"--peers={peers}", f"--jobs={peers // 5}", f"--minutes={SIMULATED_S / 60}"
        figures[f"{feature}_of_real_time"] = stopwatch.median_s([CYXNODE, "sim", "run", *options]) / SIMULATED_S
    return figures


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parts: dict[str, Callable[[Stopwatch], dict[str, float]]] = {
        "chats": measure_chats,
        "export": measure_export,
        "simulation": measure_simulation,
        "train": lambda stopwatch: measure_mlp(stopwatch, "train", "--epochs=3", "--output=out/trained"),
        "predict": lambda stopwatch: measure_mlp(
            stopwatch, "predict", "--weights=weights.safetensors", "--output=out/predictions.npy"
        ),
        "views": measure_views,
    }
    parser = option_parser(__doc__, parts)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    figures: dict[str, float] = {}
    with tempfile.TemporaryDirectory(prefix="cyxnode-bench-") as folder:
        for name in options.only:
            with new_network() if name in ("train", "predict", "views") else nullcontext(Path(folder, "home")) as home:
                figures |= parts[name](Stopwatch(Path(folder), home, options.rounds))
    return report_figures("features", figures, {}, LIMITS, as_json=options.json)


if __name__ == "__main__":
    sys.exit(main())
