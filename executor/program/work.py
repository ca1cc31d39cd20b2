"""Converts a graph's FLOPs into work, the unit in which jobs are announced and throughput is measured."""

from __future__ import annotations

import math
from dataclasses import replace

from ...protocol.limits.shared import MICRO
from ...protocol.ports.compute import ComputeMode
from .check import CheckedGraph
from .dataflow import Dataflow, operands
from .document import ProgramDocument
from .fused import EXPERT_LINEAR, ExpertLinear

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


def pass_mflop(checked_graph: CheckedGraph) -> float:
    """Return the cost of one forward pass in MFLOP, adjusted to be proportional to its run time."""
    small_flop = sum(min(cost, LARGE_FLOP) for cost in checked_graph.costs)
    large_flop = checked_graph.operations - small_flop
    return (small_flop + large_flop / LARGE_SPEEDUP) / MICRO + NODE_MFLOP / 3 * len(checked_graph.graph.nodes)


def computed_share(document: ProgramDocument, checked_graph: CheckedGraph) -> float:
    """Return the share of a graph's announced work that a device really computes.

    The announced work takes a matrix product's widest operand for its inner dimension, so a LoRA of rank 8 counts as
    a full layer. That rule has to stay, since nodes refuse an order whose work differs from their own count.
    """
    specs = Dataflow(document.tensors, checked_graph.graph).forms
    costs = list(checked_graph.costs)
    for index, node in enumerate(checked_graph.graph.nodes):
        if node.operation in _PRODUCTS and node.result is not None:
            widths = [spec.shape[-1] for slot in operands(node) if (spec := specs[slot]) is not None and spec.shape]
            if len(widths) > 1:
                costs[index] -= 2 * math.prod(node.result.shape) * (max(widths) - widths[-2])
    if sum(costs) == checked_graph.operations:
        return 1.0
    return pass_mflop(replace(checked_graph, costs=tuple(costs), operations=sum(costs))) / pass_mflop(checked_graph)


def step_launches(document: ProgramDocument, checked_graph: CheckedGraph, mode: ComputeMode) -> int:
    """Return about how many kernels a forward and a backward pass launch without a CUDA graph."""
    graph = checked_graph.graph
    flow = Dataflow(document.tensors, graph)
    trained = {slot for slot, tensor in enumerate(document.tensors) if tensor.kind == "trained"}
    launches = round(LAUNCHES_PER_NODE * len(graph.nodes))
    for slot, node in enumerate(graph.nodes, flow.first):
        if not trained.isdisjoint(input_slots := operands(node)):
            trained.add(slot)
        if node.operation == EXPERT_LINEAR:
            call = ExpertLinear.of(node, flow.forms)
            launches += call.launches(is_plain=mode is ComputeMode.PLAIN, is_trained=input_slots[1] in trained)
    return launches


def host_launches(document: ProgramDocument, checked_graph: CheckedGraph) -> int:
    """Return the kernels of both passes if the graph has experts, and otherwise 0, since a CUDA graph replays them."""
    has_experts = any(node.operation == EXPERT_LINEAR for node in checked_graph.graph.nodes)
    return step_launches(document, checked_graph, ComputeMode.TUNED) if has_experts else 0
