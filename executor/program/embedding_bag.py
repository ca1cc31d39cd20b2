"""`embedding_bag` with the same results on every device.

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
_MODE, _MAX = 4, 2  # the argument's position, and its value for maxima


def embedding_bag(node: GraphNode) -> Callable[..., tuple[Tensor, ...]]:
    """The function to call for `node`."""
    declared = {at: form.shape for at, form in enumerate(node.results or ()) if form}

    def run(*args: Any, **named: Any) -> tuple[Tensor, ...]:
        bags, *auxiliary = torch.ops.aten.embedding_bag.padding_idx(*args, **named)
        _, sizes, rows = auxiliary
        results = [bags, *(one.new_zeros(declared.get(at, 0)) for at, one in enumerate(auxiliary, 1))]
        if (args[_MODE] if len(args) > _MODE else named["mode"]) == _MAX:
            results[3] = torch.where(sizes[: len(rows), None] > 0, rows, 0)  # an empty bag has no row
        return tuple(results)

    return run
