"""`roofline_of_peft`: an ESTIMATE of the time of an 8B NF4 LoRA pass on an RTX 4090, against PEFT's. No GPU runs.

The operations of one forward and backward pass over 2,048 tokens are counted on the mock GPU (`make mock-cuda`). Each
takes the longest of: its FLOPs at 85 % of the card's peak (attention 60 %), its operands and results at 85 % of the
bandwidth, and 3 microseconds. Caches are ignored. Our own kernels count too, and so does the copy that `addmm` makes.

The peer is PEFT with gradient checkpointing, autocast and bf16 adapters. bitsandbytes is imitated by one kernel that
reads 4.5 bits and writes 16 for each weight. Our worker recomputes only what does not fit the card. Both take four
sequences of 512 tokens. Nearly all tokens are labelled, so skipping the others gains nothing here.
`roofline_of_peft_without_checkpointing` lets PEFT keep all activations, whether or not they fit the card.

    .venv/cuda/bin/python benchmarks/finetuning_parts/roofline.py
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

MOCK = {"card": "4090", "numbers": False, "vram_bytes": 100 * 10**9}
ROOT = Path(__file__).resolve().parents[2]


def measure() -> dict[str, float]:
    """Return the ratios for both GPUs and the figures behind them, counted in a process with the mock GPU."""
    python = Path(sys.prefix, "cuda", "bin", "python")
    if not python.exists():
        sys.exit("error: the roofline needs the mock GPU (fix: make mock-cuda)")
    process = subprocess.run([python, __file__], stdout=subprocess.PIPE, check=True)
    figures: dict[str, float] = json.loads(process.stdout)
    return figures


def _count() -> dict[str, float]:
    import mock_cuda
    from cyxnode.executor.device.determinism import configure_environment, pin_torch

    os.environ[mock_cuda.VARIABLE] = json.dumps(MOCK)
    mock_cuda.reset()
    configure_environment()
    pin_torch()
    sys.path += [str(ROOT / "benchmarks"), str(ROOT / "tests")]
    from finetuning_parts.operation_counts import CARDS, ROWS, TOKENS, count_peft, count_worker
    from finetuning_parts.shapes import MODELS, lora_order

    config = MODELS["Llama 3.1 8B"]
    workers = count_worker(lora_order(config, ROWS, TOKENS, "bf16", "nf4"))
    peft = count_peft(config)
    figures = {}
    for name, key in (("4090", "roofline_of_peft"), ("3060", "roofline_of_peft_3060")):
        worker_s = workers[name].seconds(CARDS[name])
        peft_s = peft.seconds(CARDS[name])
        figures |= {key: worker_s / peft_s, f"roofline_{name}_s": worker_s, f"roofline_peft_{name}_s": peft_s}
    plain_s = count_peft(config, checkpointing=False).seconds(CARDS["4090"])
    figures["roofline_of_peft_without_checkpointing"] = figures["roofline_4090_s"] / plain_s
    return {key: round(figure, 3) for key, figure in figures.items()}


if __name__ == "__main__":
    print(json.dumps(_count()))
