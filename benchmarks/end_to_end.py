"""Measures what a fine-tuning job costs from the command to the adapter, compared with TRL and PEFT.

Each module of `finetuning_parts/` that is named in PARTS states its method. The parts download SmolLM2-135M-Instruct,
and `roofline` needs `make mock-cuda`. Together they take about an hour.

    .venv/bin/python benchmarks/end_to_end.py [--json] [--only PART ...]

The README's job trains a LoRA of SmolLM2-135M for 45 steps in float32, and its one juror shares the worker's cores.
Both sides use the CPU's fastest instruction set. CPU times leave out waiting for the network and the chain.
"""

from __future__ import annotations

import argparse
import json
import sys
from contextlib import redirect_stdout
from importlib import import_module
from pathlib import Path

from reporting.store import store_result

PARTS = ("wall_clock", "reruns", "sweep", "whole_job", "real_steps", "claim_cost", "large_data", "roofline")
LIMITS = {
    "wall_of_trl": 0.6,
    "unverified_wall_of_trl": 0.75,
    "short_finetune_of_trl": 0.7,
    "rerun_wall_of_trl": 0.6,
    "rerun_preparation_of_first": 0.2,
    "sweep_of_trl": 0.65,
    "step_of_floor": 2,
    "trial_in_steps": 4,
    "claim_wall_in_steps": 10,
    "job_of_trl": 2.5,
    "unverified_job_of_trl": 1.5,
    "step_of_trl": 0.65,
    "claim_in_steps": 10,
    "upload_of_file": 1.5,
    "disk_of_file": 3,
    "buyer_peak_gb": 1,
    "roofline_of_peft": 0.6,
}


def main() -> int:
    """Print and store the figures. Return 1 if a target is missed."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    options = parser.parse_args()
    sys.path.append(str(Path(__file__).parents[1] / "tests"))  # for the model hub on loopback
    figures: dict[str, float] = {}
    with redirect_stdout(sys.stderr):
        for part in options.only:
            figures |= import_module(f"finetuning_parts.{part}").measure()
    figures = {name: round(value, 3) for name, value in figures.items()}
    store_result("end_to_end", figures)
    if options.json:
        print(json.dumps(figures, indent=2))
    else:
        for name, value in figures.items():
            print(f"{name}: {value}" + (f" (at most {LIMITS[name]})" if name in LIMITS else ""))
    return int(any(figures.get(name, 0) > limit for name, limit in LIMITS.items()))


if __name__ == "__main__":
    sys.exit(main())
