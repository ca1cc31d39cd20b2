"""The README's fine-tuning by the clock: against a plain TRL script, and divided into trial, steps and claim.

Each command is timed from its start until it has written the adapter and exited. Both train a LoRA of rank 8 on
SmolLM2-135M for 45 steps of four chats, in float32 on all cores, so the machine must be otherwise idle. TRL runs
between the two jobs, without activation checkpointing. The network is that of `studio --local`, whose one juror shares
the worker's cores. Starting it does not count, and both sides find the model in their caches. The cache of
captures is emptied before each job, so both are first runs.

The worker's log divides the verified job. A step includes its hashing and its checkpoint. The trial is all the time
from the bid to the last step that the 45 steps do not explain, and the claim is the rest until the command exits.
Each figure is the median of three runs.

The trial therefore includes loading the model. A step's floor is the time of its matrix products with frozen weights
alone (`step_floor.py`). In a profile, other arithmetic takes almost as long again: the LoRA's products, attention,
norms, activations and the output layer. The rest is dispatch, hashing and the checkpoint.
"""

from __future__ import annotations

import json
import shutil
import statistics
import subprocess
import sys
import time
from datetime import datetime
from pathlib import Path

from quote import DATA, MODEL, finetune, new_network

from cyxnode.client.training.captures.store import CACHE_FOLDER

TRL_SCRIPT = Path(__file__).with_name("trl_script.py")
FLOOR_SCRIPT = Path(__file__).with_name("step_floor.py")
RUNS = 3
STEPS = 45
STEPS_BEFORE_FIRST_REPORT = 2  # A step is hashed, and so reported, while the next one is computed.


def measure() -> dict[str, float]:
    """Return the ratios, and the seconds from which they follow."""
    with new_network() as home:
        give_nodes_the_model(home)
        runs = [_run(home, home / f"run{number}") for number in range(RUNS)]
    return {name: statistics.median(run[name] for run in runs) for name in runs[0]}


def give_nodes_the_model(home: Path) -> None:
    """Download the model for TRL, and run a small job for which the nodes download it."""
    from huggingface_hub import hf_hub_download

    hf_hub_download(MODEL, "model.safetensors")
    one_chat = home / "one_chat.jsonl"
    one_chat.write_text(DATA.read_text().splitlines()[0])
    finetune(home, "--max-steps", "1", "--output", str(home / "first"), data=one_chat)


def time_trl(output: Path, **options: object) -> float:
    """Run `trl_script.py` with those of its options that have a value, and return its seconds."""
    flags = [f"--{name}={value}" for name, value in options.items() if value is not None]
    start_s = time.monotonic()
    subprocess.run([sys.executable, "-P", TRL_SCRIPT, MODEL, DATA, output, *flags], check=True, stdout=sys.stderr)
    return time.monotonic() - start_s


def _run(home: Path, output: Path) -> dict[str, float]:
    floor_s = float(subprocess.check_output([sys.executable, "-P", FLOOR_SCRIPT]))
    verified = _time_job(home, output / "verified", has_jury=True)
    trl_s = time_trl(output / "trl")
    unverified_s = _time_job(home, output / "unverified", has_jury=False)["exit"]
    step_s = (verified["computed"] - verified["first progress"]) / (STEPS - STEPS_BEFORE_FIRST_REPORT)
    figures = {
        "wall_of_trl": verified["exit"] / trl_s,
        "unverified_wall_of_trl": unverified_s / trl_s,
        "step_of_floor": step_s / floor_s,
        "trial_in_steps": (verified["computed"] - verified["bid"]) / step_s - STEPS,
        "claim_wall_in_steps": (verified["exit"] - verified["computed"]) / step_s,
        "wall_s": verified["exit"],
        "unverified_wall_s": unverified_s,
        "trl_wall_s": trl_s,
        "preparation_wall_s": verified["bid"],
        "step_wall_s": step_s,
        "step_floor_s": floor_s,
    }
    print(json.dumps({name: round(value, 3) for name, value in figures.items()}))
    return figures


def _time_job(home: Path, adapter: Path, *, has_jury: bool) -> dict[str, float]:
    """Run the job. Return the seconds from the command's start to its "exit", and to each event that a node logged."""
    shutil.rmtree(home / CACHE_FOLDER, ignore_errors=True)
    start_s = time.time()
    result = finetune(home, "--output", str(adapter), *(() if has_jury else ("--no-jury",)), data=DATA)
    times_s = {"exit": time.time() - start_s}
    if bool(result["verified_by"]) != has_jury or not (adapter / "adapter_model.safetensors").exists():
        raise RuntimeError(f"the job did not end as ordered: {json.dumps(result)}")
    return times_s | event_times(home, result["job_id"], start_s)


def event_times(home: Path, job_id: str, start_s: float) -> dict[str, float]:
    """Return the seconds from `start_s` to each event of a job that a node has logged."""
    times_s = {}
    (log,) = home.rglob("node.log")
    for line in log.read_text().splitlines():
        if job_id in line and line.startswith("{"):
            entry = json.loads(line)
            times_s[entry["event"]] = datetime.fromisoformat(entry["timestamp"]).timestamp() - start_s
    return times_s
