"""Which trained numbers do not matter: their gradient is what rounding leaves of zero.

Softmax forgets the keys' bias in attention, a norm the bias before it. Adam would make full steps of that, others on
each machine. In double precision such a gradient shrinks by a factor of 10^9, and a real one stays as it is. It is
always one number for each channel, so only vectors are looked at.

The weights are moved at random first: where a model begins with zeros, a gradient can be zero for the first step only.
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

_SHRUNK = 1e-4
_NOTHING = 1e-13  # of the largest gradient, in double precision
_WIDER = {"float32": "float64", "bfloat16": "float64", "float16": "float64", "complex64": "complex128"}


def still_numbers(
    document: ProgramDocument, tensors: Mapping[str, Tensor], batch: Mapping[str, Tensor]
) -> tuple[ZeroGradientSpan, ...]:
    """Their ranges, in the order of the tensors."""
    trained = document.names("trained")
    vectors = [name for name in trained if max(tensors[name].shape, default=1) == tensors[name].numel()]
    if not vectors or document.training is None:
        return ()
    source = torch.Generator().manual_seed(0)
    moved = {**tensors} | {name: _moved(tensors[name], source) for name in trained}
    single = _gradients(document, document.training, moved, batch, vectors)
    usual = torch.get_default_dtype()
    torch.set_default_dtype(torch.float64)
    try:
        double = _gradients(document, _widened(document.training), _wide(moved), _wide(batch), vectors)
    finally:
        torch.set_default_dtype(usual)
    floor = _NOTHING * max(float(value.abs().max()) for value in double)
    found = []
    for name, rounded, exact in zip(vectors, single, double, strict=True):
        for first, end in _runs(exact.abs() <= _SHRUNK * rounded.abs() + floor):
            if exact[first:end].norm() < _SHRUNK * rounded[first:end].norm():
                found.append(ZeroGradientSpan(name, first, end))
    return tuple(found)


def _moved(value: Tensor, source: torch.Generator) -> Tensor:
    spread = 0.1 * math.sqrt(float(value.square().mean())) + 0.01
    return value + spread * torch.randn(value.shape, generator=source)


def _gradients(
    document: ProgramDocument,
    graph: Graph,
    tensors: Mapping[str, Tensor],
    batch: Mapping[str, Tensor],
    names: Sequence[str],
) -> list[Tensor]:
    """Flat. The same chance for every precision."""
    own = {**tensors} | {name: tensors[name].clone() for name in document.names("written")}
    own |= {name: tensors[name].detach().requires_grad_() for name in document.names("trained")}
    results = GraphRunner(document, graph, torch.device("cpu")).run(own, batch, RandomStream("step", 0))
    found = torch.autograd.grad(results["loss"], [own[name] for name in names], materialize_grads=True)
    return [value.flatten() for value in found]


def _runs(flags: Tensor) -> Iterator[tuple[int, int]]:
    """Where `flags` hold without a gap: the first place, and the one after the last."""
    edges = torch.diff(flags.int(), prepend=torch.zeros(1, dtype=torch.int32), append=torch.zeros(1, dtype=torch.int32))
    starts, ends = (torch.nonzero(edges == step).flatten().tolist() for step in (1, -1))
    yield from zip(starts, ends, strict=True)


def _wide(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    return {name: value.double() if value.is_floating_point() else value for name, value in tensors.items()}


def _widened(graph: Graph) -> Graph:
    """The same graph in double precision throughout, with its own casts to float32."""

    def form(one: TensorSpec | None) -> TensorSpec | None:
        return one and TensorSpec(_WIDER.get(one.dtype, one.dtype), one.shape)  # type: ignore[arg-type]

    def node(one: GraphNode) -> GraphNode:
        results = one.results and tuple(map(form, one.results))
        named = {key: _widened_argument(value) for key, value in one.named.items()}
        return GraphNode(one.operation, _widened_argument(one.args), named, one.grad, form(one.result), results)

    inputs = tuple(Input(one.name, _WIDER.get(one.dtype, one.dtype), one.shape) for one in graph.inputs)  # type: ignore[arg-type]
    return Graph(inputs, tuple(map(node, graph.nodes)), graph.outputs)


def _widened_argument(value: Any) -> Any:
    if isinstance(value, dict) and "dtype" in value:
        return {"dtype": _WIDER.get(value["dtype"], value["dtype"])}
    return [_widened_argument(one) for one in value] if isinstance(value, list) else value
