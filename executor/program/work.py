"""Converts a graph's FLOPs into work, the unit in which jobs are announced and throughput is measured."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence

from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import ComputeMode
from .check import CheckedGraph
from .dataflow import FLOAT_TYPES, Dataflow, family_of, operands
from .document import Graph, GraphNode, ProgramDocument
from .fused import EXPERT_LINEAR, LINEAR_CROSS_ENTROPY, ExpertLinear

NODE_MFLOP = 0.25
"""The fixed overhead of one operation's forward and backward pass, as equivalent MFLOP."""
LARGE_FLOP = 16_000_000
LARGE_SPEEDUP = 16
"""The speedup of an operation's FLOPs beyond `LARGE_FLOP`, since large matrix products use the CPU fully.

Steps of eleven models, from tabular ones to transformers, took between a third of and twice the time estimated from the
machine's measured speed.
"""
LAUNCHES_PER_NODE = 2.2  # A LoRA step of SmolLM2-135M has 2,729 nodes, and launches 5,833 kernels on the mock GPU.
_PRODUCTS = {f"{name}.default" for name in ("addmm", "baddbmm", "bmm", "matmul", "mm")}
_TWO_FACTOR_FAMILIES = "convolution", "einsum", "matmul"
_STEP_PASSES = 3  # what the announced work counts for each node of a training step, in forward passes


def pass_mflop(checked_graph: CheckedGraph) -> float:
    """Return the cost of one forward pass in MFLOP, adjusted to be proportional to its run time."""
    return _nodes_mflop(checked_graph.costs)


def _nodes_mflop(costs: Sequence[int]) -> float:
    small_flop = sum(min(cost, LARGE_FLOP) for cost in costs)
    large_flop = sum(costs) - small_flop
    return (small_flop + large_flop / LARGE_SPEEDUP) / MICRO + NODE_MFLOP / 3 * len(costs)


def computed_share(document: ProgramDocument, checked_graph: CheckedGraph) -> float:
    """Return the share of a graph's announced work that a device really computes.

    The announced work counts a LoRA like a training of all weights. It takes a matrix product's widest operand for its
    inner dimension, and a backward pass for two forward ones, although a frozen weight gets no gradient. Those rules
    have to stay, since nodes refuse an order whose work differs from their own count.

    The share is that of a training step, so it is too low for the part of a job that validates.
    """
    flow = Dataflow(document.tensors, checked_graph.graph)
    with_gradient = _slots_with_gradient(document, checked_graph.graph, flow)
    costs_by_passes = defaultdict[int, list[int]](list)
    for node, cost in zip(checked_graph.graph.nodes, checked_graph.costs, strict=True):
        passes = _STEP_PASSES if document.training is None else _passes(node, flow, with_gradient)
        costs_by_passes[passes].append(cost - _overcounted_flop(node, flow))
    computed_mflop = sum(passes / _STEP_PASSES * _nodes_mflop(costs) for passes, costs in costs_by_passes.items())
    return computed_mflop / pass_mflop(checked_graph) if checked_graph.costs else 1.0


def _overcounted_flop(node: GraphNode, flow: Dataflow) -> int:
    """Return what the announced work adds by taking a product's widest operand for its inner dimension."""
    if node.operation not in _PRODUCTS or node.result is None:
        return 0
    widths = [spec.shape[-1] for slot in operands(node) if (spec := flow.forms[slot]) is not None and spec.shape]
    return 2 * math.prod(node.result.shape) * (max(widths) - widths[-2]) if len(widths) > 1 else 0


def _passes(node: GraphNode, flow: Dataflow, with_gradient: set[int]) -> int:
    """Return a node's cost in a training step, in forward passes. A product adds one for each factor's gradient."""
    if with_gradient.isdisjoint(operands(node)):
        return 1
    is_product = family_of(node) in _TWO_FACTOR_FAMILIES or node.operation in (EXPERT_LINEAR, LINEAR_CROSS_ENTROPY)
    constants = (flow.forms[slot] for slot in operands(node) if slot not in with_gradient)
    has_constant_factor = any(spec and spec.dtype in FLOAT_TYPES and len(spec.shape) > 1 for spec in constants)
    return 2 if is_product and has_constant_factor else _STEP_PASSES


def _slots_with_gradient(document: ProgramDocument, graph: Graph, flow: Dataflow) -> set[int]:
    """Return the slots of the trained weights, and of all values that depend on them."""
    slots = {slot for slot, tensor in enumerate(document.tensors) if tensor.kind == "trained"}
    for slot, node in enumerate(graph.nodes, flow.first):
        if not slots.isdisjoint(operands(node)):
            slots.add(slot)
    return slots


def step_launches(document: ProgramDocument, checked_graph: CheckedGraph, mode: ComputeMode) -> int:
    """Return about how many kernels a forward and a backward pass launch without a CUDA graph."""
    graph = checked_graph.graph
    flow = Dataflow(document.tensors, graph)
    with_gradient = _slots_with_gradient(document, graph, flow)
    launches = round(LAUNCHES_PER_NODE * len(graph.nodes))
    for node in graph.nodes:
        if node.operation == EXPERT_LINEAR:
            call = ExpertLinear.of(node, flow.forms)
            launches += call.launches(is_plain=mode is ComputeMode.PLAIN, is_trained=operands(node)[1] in with_gradient)
    return launches


def host_launches(document: ProgramDocument, checked_graph: CheckedGraph) -> int:
    """Return the kernels of both passes if the graph has experts, and otherwise 0, since a CUDA graph replays them."""
    has_experts = any(node.operation == EXPERT_LINEAR for node in checked_graph.graph.nodes)
    return step_launches(document, checked_graph, ComputeMode.TUNED) if has_experts else 0
