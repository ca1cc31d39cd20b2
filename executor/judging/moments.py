"""Moments tell a worker's gradient, but only to within their own rounding.

Where they are a million times longer than the gradient, any gradient fits them: one false step to such moments, and the
hundreds of steps in which they fade need no work at all.
"""

from __future__ import annotations

import math

import torch

from .port import Optimizer, State

_ROUNDING = 2.0**-22  # of two numbers whose difference is taken, of their size


def length(tensors: State, kind: str = "") -> float:
    """Of all fractions in the tensors whose names begin with `kind`."""
    return math.hypot(
        *(
            float(torch.linalg.vector_norm(value, dtype=torch.float64))
            for name, value in tensors.items()
            if name.startswith(kind) and value.is_floating_point()
        )
    )


def hidden_share(optimizer: Optimizer, state: State, gradient: State) -> float:
    """Of the next gradient, what the rounding of the moments and of the decay in `state` can hide."""
    hiding = []
    for name, value in state.items():
        if name.startswith("m."):
            group = optimizer.of(name[2:])
            hiding.append(length({name: value}) / (1 - (group.beta1 if group.beta2 else group.dampening)))
        elif name.startswith("w.") and (group := optimizer.of(name[2:])).coupled:
            hiding.append(group.decay * length({name: value}))
    own = length(gradient, "g.")
    return _ROUNDING * math.hypot(*hiding) / own if own else 0.0  # without a gradient there is nothing to hide
