"""One workload as a checked order, and as the loop that a PyTorch user would write."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import torch
from torch import Tensor, nn
from torch.nn import functional

from cyxnode.client.jobs.job import Job, prepare
from cyxnode.client.jobs.order import Recipe
from cyxnode.executor.device.determinism import pin_torch
from cyxnode.executor.device.transfers import transfers_for
from cyxnode.executor.steps.order import CheckedOrder, check_order
from cyxnode.protocol.units import Precision

from .models import Workload

RATE, DECAY = 0.001, 0.01


def loss_of(output: Tensor, target: Tensor) -> Tensor:
    """Cross entropy over the last dimension."""
    return functional.cross_entropy(output.flatten(0, -2), target.flatten())


def step_of(module: nn.Module, batch: tuple[Tensor, Tensor]) -> Tensor:
    """The step that is captured."""
    x, y = batch
    return loss_of(module(x), y)


def order_for(workload: Workload, batch: int, epochs: int, precision: Precision) -> CheckedOrder:
    """What a worker gets."""
    recipe = Recipe(epochs=epochs, learning_rate=RATE, weight_decay=DECAY, clip=workload.clip, precision=precision)
    data = workload.x, workload.y
    job = Job(
        model=workload.model, data=data, loss=step_of, metrics=(), validation=None, batch_size=batch, recipe=recipe
    )
    prepared = prepare(job)
    return check_order(prepared.order, prepared.blobs)


def plain_loop(workload: Workload, batch: int, device: torch.device, precision: Precision) -> Callable[[int], None]:
    """Runs so many steps with fused AdamW. Its batches lie ready in pinned memory, and it never reads its loss."""
    model = workload.model.to(device).train()
    weights = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer = torch.optim.AdamW(weights, lr=RATE, weight_decay=DECAY, fused=True)
    pinned = [transfers_for(device).host_empty(one.shape, one.dtype).copy_(one) for one in (workload.x, workload.y)]
    batches = list(zip(*(column.split(batch) for column in pinned), strict=True))

    def run(steps: int) -> None:
        with _torch_defaults():
            for x, y in batches[:steps]:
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
    """A plain loop does not pay for determinism."""
    threads = torch.get_num_threads()
    torch._C._set_deterministic_algorithms(False, warn_only=False)
    torch.backends.cudnn.deterministic = False
    try:
        yield
    finally:
        pin_torch()
        torch.set_num_threads(threads)
