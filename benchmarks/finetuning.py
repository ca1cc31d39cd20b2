"""Measures the VRAM, padding, kernel launches and CPU time of `cyxnode finetune`.

Each module of `finetuning_parts/` states its method. Memory and launches are measured on the mock GPU, which needs
`make mock-cuda`. `--cards` adds which GPU fits which model.

    .venv/bin/python benchmarks/finetuning.py [--json] [--cards] [--only PART ...]

The mock routes tokens to experts at random, and a real router may be more skewed, which adds launches.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from finetuning_parts import memory, small_cards, tokens, trl_time
from reporting.store import store_result

HERE = Path(__file__).parent
LIMITS = {
    "peak_gb_bf16": 22,
    "peak_gb_nf4": 11,
    "peak_of_announced": 1.05,
    "llama_8b_gb": 7,
    "qwen_30b_moe_gb": 19,
    "gpt_oss_20b_gb": 14.5,
    "tokens_per_useful_token": 1.05,
    "time_of_trl": 1.05,
    "launches_of_plain": 0.05,
    "moe_launches_of_dense": 3,
}
MINIMUMS = {"tokens_in_11_gb": 24_000}


def measure_on_mock_gpu(part: str, *arguments: str) -> dict[str, Any]:
    """Run a part in a process with PyTorch's CUDA build and the mock GPU, and return its figures."""
    python = Path(sys.prefix, "cuda", "bin", "python")
    if not python.exists():
        sys.exit("error: there is no mock GPU (fix: make mock-cuda)")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(HERE), str(HERE.parent / "src")])}
    process = subprocess.run(
        [python, "-m", f"finetuning_parts.{part}", *arguments], env=environment, stdout=subprocess.PIPE, check=True
    )
    figures: dict[str, Any] = json.loads(process.stdout)
    return figures


def compare_with_trl() -> dict[str, Any]:
    """Return the worker's CPU time relative to TRL's fastest setting, and the times behind that ratio."""
    times = {name: round(ms, 2) for name, ms in trl_time.ms_per_useful_token().items()}
    fastest = min(times[name] for name in trl_time.TRL_SETTINGS)
    return {"time_of_trl": round(times["cyxnode"] / fastest, 2), "ms_per_useful_token": times}


PARTS: dict[str, Callable[[], dict[str, Any]]] = {
    "memory": lambda: measure_on_mock_gpu("memory"),
    **{key: partial(measure_on_mock_gpu, "small_cards", key) for key in small_cards.KEYS},
    "tokens": lambda: {
        "tokens_per_useful_token": round(tokens.tokens_per_useful_token(), 3),
        "tokens_per_useful_token_batch_size_4": round(tokens.tokens_per_useful_token(4), 3),
    },
    "trl": compare_with_trl,
    "launches": lambda: measure_on_mock_gpu("launches"),
    "expert_launches": lambda: measure_on_mock_gpu("expert_launches"),
}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--cards", action="store_true")
    parser.add_argument("--only", nargs="*", choices=list(PARTS), default=list(PARTS))
    options = parser.parse_args()
    figures = {key: value for name in options.only for key, value in PARTS[name]().items()}
    if options.cards:
        figures["cards"] = memory.cards()
    store_result("finetuning", figures)
    if options.json:
        print(json.dumps(figures, indent=2))
    else:
        for key, value in figures.items():
            for name, figure in value.items() if isinstance(value, dict) else [(key, value)]:
                print(f"{name}: {figure}" + (f" (at most {LIMITS[name]})" if name in LIMITS else ""))
    is_too_low = any(figures.get(key, minimum) < minimum for key, minimum in MINIMUMS.items())
    return int(is_too_low or any(figures.get(key, 0) > limit for key, limit in LIMITS.items()))


if __name__ == "__main__":
    sys.exit(main())
