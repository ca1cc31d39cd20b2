"""`llama_8b_gb`, `qwen_30b_moe_gb`, `gpt_oss_20b_gb` and `tokens_in_11_gb`: QLoRAs of rank 16 on the smallest GPU.

Each job has one example per step, and runs on a mock GPU (`make mock-cuda`) that has just the least memory free with
which a node bids. A worker loads it, runs its trial, trains two steps and evaluates. The figure is the peak that
PyTorch's allocator reserves, without CUDA's context. If memory runs out, the GPU grows in steps of 2.5 %. With a jury,
the trial includes float32 and perturbed runs. `ram_gb` is the RAM that the worker requires for the job, and
`ram_peak_gb` the measured growth of its resident memory, which omits the weights that it reads from mapped files.

`tokens_in_11_gb` is the first length of a descending list that a node accepts and runs in 11 GB. Its trial leaves out
the comparison with the plain mode, which is too slow on the mock, and which a worker skips if memory runs out.

    PYTHONPATH=benchmarks .venv/cuda/bin/python -m finetuning_parts.small_cards [KEY ...]
"""

from __future__ import annotations

import ctypes
import gc
import json
import os
import re
import sys
from collections import deque
from collections.abc import Collection
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from .memory import MOCK

if TYPE_CHECKING:
    from cyxnode.executor.steps.order import CheckedOrder

KEYS = "llama_8b_gb", "tokens_in_11_gb", "qwen_30b_moe_gb", "gpt_oss_20b_gb"
TOKENS = 2_048
LENGTHS = {False: (24_576, 22_528, 16_384, 8_192), True: (10_240, 8_192, 4_096)}  # without and with a jury
LONG_CONTEXT_GB = 11
STEPS = 2


def _order(key: str, tokens: int) -> CheckedOrder:
    from transformers import GptOssConfig, Qwen3MoeConfig

    from .shapes import MODELS, lora_order

    configs = {
        "llama_8b_gb": MODELS["Llama 3.1 8B"],
        "qwen_30b_moe_gb": Qwen3MoeConfig(num_hidden_layers=48, head_dim=128, norm_topk_prob=True),
        "gpt_oss_20b_gb": GptOssConfig(
            num_hidden_layers=24, num_local_experts=32, quantization_config={"quant_method": "mxfp4"}
        ),
    }
    return lora_order(configs[key], 1, tokens, "bf16", "nf4", rank=16)


def _status_bytes(name: str) -> int:
    return 1_024 * int(re.findall(rf"{name}:\s+(\d+)", Path("/proc/self/status").read_text())[0])


def _work(checked: CheckedOrder, card_bytes: int, has_jury: bool) -> int:
    """Do a worker's part on a GPU with `card_bytes` free, and return the RAM that it requires."""
    from cyxnode.executor.device.startup import keep_large_blocks_whole
    from cyxnode.executor.steps.computation import Computation
    from cyxnode.executor.steps.offloading import WorkerMemory
    from cyxnode.executor.steps.trainer import Trainer
    from cyxnode.executor.training.work import VRAM_SHARE
    from support.training.vram_peaks import GPU, trial

    memory = WorkerMemory(card_bytes, card_bytes, sys.maxsize)
    compute = Computation(
        checked,
        GPU,
        int(VRAM_SHARE * card_bytes),
        has_jury=has_jury,
        memory=memory,
        notify=lambda notice: print(notice, file=sys.stderr),
    )
    keep_large_blocks_whole()
    trial(compute)
    deque(Trainer(compute, bytes_max=0, has_jury=has_jury).train(STEPS), maxlen=0)
    return compute.offloading.host_bytes if compute.offloading else 0


def measure_job(checked: CheckedOrder, *, has_jury: bool) -> dict[str, float]:
    """Return a job's announced and measured memory on the smallest GPU that runs it."""
    import torch

    import mock_cuda
    from cyxnode.executor.steps.offloading import offloaded_bytes
    from cyxnode.executor.steps.order import memory_bytes
    from cyxnode.protocol.errors import DeviceFailed
    from support.training.vram_peaks import GROWTH

    usual_bytes = memory_bytes(checked, has_jury=has_jury)
    card_bytes = announced_bytes = offloaded_bytes(checked, usual_bytes, has_jury=has_jury) or usual_bytes
    while True:
        gc.collect()
        torch._C._cuda_clearCublasWorkspaces()
        torch.cuda.empty_cache()
        torch.cuda.reset_peak_memory_stats()
        mock_cuda.configure(taken_bytes=mock_cuda.settings().vram_bytes - card_bytes)
        ctypes.CDLL(None).malloc_trim(0)
        Path("/proc/self/clear_refs").write_text("5")  # resets VmHWM
        resident_bytes = _status_bytes("VmRSS")
        try:
            ram_bytes = _work(checked, card_bytes, has_jury)
            break
        except (DeviceFailed, torch.OutOfMemoryError) as error:
            if "out of memory" not in str(error):
                raise
            print(f"{card_bytes / 1e9:.2f} GB are too few: {error}", file=sys.stderr, flush=True)
        card_bytes = int(GROWTH * card_bytes)
    sizes = {
        "reserved": torch.cuda.max_memory_reserved(),
        "allocated": torch.cuda.max_memory_allocated(),
        "announced": announced_bytes,
        "without_offloading": usual_bytes,
        "ram": ram_bytes,
        "ram_peak": _status_bytes("VmHWM") - resident_bytes,
    }
    return {f"{name}_gb": round(size / 1e9, 2) for name, size in sizes.items()}


def _longest_context(has_jury: bool) -> tuple[int, dict[str, float]]:
    for tokens in LENGTHS[has_jury]:
        with patch("cyxnode.executor.training.trial.has_plainer_kernels", return_value=False):
            job = measure_job(_order("llama_8b_gb", tokens), has_jury=has_jury)
        if max(job["reserved_gb"], job["announced_gb"]) <= LONG_CONTEXT_GB:
            return tokens, job
    return 0, {}


def measure(keys: Collection[str]) -> dict[str, Any]:
    """Return each figure, the same `with_jury`, and their `details`. Call this before torch is imported."""
    import mock_cuda
    from cyxnode.executor.device.determinism import configure_environment, pin_torch

    os.environ[mock_cuda.VARIABLE] = json.dumps(MOCK)
    mock_cuda.reset()
    configure_environment()
    pin_torch()
    figures: dict[str, Any] = {}
    for key in keys:
        checked = None if key == "tokens_in_11_gb" else _order(key, TOKENS)
        for name, has_jury in (key, False), (f"{key}_with_jury", True):
            if checked is None:
                figures[name], job = _longest_context(has_jury)
            else:
                job = measure_job(checked, has_jury=has_jury)
                figures[name] = job["reserved_gb"]
            figures[f"{name}_details"] = job
            print(name, figures[name], job, file=sys.stderr, flush=True)
    return figures


if __name__ == "__main__":
    print(json.dumps(measure(sys.argv[1:] or KEYS)))
