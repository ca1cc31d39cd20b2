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
STEP_SCALES = (2.0, 1.0, 0.5, 0.25)  # of the distance from the mean to the Nesterov step, longest first

Weights = dict[str, Array]
TryWeights = Callable[[Weights], tuple[float, Weights]]
"""Returns the loss on a fixed sample, and the weights with the batch norm statistics of that sample."""


class OuterOptimizer:
    """Turns the nodes' results of one round into the weights that the next one begins with."""

    def __init__(self, first: Mapping[str, Array], try_weights: TryWeights | None = None) -> None:
        """`first` has the trained tensors only. Buffers are averaged."""
        self._weights = dict(first)
        self._try = try_weights
        self._momentum = {name: np.zeros_like(value) for name, value in first.items()}

    def step(self, results: Sequence[Mapping[str, Array]], *, last: bool) -> Weights:
        """An unchecked last step returns the mean, since no round follows that could correct an overshoot."""
        mean = mean_of(results)
        beyond = Weights()
        for name, before in self._weights.items():
            gradient = before - mean[name]
            self._momentum[name] = MOMENTUM * self._momentum[name] + gradient
            beyond[name] = gradient - LEARNING_RATE * (gradient + MOMENTUM * self._momentum[name])
        chosen = self._choose(mean, beyond, last=last)
        self._weights = {name: chosen[name] for name in self._weights}
        return chosen

    def _choose(self, mean: Weights, beyond: Weights, *, last: bool) -> Weights:
        def moved(scale: float) -> Weights:
            return mean | {name: np.asarray(mean[name] + np.float32(scale) * one) for name, one in beyond.items()}

        if self._try is None:
            return mean if last else moved(1.0)
        loss_of_mean, fallback = self._try(mean)
        for scale in STEP_SCALES:
            loss, weights = self._try(moved(scale))
            if loss <= loss_of_mean:  # false for NaN
                return weights
        return fallback


def mean_of(parts: Sequence[Mapping[str, Array]]) -> Weights:
    """The mean of several nodes' tensors. Integers, such as a batch norm's count, are those of the first."""
    return {
        name: (sum(part[name].astype(np.float64) for part in parts) / np.float64(len(parts))).astype(value.dtype)[...]
        if value.dtype.kind == "f"
        else value
        for name, value in parts[0].items()
    }
