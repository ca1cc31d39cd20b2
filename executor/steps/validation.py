"""Evaluates a training state on the order's validation set."""

from __future__ import annotations

import operator
from collections.abc import Generator

import numpy as np
from torch import Tensor

from ...protocol.loss_curve import to_micro
from ..data.token_blob import TokenBlob
from ..device.readback import Readback
from .batches import gather, gather_tokens, upload
from .computation import Computation
from .model import State


def validation_batches(compute: Computation) -> int:
    """Return the number of batches in one evaluation."""
    return compute.checked.validation_batches


def evaluate(compute: Computation, state: State) -> Generator[None, None, tuple[int, ...]]:
    """Return the validation metrics in millionths, starting with the loss, and yield between batches.

    Each metric is a mean over the batches, weighted by their items. The result is empty without a validation set.
    """
    batches = validation_batches(compute)
    if compute.other_ranks is not None and batches > 1:
        sums = yield from compute.other_ranks.validation_sums(state)
    else:
        sums = yield from validation_sums(compute, state, range(batches))
    totals = sums[: len(compute.metrics)]
    items = sums[len(compute.metrics) :]
    return tuple(map(to_micro, map(operator.truediv, totals, items))) if all(items) else ()


def validation_sums(compute: Computation, state: State, numbers: range) -> Generator[None, None, list[float]]:
    """Return each metric's weighted sum over the batches `numbers`, followed by the sums of the weights."""
    count = len(compute.metrics)
    results = Readback[int](compute.device)
    totals = [0.0] * count
    items = [0.0] * count
    for number in numbers:
        results.put(number, _launch_batch(compute, state, number))
        for _, metrics in results.take(wait=number == numbers[-1]):
            for index in range(count):
                weight = float(metrics[count + index]) if compute.item_outputs else 1.0
                totals[index] += weight * float(metrics[index])
                items[index] += weight
        yield
    return totals + items


def batch_metrics(compute: Computation, state: State, number: int) -> list[float]:
    """Return the metrics of one validation batch. Raises OrderAtFault if the batch fails."""
    return [float(value) for value in _launch_batch(compute, state, number)[: len(compute.metrics)]]


def _launch_batch(compute: Computation, state: State, number: int) -> list[Tensor]:
    """Launch a validation batch and return its metrics, followed by their item counts if the graph has them."""
    examples = compute.checked.validation
    size = compute.checked.program.evaluation.rows
    device = compute.device
    assert examples is not None, "the order has no validation set"
    if isinstance(examples, TokenBlob):
        batch = gather_tokens(examples, number, device)
    else:
        batch = gather(examples, np.arange(number * size, (number + 1) * size), device)
    outputs = compute.predict(state, upload(batch, device), number)
    return [outputs[name] for name in (*compute.metrics, *compute.item_outputs)]
