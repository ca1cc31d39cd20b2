"""`wall_of_trl` and `unverified_wall_of_trl`: the README's fine-tuning by the clock, against a plain TRL script.

Each command is timed from its start until it has written the adapter and exited. Both train a LoRA of rank 8 on
SmolLM2-135M for 45 steps of four chats, in float32 on all cores, so the machine must be otherwise idle. TRL runs
between the two jobs, without activation checkpointing. The network is that of `studio --local`, whose one juror shares
the worker's cores. Starting it does not count, and both sides find the model in their caches.
"""

from __future__ import annotations

import json
import subprocess
import sys
import time
from pathlib import Path

from quote import DATA, MODEL, finetune, new_network

TRL_SCRIPT = Path(__file__).with_name("trl_script.py")


def measure() -> dict[str, float]:
    """Return the ratios with and without a jury, and the seconds of the three commands."""
    from huggingface_hub import hf_hub_download

    hf_hub_download(MODEL, "model.safetensors")
    with new_network() as home:
        one_chat = home / "one_chat.jsonl"
        one_chat.write_text(DATA.read_text().splitlines()[0])
        finetune(home, "--max-steps", "1", "--output", str(home / "first"), data=one_chat)  # The nodes get the model.
        verified_s = _job_seconds(home, has_jury=True)
        start_s = time.monotonic()
        subprocess.run([sys.executable, "-P", TRL_SCRIPT, MODEL, DATA, home / "trl"], check=True, stdout=sys.stderr)
        trl_s = time.monotonic() - start_s
        unverified_s = _job_seconds(home, has_jury=False)
    return {
        "wall_of_trl": verified_s / trl_s,
        "unverified_wall_of_trl": unverified_s / trl_s,
        "wall_s": verified_s,
        "unverified_wall_s": unverified_s,
        "trl_wall_s": trl_s,
    }


def _job_seconds(home: Path, *, has_jury: bool) -> float:
    adapter = home / ("verified" if has_jury else "unverified")
    start_s = time.monotonic()
    result = finetune(home, "--output", str(adapter), *(() if has_jury else ("--no-jury",)), data=DATA)
    elapsed_s = time.monotonic() - start_s
    if bool(result["verified_by"]) != has_jury or not (adapter / "adapter_model.safetensors").exists():
        raise RuntimeError(f"the job did not end as ordered: {json.dumps(result)}")
    return elapsed_s
