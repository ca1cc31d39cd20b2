"""Checks that the moments and weights after a step follow from the gradient that the worker shows.

The optimizer runs in float32 in every precision. Each of its results is a short sum, and may differ from the exact one
by a few roundings of the sum's terms. CUDA's fused kernels also round the betas to float32 before they subtract them
from 1, which changes `1 - 0.999` by a hundred roundings; the tolerances allow for that separately.
"""

from __future__ import annotations

import math

import torch
from torch import Tensor

from .arithmetic import UNDERFLOW, batches, chunks
from .finding import Finding
from .port import Optimizer, ParameterGroup, State

ROUNDINGS_MAX = 8  # of 2^-23 each, of the absolute terms of a sum. docs/figures.md has the calibration.
_TOLERANCE = ROUNDINGS_MAX * 2.0**-23
_SETTING_ERROR = 2.0**-24  # twice the largest error of a setting below 1 that is rounded to float32
_MOMENTS = "the optimizer state does not follow from the gradient"
_WEIGHTS = "the weights do not follow from the optimizer state"


def check_update(optimizer: Optimizer, before: State, after: State) -> Finding:
    """`after` holds the gradient `g.*` too. The tensors may be samples, if all are sampled alike."""
    sizes: dict[ParameterGroup, dict[str, int]] = {}
    for name, value in after.items():
        if name.startswith("g."):
            sizes.setdefault(optimizer.of(name[2:]), {})[name[2:]] = value.numel()
    moments = weights = 0.0
    for group, members in sizes.items():
        slots, errors = ("wmv", _adam_errors) if group.beta2 else ("wm", _sgd_errors)
        sources = [(after, "g"), *((state, slot) for slot in slots for state in (before, after))]
        for names in batches(members):
            for rows in chunks([[state[f"{slot}.{name}"] for name in names] for state, slot in sources]):
                of_moments, of_weights = map(_largest, errors(group, rows))
                moments, weights = max(moments, of_moments), max(weights, of_weights)
    return Finding(max(moments, weights), _MOMENTS if moments > 1 else _WEIGHTS if weights > 1 else "")


def _adam_errors(group: ParameterGroup, rows: Tensor) -> tuple[Tensor, Tensor]:
    """Of the moments and of the weights, in units of their tolerance."""
    g, w0, w1, m0, m1, v0, v1 = rows.unbind()
    g, size = _with_decay(g, w0, group.decay if group.coupled else 0.0)
    first = _average_error(m0, m1, group.beta1, g, size, 1 - group.beta1)
    second = _average_error(v0, v1, group.beta2, g.square(), size.square(), 1 - group.beta2)
    (correction1, error1), (correction2, error2) = (
        _bias_correction(beta, group.step + 1) for beta in (group.beta1, group.beta2)
    )
    denominator = ((v1 / correction2).sqrt_() + group.epsilon) * correction1
    update = group.rate * m1 / denominator
    decay = 0.0 if group.coupled else group.rate * group.decay
    allowed = _TOLERANCE * (1 + decay) * w0.abs() + (_TOLERANCE + error1 + error2 / 2) * update.abs()
    allowed += UNDERFLOW + UNDERFLOW / denominator
    return torch.maximum(first, second), (w1 - (1 - decay) * w0 + update).abs_() / allowed


def _sgd_errors(group: ParameterGroup, rows: Tensor) -> tuple[Tensor, Tensor]:
    """The same for SGD, whose only moment is its momentum buffer."""
    g, w0, w1, m0, m1 = rows.unbind()
    g, size = _with_decay(g, w0, group.decay)
    momentum = _average_error(m0, m1, group.beta1, g, size, 1 - group.dampening)
    direction, terms = (g + group.beta1 * m1, size + m1.abs()) if group.nesterov else (m1, m1.abs())
    allowed = _TOLERANCE * (w0.abs() + group.rate * terms) + (2 + 2 * group.rate) * UNDERFLOW
    return momentum, (w1 - w0 + group.rate * direction).abs_() / allowed


def _with_decay(gradient: Tensor, weights: Tensor, decay: float) -> tuple[Tensor, Tensor]:
    """The gradient plus its weight decay, and the absolute terms of that sum."""
    if not decay:
        return gradient, gradient.abs()
    return gradient + decay * weights, gradient.abs() + (decay + UNDERFLOW / _TOLERANCE) * weights.abs()


def _average_error(old: Tensor, new: Tensor, beta: float, value: Tensor, size: Tensor, share: float) -> Tensor:
    """Of `new = beta * old + share * value`. All of `old` counts as a term, since `lerp` subtracts it."""
    allowed = _TOLERANCE * old.abs() + (_TOLERANCE * share + _SETTING_ERROR) * size + 4 * UNDERFLOW
    return (new - beta * old - share * value).abs_() / allowed


def _bias_correction(beta: float, count: int) -> tuple[float, float]:
    """`1 - beta^count`, and its relative error in float32: of the rounded beta, and of CUDA's `powf` (4 ulp)."""
    power = beta**count
    return 1 - power, _SETTING_ERROR * (count * beta ** (count - 1) + 4 * power) / (1 - power)


def _largest(values: Tensor) -> float:
    """NaN counts as infinite: it comes of states that no honest worker has."""
    largest = float(values.max())
    return math.inf if math.isnan(largest) else largest
