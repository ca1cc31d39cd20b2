"""`moe_launches_of_dense`: launches per layer in a QLoRA step of Qwen3-30B-A3B, against those of Qwen3-8B.

A launch is a kernel, a library call or a copy on the mock GPU (`make mock-cuda`), which routes tokens to the experts.
Both models take one row in bf16, with NF4 weights and rank 16, and without CUDA graphs. A layer's share is the
difference between a deeper and a shallower model. Neither recomputes its activations. `loop` is the same
with the plain mode's loop over the experts, and `short` with a shorter row, whose groups of experts are smaller.

Both passes count. The deeper model has three layers and the shallower one a single layer, so the difference is halved.
The mock routes by a fixed random distribution, in which the busiest of 128 experts gets five times the mean. A real
router may be more skewed, which adds groups.

    PYTHONPATH=benchmarks .venv/cuda/bin/python -m finetuning_parts.expert_launches
"""

from __future__ import annotations

import json
import os
from typing import TYPE_CHECKING, Any

from .memory import MOCK

if TYPE_CHECKING:
    from cyxnode.executor.steps.computation import Computation

TOKENS = 2_048
SHORT_TOKENS = 512
LAYERS = 1, 3


def _config(has_experts: bool, layers: int) -> Any:
    from transformers import Qwen3Config, Qwen3MoeConfig

    if has_experts:
        return Qwen3MoeConfig(num_hidden_layers=layers, head_dim=128, norm_topk_prob=True)
    return Qwen3Config(num_hidden_layers=layers, intermediate_size=12_288, num_key_value_heads=8)


def _computations(has_experts: bool, tokens: int) -> list[Computation]:
    from cyxnode.executor.steps.computation import Computation
    from support.training.vram_peaks import GPU

    from .shapes import lora_order

    orders = (lora_order(_config(has_experts, layers), 1, tokens, "bf16", "nf4", rank=16) for layers in LAYERS)
    return [Computation(checked, GPU, MOCK["vram_bytes"], has_jury=False) for checked in orders]


def _launches_per_layer(computations: list[Computation]) -> float:
    import mock_cuda

    launches = []
    for compute in computations:
        for _ in range(2):  # the first warms up
            mock_cuda.take_counts()
            compute.attempt(compute.first, 0)
        launches.append(mock_cuda.take_counts().launches)
    return (launches[1] - launches[0]) / (LAYERS[1] - LAYERS[0])


def measure() -> dict[str, Any]:
    """Return the ratios and the launch counts. Call this with the Python of `.venv/cuda`, before torch is imported."""
    import mock_cuda
    from cyxnode.executor.device.determinism import configure_environment, pin_torch

    os.environ[mock_cuda.VARIABLE] = json.dumps(MOCK)
    mock_cuda.reset()
    configure_environment()
    pin_torch()
    from cyxnode.executor.kernels.expert_grouping import without_expert_groups

    figures: dict[str, Any] = {}
    counts = {}
    for suffix, tokens in ("", TOKENS), ("_short", SHORT_TOKENS):
        dense = counts[f"dense{suffix}"] = _launches_per_layer(_computations(False, tokens))
        computations = _computations(True, tokens)
        counts[f"moe{suffix}"] = _launches_per_layer(computations)
        with without_expert_groups():
            counts[f"moe_loop{suffix}"] = _launches_per_layer(computations)
        for name in "moe", "moe_loop":
            figures[f"{name}_launches_of_dense{suffix}"] = round(counts[name + suffix] / dense, 2)
    return figures | {"launches_per_layer": counts}


if __name__ == "__main__":
    print(json.dumps(measure()))
