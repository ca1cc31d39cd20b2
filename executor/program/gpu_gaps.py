"""Where PyTorch's CUDA kernels refuse a graph that ran on the buyer's CPU, and what is done about it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map, tree_map_only

from .dataflow import Dataflow, family_of, operands, result_forms
from .document import Graph, GraphNode, ProgramDocument

ALIGNMENT_BYTES = 16
_FLOAT_ONLY_FAMILIES = ("convolution", "einsum", "image", "matmul")


def may_lack_kernel(node: GraphNode) -> bool:
    """Whether it multiplies or pools integers. cuBLAS, cuDNN and most of PyTorch's image kernels take only floats."""
    integers = all("float" not in form.dtype and "complex" not in form.dtype for form in result_forms(node))
    return integers and family_of(node) in _FLOAT_ONLY_FAMILIES


def with_cpu_fallback(function: Callable[..., Any], device: torch.device) -> Callable[..., Any]:
    """`function` of integers, computed on the CPU if the device refuses it. The result is exact on either."""

    def run(*args: Any, **named: Any) -> Any:
        try:
            return function(*args, **named)
        except torch.OutOfMemoryError:
            raise
        except RuntimeError:
            host_args, host_named = tree_map_only(Tensor, Tensor.cpu, (args, named))
        return tree_map(lambda result: result.to(device), function(*host_args, **host_named))

    return run


def alignment_sensitive(document: ProgramDocument, graphs: Iterable[Graph]) -> set[str]:
    """The model's tensors that reach, directly or as a view, an operation which refuses an unaligned address."""
    slots = set[int]()
    for graph in graphs:
        owners = Dataflow(document.tensors, graph).owners
        for node in graph.nodes:
            if family_of(node) == "attention" or node.operation == "view_as_complex.default":
                slots.update(owners[slot] for slot in operands(node))
    return {held.name for slot, held in enumerate(document.tensors) if slot in slots}


def aligned(tensors: Mapping[str, Tensor], sensitive: Collection[str]) -> dict[str, Tensor]:
    """The same tensors, with a copy of each `sensitive` one that is unaligned: a state lies in memory without gaps."""
    found = dict(tensors)
    for name in sensitive:
        if name in found and found[name].storage_offset() * found[name].itemsize % ALIGNMENT_BYTES:
            found[name] = found[name].clone()
    return found
