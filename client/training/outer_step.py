"""DiLoCo's outer optimizer (Douillard and others, 2023): SGD with Nesterov momentum, whose gradient is how far the
nodes have moved the weights on average.

Its published settings suit hundreds of rounds. In a few rounds the momentum overshoots, and leaves batch norms with
statistics of other weights. So where the buyer can afford it, each step is tried on a sample of the training data, and
shortened until it is no worse than the plain mean.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import numpy as np

from ...executor.data.tensors import Array

LEARNING_RATE = 0.7
MOMENTUM = 0.9
STEP_SCALES = (2.0, 1.0, 0.5, 0.25)  # fractions of the distance from the mean to the Nesterov step

Weights = dict[str, Array]
TryWeights = Callable[[Weights], tuple[float, Weights]]
"""Returns the loss on a fixed sample, and the weights with the batch norm statistics of that sample."""


class OuterOptimizer:
    """Turns the nodes' results of one round into the weights that the next one begins with."""

    def __init__(self, initial_weights: Mapping[str, Array], try_weights: TryWeights | None = None) -> None:
        """Start from `initial_weights`, which holds only the trained tensors. Buffers are simply averaged."""
        self._weights = dict(initial_weights)
        self._evaluate = try_weights
        self._momentum = {name: np.zeros_like(value) for name, value in initial_weights.items()}

    def step(self, results: Sequence[Mapping[str, Array]], *, last: bool) -> Weights:
        """Combine the nodes' results into new weights.

        Without `try_weights`, the `last` step returns the plain mean, because no later round could correct an
        overshoot.
        """
        mean = mean_of(results)
        offsets = Weights()
        for name, before in self._weights.items():
            gradient = before - mean[name]
            self._momentum[name] = MOMENTUM * self._momentum[name] + gradient
            offsets[name] = gradient - LEARNING_RATE * (gradient + MOMENTUM * self._momentum[name])
        weights = self._choose(mean, offsets, last=last)
        self._weights = {name: weights[name] for name in self._weights}
        return weights

    def _choose(self, mean: Weights, offsets: Weights, *, last: bool) -> Weights:
        def apply_offsets(scale: float) -> Weights:
            return mean | {
                name: np.asarray(mean[name] + np.float32(scale) * offset) for name, offset in offsets.items()
            }

        if self._evaluate is None:
            return mean if last else apply_offsets(1.0)
        loss_of_mean, fallback = self._evaluate(mean)
        for scale in STEP_SCALES:
            loss, weights = self._evaluate(apply_offsets(scale))
            if loss <= loss_of_mean:  # false for NaN
                return weights
        return fallback


def mean_of(parts: Sequence[Mapping[str, Array]]) -> Weights:
    """Average the nodes' tensors. Integer tensors, such as a batch norm's count, come from the first node."""
    return {
        name: (sum(part[name].astype(np.float64) for part in parts) / np.float64(len(parts))).astype(value.dtype)[...]
        if value.dtype.kind == "f"
        else value
        for name, value in parts[0].items()
    }
