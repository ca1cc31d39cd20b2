"""`launches_of_plain`: kernel launches, library calls and copies of one SmolLM2-135M LoRA step on the mock GPU, with
optimizer and hashing, against those of a plain PEFT loop. It needs `make mock-cuda`.

    .venv/cuda/bin/python benchmarks/finetuning_parts/launches.py
"""

from __future__ import annotations

import json
import mmap
import os
from collections import deque
from typing import TYPE_CHECKING
from unittest.mock import patch

if TYPE_CHECKING:
    from cyxnode.executor.steps.order import CheckedOrder

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
MOCK = {"card": "4090", "numbers": False}
ROWS = 4
WORDS = 220
DROPOUT = 0.05
FEWER_STEPS = 4
MORE_STEPS = 8


def lora_order() -> CheckedOrder:
    """Return the order that `cyxnode finetune` makes for conversations of equal length."""
    from huggingface_hub import hf_hub_download

    from cyxnode.executor.steps.order import check_order
    from cyxnode.prepare.finetuning.lora import lora_job
    from cyxnode.prepare.jobs.job import prepare
    from cyxnode.prepare.spec import FinetuneSpec

    turns = [{"role": "user", "content": "Go on."}, {"role": "assistant", "content": " go" * WORDS}]
    settings = {"precision": "bf16", "validation": 0, "epochs": 1, "batch_size": ROWS}
    job = lora_job(MODEL, [{"messages": turns}] * ROWS * MORE_STEPS, FinetuneSpec(dropout=DROPOUT), settings)[0]
    prepared_job = prepare(job)
    with open(hf_hub_download(MODEL, "model.safetensors"), "rb") as file:
        weights = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
    return check_order(prepared_job.order, {**prepared_job.blobs, prepared_job.order.hub_files[0].cid: weights})


def trainer_step(checked: CheckedOrder) -> tuple[float, int]:
    """Return the launches of one worker step, and the peak VRAM.

    The launches are the difference between a longer and a shorter run, which cancels the cost of starting.
    """
    import torch

    import mock_cuda
    from cyxnode.executor.steps.computation import Computation
    from cyxnode.executor.steps.trainer import Trainer
    from cyxnode.executor.training.work import VRAM_SHARE

    torch.cuda.empty_cache()
    torch.cuda.reset_peak_memory_stats()
    available = int(VRAM_SHARE * torch.cuda.mem_get_info()[0])
    compute = Computation(checked, torch.device("cuda", 0), available)
    launches = []
    for steps in (1, FEWER_STEPS, MORE_STEPS):  # the first warms up
        deque(Trainer(compute, bytes_max=0).train(steps), maxlen=0)
        launches.append(mock_cuda.take_counts().launches)
    return (launches[2] - launches[1]) / (MORE_STEPS - FEWER_STEPS), torch.cuda.max_memory_reserved()


def plain_step(tokens: int) -> int:
    """Return the launches of a PEFT step with autocast, gradient clipping and fused AdamW."""
    import torch
    from peft import LoraConfig, get_peft_model
    from transformers import AutoConfig, AutoModelForCausalLM

    import mock_cuda

    torch._C._set_deterministic_algorithms(False, warn_only=False)
    with torch.device("meta"):
        base = AutoModelForCausalLM.from_config(AutoConfig.from_pretrained(MODEL), dtype=torch.bfloat16)
        model = get_peft_model(base, LoraConfig(r=8, lora_dropout=DROPOUT, target_modules="all-linear"))
    model.to_empty(device="cuda").train().tie_weights()
    weights = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = torch.optim.AdamW(weights, fused=True)
    host = torch.ones(ROWS, tokens, dtype=torch.int64).pin_memory()
    for _ in range(2):
        mock_cuda.take_counts()
        batch = host.to("cuda", non_blocking=True)
        with torch.autocast("cuda", torch.bfloat16):
            loss = model(input_ids=batch, labels=batch, use_cache=False).loss
        loss.backward()
        torch.nn.utils.clip_grad_norm_(weights, 1.0)
        optimizer.step()
        optimizer.zero_grad()
    return int(mock_cuda.take_counts().launches)


def measure() -> dict[str, float]:
    """Return the launch counts. Call this with the Python of `.venv/cuda`, before torch is imported."""
    import mock_cuda
    from cyxnode.executor.device.determinism import configure_environment, pin_torch

    os.environ[mock_cuda.VARIABLE] = json.dumps(MOCK)
    os.environ["TORCH_DISABLE_NATIVE_JIT"] = "1"  # the mock runs no Triton kernel
    mock_cuda.reset()
    configure_environment()
    pin_torch()
    checked = lora_order()
    with patch("cyxnode.executor.steps.computation.STEPS_MIN", MORE_STEPS + 1):
        eager, eager_bytes = trainer_step(checked)
    graphed, graphed_bytes = trainer_step(checked)
    plain = plain_step(checked.program.training.graph.inputs[0].shape[-1])
    return {
        "launches_of_plain": round(graphed / plain, 4),
        "launches": graphed,
        "launches_without_graphs": eager,
        "launches_plain": plain,
        "graph_peak_of_eager": round(graphed_bytes / eager_bytes, 3),
    }


if __name__ == "__main__":
    print(json.dumps(measure()))
