"""Builds the README's fine-tuning job in NF4, and repeats it with PEFT as a reference. It needs the extra `finetune`.

PEFT gets the order's batches, initial adapter and learning rates. Its frozen weights are rounded to NF4 but stay
dequantized, so it needs no bitsandbytes, and does less work per step than a real QLoRA.
"""

from __future__ import annotations

import time
from copy import deepcopy
from dataclasses import dataclass
from typing import Any

import torch
from peft import get_peft_model

from ...common.installer import HERE
from ...executor.program.nf4 import quantize
from ...executor.steps.computation import Computation
from ...executor.steps.order import CheckedOrder, check_order
from ...prepare.finetuning.base_model import BaseModel
from ...prepare.finetuning.lora import lora_job
from ...prepare.jobs.hub_weights import verified_file
from ...prepare.jobs.job import prepare
from ...prepare.jobs.quantization import nf4_layers
from ...prepare.spec import FinetuneSpec
from ...protocol.limits.shared import MICRO
from ...protocol.order import encode_order
from ...protocol.ports.compute import Order
from ...protocol.units import Precision

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
CHATS = HERE / "examples" / "chats.jsonl"


@dataclass(frozen=True, slots=True)
class ExampleJob:
    """The job as a worker receives it, and what PEFT needs to repeat it."""

    order: Order
    checked: CheckedOrder
    lora_config: Any


def example_job(precision: Precision) -> ExampleJob:
    """Prepare the job as `cyxnode finetune` does, and download the model. Raises LocalError or TransientError."""
    job = lora_job(MODEL, CHATS, FinetuneSpec(quantize="nf4"), {"precision": precision, "validation": 0})[0]
    prepared = prepare(job)
    blobs = {**prepared.blobs, **{file.cid: verified_file(file).data for file in prepared.order.hub_files}}
    model: Any = job.model
    order = Order(encode_order(prepared.order), blobs)
    return ExampleJob(order, check_order(prepared.order, blobs), model.peft_config["default"])


def train_with_peft(job: ExampleJob, device: torch.device) -> tuple[list[float], float]:
    """Train with PEFT, and return each step's loss and the total seconds, excluding a warm-up pass."""
    compute = Computation(job.checked, device)
    order = compute.order
    assert order.accumulation == 1, "the example takes one batch per step"
    model = _peft_model(job, compute)
    weights = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer = torch.optim.AdamW(weights)

    def backward(step: int) -> float:
        optimizer.zero_grad()
        with torch.autocast(device.type, torch.bfloat16, enabled=order.precision == "bf16"):
            loss = model(**compute.batches.get(step), use_cache=False).loss
        loss.backward()
        return float(loss.detach())

    backward(0)
    losses = []
    start_s = time.perf_counter()
    for step in range(order.steps):
        losses.append(backward(step))
        torch.nn.utils.clip_grad_norm_(weights, order.clip_micro / MICRO)
        settings = compute.optimizer(step).groups[0]
        optimizer.param_groups[0].update(lr=settings.rate, weight_decay=settings.decay)
        optimizer.step()
    return losses, time.perf_counter() - start_s


@torch.no_grad()
def _peft_model(job: ExampleJob, compute: Computation) -> Any:
    base = BaseModel(MODEL, None).stored(torch.bfloat16 if compute.precision == "bf16" else torch.float32)
    for layer in nf4_layers(base):  # on the CPU, so that the reference does not depend on our kernel
        weight = layer.weight
        weight.data = quantize([weight.flatten()], weight.shape, weight.dtype, weight.device).dequantize()
    model = get_peft_model(base, deepcopy(job.lora_config)).to(compute.device)
    for name, weight in model.named_parameters():
        if weight.requires_grad:
            weight.copy_(compute.first[f"w.{name}"])
    return model.train()
