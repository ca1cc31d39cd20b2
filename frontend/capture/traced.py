"""A step as a graph of PyTorch operations, however it came about."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import Tensor, fx

LINE = "line"  # the note of a node that holds its place in the user's code
GRAD = "grad"  # the note that says whether gradients were wanted there
AUTOCAST = "autocast"  # the note that says whether autocast was enabled there


@dataclass(frozen=True, slots=True)
class Traced:
    """Of one step with one size of batch."""

    module: fx.GraphModule
    inputs: Sequence[str | None]
    """For each placeholder the tensor that it stands for, by its path in the step; None for a column of the batch."""
    held: Mapping[str, Tensor]  # those tensors, and constants
    results: Any  # how the flat results of the graph are a dictionary


def noted(node: fx.Node) -> Mapping[str, Any]:
    """What was noted while the node came about."""
    notes: Mapping[str, Any] = node.meta.get("custom", {})
    return notes
