"""Turns a workload into a worker's order, or into the training loop that a PyTorch user would write."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import torch
from torch import Tensor
from torch.nn import functional

from cyxnode.executor.data.columns import Columns
from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.device.transfers import transfers_for
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.prepare.capture.capture import capture
from cyxnode.prepare.jobs.order import Recipe, order_of
from cyxnode.protocol.units import Precision

from .models import Workload

RATE = 0.001
DECAY = 0.01


def loss_of(output: Tensor, target: Tensor) -> Tensor:
    """Return the cross entropy over the last dimension."""
    return functional.cross_entropy(output.flatten(0, -2), target.flatten())


def order_for(workload: Workload, batch: int, epochs: int, precision: Precision) -> CheckedOrder:
    """Return the order that a worker would receive, without checking that jurors could verify it."""
    recipe = Recipe(epochs=epochs, learning_rate=RATE, weight_decay=DECAY, clip=workload.clip, precision=precision)
    captured = capture(workload.model, loss_of, (workload.x[:batch], workload.y[:batch]), precision=precision)
    examples = Columns({"x": workload.x.numpy(), "y": workload.y.numpy()}, as_tuple=True)
    return check_order(*order_of(captured, examples, None, recipe))


def plain_loop(workload: Workload, batch: int, device: torch.device, precision: Precision) -> Callable[[int], None]:
    """Return a function that trains a given number of steps with fused AdamW, and never reads the loss.

    On a CPU it gathers shuffled batches. For a GPU the batches are ready in pinned memory, as a DataLoader's processes
    would leave them.
    """
    model = workload.model.to(device).train()
    weights = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer = torch.optim.AdamW(weights, lr=RATE, weight_decay=DECAY, fused=True)
    pinned = [
        transfers_for(device).host_empty(tensor.shape, tensor.dtype).copy_(tensor)
        for tensor in (workload.x, workload.y)
    ]

    def batches(steps: int) -> Iterator[list[Tensor]]:
        shuffled = torch.randperm(len(workload.x))
        for first in range(0, steps * batch, batch):
            rows = slice(first, first + batch)
            yield [column[shuffled[rows] if device.type == "cpu" else rows] for column in pinned]

    def run(steps: int) -> None:
        with _torch_defaults():
            for x, y in batches(steps):
                with torch.autocast(device.type, torch.bfloat16, enabled=precision == "bf16"):
                    loss = loss_of(model(x.to(device, non_blocking=True)), y.to(device, non_blocking=True))
                optimizer.zero_grad()
                loss.backward()
                if workload.clip:
                    torch.nn.utils.clip_grad_norm_(weights, workload.clip)
                optimizer.step()

    return run


@contextmanager
def _torch_defaults() -> Iterator[None]:
    """Allow nondeterministic kernels for a while, because a plain loop does not pay for determinism."""
    threads = torch.get_num_threads()
    torch._C._set_deterministic_algorithms(False, warn_only=False)
    torch.backends.cudnn.deterministic = False
    try:
        yield
    finally:
        pin_torch()
        torch.set_num_threads(threads)
