"""Lets the loss skip unlabelled tokens on a GPU, without waiting for the GPU to count them.

The host counts the labels in its own copy of the batch. The count is rounded up to one of a few capacities, since each
needs a CUDA graph of its own. A capacity depends only on the order and the batch, so a replay has the same bits.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from torch import Tensor

from .dataflow import Dataflow, family_of, is_write, operands, result_specs
from .document import Graph, ProgramDocument
from .fused import IGNORED, LINEAR_CROSS_ENTROPY

_CAPACITIES_PER_SHAPE_MAX = 8
_CAPACITIES_PER_JOB_MAX = 24
_TOKEN_MULTIPLE = 16  # fewer rows do not make a product on tensor cores quicker
_TARGET_NODES_MAX = 16
_REARRANGING = frozenset(
    ("alias", "cat", "clone", "constant_pad_nd", "contiguous", "flatten", "narrow", "pad", "reshape", "slice", "view")
)


class UploadedBatch(dict[str, Tensor]):
    """The columns of a batch on a device, with the host's tensors that they were copied from."""

    def __init__(self, columns: Mapping[str, Tensor], host_columns: Mapping[str, Tensor]) -> None:
        super().__init__(columns)
        self.host_columns = host_columns


def target_nodes(document: ProgramDocument, graph: Graph, flow: Dataflow) -> dict[int, list[int]]:
    """Map the index of each loss node to those of the nodes that compute its target from the batch.

    A loss is left out, and then computes all tokens, unless the host is certain to find the GPU's target.
    """
    losses = {index: node for index, node in enumerate(graph.nodes) if node.operation == LINEAR_CROSS_ENTROPY}
    if not losses or _may_overwrite_labels(graph):
        return {}
    sources = {index: _sources(node.args[2]["v"], document, graph, flow) for index, node in losses.items()}
    return {index: nodes for index, nodes in sources.items() if nodes is not None}


def capacity_for(target: Tensor, batch_shapes: int) -> int:
    """Return how many tokens the loss computes for a host-side `target`, in a job with `batch_shapes` shapes."""
    capacities = max(1, min(_CAPACITIES_PER_SHAPE_MAX, _CAPACITIES_PER_JOB_MAX // batch_shapes))
    spacing = _TOKEN_MULTIPLE * math.ceil(len(target) / capacities / _TOKEN_MULTIPLE)
    labels = max(1, int((target != IGNORED).sum()))
    return min(len(target), spacing * math.ceil(labels / spacing))


def _may_overwrite_labels(graph: Graph) -> bool:
    """Return whether the graph modifies any int64 tensor. Alias analysis would miss views such as `einsum`'s."""
    writes = (node for node in graph.nodes if is_write(node) or family_of(node) == "write")
    return any(form.dtype == "int64" for node in writes for form in result_specs(node))


def _sources(target: int, document: ProgramDocument, graph: Graph, flow: Dataflow) -> list[int] | None:
    """Return the sorted nodes that compute `target`, or None unless they only rearrange the batch."""
    indices = set[int]()
    pending = [target]
    while pending:
        slot = pending.pop()
        index = slot - flow.first
        if slot < len(document.tensors) or flow.dtype(slot) != "int64":
            return None
        if index < 0 or index in indices:
            continue
        node = graph.nodes[index]
        if node.operation.partition(".")[0] not in _REARRANGING or len(indices) == _TARGET_NODES_MAX:
            return None
        indices.add(index)
        pending += operands(node)
    return sorted(indices)
