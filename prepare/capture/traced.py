"""The result of tracing a step, and the annotations on its FX nodes."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import Tensor, fx

LINE = "line"  # Annotation key: the node's location in the user's code.
GRAD = "grad"  # Annotation key: whether gradients were enabled.
AUTOCAST = "autocast"  # Annotation key: whether autocast was enabled.


@dataclass(frozen=True, slots=True)
class TracedStep:
    """The FX graph of one step, traced for one batch shape."""

    module: fx.GraphModule
    inputs: Sequence[str | None]
    """The path in the step of each placeholder's tensor, or None for a column of the batch."""
    tensors: Mapping[str, Tensor]  # The step's parameters, buffers and constants.
    results: Any  # The pytree spec that rebuilds a dictionary from the graph's flat outputs.


def annotations_of(node: fx.Node) -> Mapping[str, Any]:
    """Return the annotations that were attached to a node during tracing."""
    notes: Mapping[str, Any] = node.meta.get("custom", {})
    return notes
