"""Finds trained values whose true gradient is zero, so that their computed gradient is only rounding noise.

Softmax cancels the key bias in attention, and a norm cancels the bias before it. Adam would scale this noise up to
full-size updates that differ between machines. In float64 such a gradient shrinks by a factor of 10^9, while a real
gradient stays the same. These parameters have one value per channel, so only vectors are examined.

The weights are randomly perturbed first, because zero initialization can make a gradient zero in the first step only.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor

from ...executor.program.calls import GraphRunner
from ...executor.program.document import Graph, GraphNode, Input, ProgramDocument, TensorSpec, ZeroGradientSpan
from ...executor.program.draws import RandomStream
from ...executor.program.fused import FUSED

_SHRINK_THRESHOLD = 1e-4
_NOISE_FLOOR = 1e-13  # A fraction of the largest float64 gradient.
_WIDER = {"float32": "float64", "bfloat16": "float64", "float16": "float64", "complex64": "complex128"}


def find_zero_gradients(
    document: ProgramDocument, tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor]
) -> tuple[ZeroGradientSpan, ...]:
    """Return the index ranges whose gradient is only rounding noise, in the order of the tensors."""
    trained = document.names("trained")
    vectors = [name for name in trained if max(tensors[name].shape, default=1) == tensors[name].numel()]
    if not vectors or document.training is None:
        return ()
    if any(node.operation in FUSED for node in document.training.nodes):
        return ()  # Fused operators have no float64 form.
    generator = torch.Generator().manual_seed(0)
    perturbed_tensors = {**tensors} | {name: _perturb(tensors[name], generator) for name in trained}
    single = _gradients(document, document.training, perturbed_tensors, batch, vectors)
    default_dtype = torch.get_default_dtype()
    torch.set_default_dtype(torch.float64)
    try:
        double = _gradients(
            document, _widened(document.training), _to_float64(perturbed_tensors), _to_float64(batch), vectors
        )
    finally:
        torch.set_default_dtype(default_dtype)
    floor = _NOISE_FLOOR * max(float(value.abs().max()) for value in double)
    spans = []
    for name, rounded, exact in zip(vectors, single, double, strict=True):
        for first, end in _runs(exact.abs() <= _SHRINK_THRESHOLD * rounded.abs() + floor):
            if exact[first:end].norm() < _SHRINK_THRESHOLD * rounded[first:end].norm():
                spans.append(ZeroGradientSpan(name, first, end))
    return tuple(spans)


def _perturb(value: Tensor, generator: torch.Generator) -> Tensor:
    spread = 0.1 * math.sqrt(float(value.square().mean())) + 0.01
    return value + spread * torch.randn(value.shape, generator=generator)


def _gradients(
    document: ProgramDocument,
    graph: Graph,
    tensors: Mapping[str, Tensor],
    batch: Mapping[str, Tensor],
    names: Sequence[str],
) -> list[Tensor]:
    """Return the flattened gradients of `names`, using the same random numbers in every precision."""
    state = {**tensors} | {name: tensors[name].clone() for name in document.names("written")}
    state |= {name: tensors[name].detach().requires_grad_() for name in document.names("trained")}
    results = GraphRunner(document, graph, torch.device("cpu")).run(state, batch, RandomStream("step", 0))
    gradients = torch.autograd.grad(results["loss"], [state[name] for name in names], materialize_grads=True)
    return [value.flatten() for value in gradients]


def _runs(flags: Tensor) -> Iterator[tuple[int, int]]:
    """Yield the start and the exclusive end of each run of true values in `flags`."""
    edges = torch.diff(flags.int(), prepend=torch.zeros(1, dtype=torch.int32), append=torch.zeros(1, dtype=torch.int32))
    starts, ends = (torch.nonzero(edges == step).flatten().tolist() for step in (1, -1))
    yield from zip(starts, ends, strict=True)


def _to_float64(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    return {name: value.double() if value.is_floating_point() else value for name, value in tensors.items()}


def _widened(graph: Graph) -> Graph:
    """Convert a graph to double precision, including its explicit casts to float32."""

    def widen_spec(item: TensorSpec | None) -> TensorSpec | None:
        return item and TensorSpec(_WIDER.get(item.dtype, item.dtype), item.shape)  # type: ignore[arg-type]

    def widen_node(item: GraphNode) -> GraphNode:
        results = item.results and tuple(map(widen_spec, item.results))
        kwargs = {key: _widened_argument(value) for key, value in item.named.items()}
        return GraphNode(
            item.operation, _widened_argument(item.args), kwargs, item.grad, widen_spec(item.result), results
        )

    inputs = tuple(Input(item.name, _WIDER.get(item.dtype, item.dtype), item.shape) for item in graph.inputs)  # type: ignore[arg-type]
    return Graph(inputs, tuple(map(widen_node, graph.nodes)), graph.outputs)


def _widened_argument(value: Any) -> Any:
    if isinstance(value, dict) and "dtype" in value:
        return {"dtype": _WIDER.get(value["dtype"], value["dtype"])}
    return [_widened_argument(item) for item in value] if isinstance(value, list) else value
