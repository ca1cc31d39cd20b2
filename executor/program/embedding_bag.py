"""Wraps `embedding_bag` so that it gives the same results on every device.

Beside the bags, the operator returns three tensors for its own backward pass. Their shapes and values depend on the
device, the dtype and the grad mode, so a graph gets zeros of the declared shapes in their place. Only the rows of the
maxima are passed on, which a captured `mode="max"` reads.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from .document import GraphNode

EMBEDDING_BAG = "embedding_bag.padding_idx"
_MODE_ARGUMENT_INDEX = 4
_MODE_MAX = 2


def embedding_bag(node: GraphNode) -> Callable[..., tuple[Tensor, ...]]:
    """Return the device-independent implementation of `node`."""
    declared_shapes = {index: spec.shape for index, spec in enumerate(node.results or ()) if spec}

    def run(*args: Any, **kwargs: Any) -> tuple[Tensor, ...]:
        bags, *auxiliary = torch.ops.aten.embedding_bag.padding_idx(*args, **kwargs)
        _, sizes, rows = auxiliary
        results = [
            bags,
            *(tensor.new_zeros(declared_shapes.get(index, 0)) for index, tensor in enumerate(auxiliary, 1)),
        ]
        if (args[_MODE_ARGUMENT_INDEX] if len(args) > _MODE_ARGUMENT_INDEX else kwargs["mode"]) == _MODE_MAX:
            results[3] = torch.where(sizes[: len(rows), None] > 0, rows, 0)  # an empty bag has no row
        return tuple(results)

    return run
