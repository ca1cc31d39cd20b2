"""`peak_gb_bf16`, `peak_gb_nf4` and `peak_of_announced`: the VRAM that PyTorch's CUDA allocator reserves for the
worker, the trial, a juror of whole states or a juror of slices, whichever is most. It needs `make mock-cuda`.

Each runs on a mock GPU that has just the announced memory free; if that is too little, the GPU grows in steps of 2.5 %.
`allocated_gb` is the peak of the tensors alone, which no allocator could undercut. CUDA's context is not counted.

    PYTHONPATH=benchmarks .venv/cuda/bin/python -m finetuning_parts.memory
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING
from unittest.mock import patch

if TYPE_CHECKING:
    from cyxnode.executor.steps.order import CheckedOrder

sys.path.append(str(Path(__file__).parents[2] / "tests"))  # last, or it would hide the compiled `mock_cuda`

MOCK = {"card": "4090", "numbers": False, "vram_bytes": 100 * 10**9}
BF16 = "Llama 3.1 8B, 2 x 2,048, bf16"
NF4 = "Llama 3.1 8B, 2 x 2,048, NF4"
CARDS_GIB = 8, 12, 16, 24
TOKENS = 2_048, 8_192, 32_768


def orders() -> Iterator[tuple[str, CheckedOrder]]:
    """Yield named LoRA jobs, dominated by frozen weights and activations, and full training jobs with large states."""
    from workloads import models
    from workloads.loops import order_for

    from .shapes import MODELS, STEPS, lora_order, unquantized

    large = lora_order(MODELS["Llama 3.1 8B"], 2, 2_048, "bf16", "nf4")
    yield NF4, large
    yield BF16, unquantized(large)
    yield "Llama 3.2 1B, 1 x 8,192, bf16", lora_order(MODELS["Llama 3.2 1B"], 1, 8_192, "bf16", None)
    yield "Llama 3.2 1B, 4 x 512, float32", lora_order(MODELS["Llama 3.2 1B"], 4, 512, "float32", None)
    gpt = models.gpt(4, width=768, blocks=6, context=1_024, vocabulary=8_192)
    yield "GPT of 56M, 4 x 1,024, bf16, all weights", order_for(gpt, 4, STEPS, "bf16")
    # The search for parameters without a gradient takes minutes, and does not affect memory.
    with patch("cyxnode.prepare.capture.capture.find_zero_gradients", lambda *_: ()):
        resnet = order_for(models.resnet18(48, side=224), 48, STEPS, "float32")
    yield "ResNet-18, 48 x 224 x 224, float32", resnet


def measure() -> dict[str, object]:
    """Return the peaks of each job. Call this with the Python of `.venv/cuda`, before torch is imported."""
    import mock_cuda
    from cyxnode.executor.device.determinism import configure_environment, pin_torch

    os.environ[mock_cuda.VARIABLE] = json.dumps(MOCK)
    mock_cuda.reset()
    configure_environment()
    pin_torch()
    from cyxnode.executor.steps.order import memory_bytes
    from support.training.vram_peaks import juror, peaks, sampling_juror, trial, worker

    jobs: dict[str, dict[str, float]] = {}
    for name, checked in orders():
        announced_bytes = memory_bytes(checked)
        role_peaks = {
            role.__name__: peaks(checked, role, announced_bytes) for role in (worker, trial, juror, sampling_juror)
        }
        sizes = {"announced": announced_bytes, **{role: reserved for role, (reserved, _) in role_peaks.items()}}
        sizes |= dict(zip(("peak", "allocated"), map(max, *role_peaks.values()), strict=True))
        jobs[name] = {f"{key}_gb": round(size / 1e9, 2) for key, size in sizes.items()}
        print(name, jobs[name], file=sys.stderr, flush=True)
    return {
        "peak_gb_bf16": jobs[BF16]["peak_gb"],
        "peak_gb_nf4": jobs[NF4]["peak_gb"],
        "peak_of_announced": round(max(job["peak_gb"] / job["announced_gb"] for job in jobs.values()), 3),
        "memory": jobs,
    }


def cards() -> dict[str, str]:
    """Return each default LoRA's announced memory, and the smallest GPU on which a juror offers that much."""
    from cyxnode.executor.sandbox.capacity import JUDGING_VRAM_SHARE, _rounded
    from cyxnode.executor.steps.order import memory_bytes

    from .shapes import MODELS, lora_order, unquantized

    requirements = {}
    capacities = {f"{gib} GiB": _rounded(int(JUDGING_VRAM_SHARE * (gib << 30))) for gib in CARDS_GIB}
    for model in MODELS:
        for tokens in TOKENS:
            quantized = lora_order(MODELS[model], 1, tokens, "bf16", "nf4")
            for name, size in (("bf16", memory_bytes(unquantized(quantized))), ("NF4", memory_bytes(quantized))):
                card = next((card for card, capacity in capacities.items() if size <= capacity), "none")
                requirements[f"{model}, {tokens:,} tokens, {name}"] = f"{size / 1e9:.1f} GB: {card}"
    return requirements


if __name__ == "__main__":
    print(json.dumps(measure()))
