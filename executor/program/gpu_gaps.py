"""Workarounds for operations that run on the buyer's CPU but that PyTorch's CUDA kernels reject."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

import torch
from torch import Tensor
from torch.utils._pytree import tree_map, tree_map_only

from ...common.gpu_memory import lacks_gpu_memory
from .dataflow import Dataflow, family_of, operands, result_specs
from .document import Graph, GraphNode, ProgramDocument

ALIGNMENT_BYTES = 16
_FLOAT_ONLY_FAMILIES = ("convolution", "einsum", "image", "matmul")


def may_lack_kernel(node: GraphNode) -> bool:
    """Return whether `node` multiplies or pools integers. cuBLAS, cuDNN and most image kernels take only floats."""
    integers = all("float" not in spec.dtype and "complex" not in spec.dtype for spec in result_specs(node))
    return integers and family_of(node) in _FLOAT_ONLY_FAMILIES


def with_cpu_fallback(function: Callable[..., Any], device: torch.device) -> Callable[..., Any]:
    """Wrap an integer operation so that it runs on the CPU if the device rejects it. Both give exact results."""

    def run(*args: Any, **kwargs: Any) -> Any:
        try:
            return function(*args, **kwargs)
        except RuntimeError as error:
            if lacks_gpu_memory(error):
                raise
            host_args, host_kwargs = tree_map_only(Tensor, Tensor.cpu, (args, kwargs))
        return tree_map(lambda result: result.to(device), function(*host_args, **host_kwargs))

    return run


def alignment_sensitive(document: ProgramDocument, graphs: Iterable[Graph]) -> set[str]:
    """Return the model tensors that are passed, directly or as views, to operations that need aligned addresses."""
    slots = set[int]()
    for graph in graphs:
        owners = Dataflow(document.tensors, graph).owners
        for node in graph.nodes:
            if family_of(node) == "attention" or node.operation == "view_as_complex.default":
                slots.update(owners[slot] for slot in operands(node))
    return {spec.name for slot, spec in enumerate(document.tensors) if slot in slots}


def aligned(tensors: Mapping[str, Tensor], sensitive: Collection[str]) -> dict[str, Tensor]:
    """Return `tensors` with each unaligned `sensitive` one copied. A state is packed without alignment padding."""
    result = dict(tensors)
    for name in sensitive:
        if name in result and result[name].storage_offset() * result[name].itemsize % ALIGNMENT_BYTES:
            result[name] = result[name].clone()
    return result
