"""Decides what a worker keeps in RAM when its GPU has less memory than `order.memory_bytes`.

The frozen embeddings and the inputs of recomputed segments go first, because a step moves few bytes of them. The output
layer goes only if that is not enough, because each batch uploads all of it. No choice changes a bit of the result.

For that reason a layer is never split by tokens, which would sum its weights' gradients in another order. Jurors do not
offload, because their registration has only one memory figure.
"""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import dataclass, replace

from ...protocol.limits.data import HUB_BYTES_PER_MEMORY_BYTE
from ...protocol.limits.shared import MICRO
from ..device.failures import AllocationFailed
from ..program.dataflow import Dataflow, deferred_casts, operands
from ..program.fused import LINEAR_CROSS_ENTROPY, converted_by_operator
from ..program.operations import references
from ..program.peak import ActivationBudget
from .order import FRAGMENTATION, CheckedOrder, activation_budget, least_plans, resident_bytes, state_bytes

OFFLOADED_FROM_BYTES = 3_000 * MICRO  # A smaller job fits any GPU.
STATES_IN_RAM = 3  # A checkpoint that is being written, the result, and the trial's gradients.
_EMBEDDING = "embedding.default"


@dataclass(frozen=True, slots=True)
class Offloading:
    """One way to divide a job between VRAM and RAM, with the least that it needs of each."""

    weights: frozenset[str]  # the frozen tensors that stay in RAM
    device_bytes: int
    host_bytes: int
    resident_bytes: int  # the VRAM that is not available to activations
    least_budget: ActivationBudget

    def budget(self, available_bytes: int) -> ActivationBudget:
        """Return the share of `available_bytes` of VRAM that remains for activations."""
        return replace(self.least_budget, limit_bytes=(available_bytes - self.resident_bytes) / FRAGMENTATION)


@dataclass(frozen=True, slots=True)
class WorkerMemory:
    """The memory of a worker's GPU before it loads a job, and the RAM that its sandbox allows."""

    total_vram_bytes: int
    free_vram_bytes: int
    ram_bytes: int


def offloading_options(checked: CheckedOrder, usual_bytes: int, *, has_jury: bool) -> list[Offloading]:
    """Return the ways to train in less VRAM than `usual_bytes`. Each is smaller and slower than the one before."""
    if not _may_offload(checked, usual_bytes):
        return []
    embeddings, heads = _tables(checked)
    options: list[Offloading] = []
    for weights in dict.fromkeys([embeddings, embeddings | heads]):
        option = _estimate(checked, weights, weights - embeddings, has_jury=has_jury)
        if option.device_bytes < (options[-1].device_bytes if options else usual_bytes):
            options.append(option)
    return options


def offloaded_bytes(checked: CheckedOrder, usual_bytes: int, *, has_jury: bool) -> int:
    """Return the VRAM to announce with offloading, or 0 if that is no less than `usual_bytes`.

    Every large job waits for this estimate, so it covers only the largest batch shape and the last option.
    """
    if not _may_offload(checked, usual_bytes):
        return 0
    largest = max(checked.program.passes, key=lambda checked_graph: checked_graph.activation_bytes)
    checked = replace(checked, program=replace(checked.program, training=largest, other_shapes=()))
    embeddings, heads = _tables(checked)
    device_bytes = _estimate(checked, embeddings | heads, heads, has_jury=has_jury).device_bytes
    return device_bytes if device_bytes < usual_bytes else 0


def choose_offloading(
    checked: CheckedOrder, usual_bytes: int, memory: WorkerMemory, target_bytes: int, *, has_jury: bool
) -> Offloading | None:
    """Return the fastest option within `target_bytes` of VRAM, or else the smallest. A job that fits gets None.

    Raises AllocationFailed if the GPU could hold the job only with more RAM than there is.
    """
    if usual_bytes <= memory.free_vram_bytes:
        return None
    options = offloading_options(checked, usual_bytes, has_jury=has_jury)
    affordable = [option for option in options if option.host_bytes <= memory.ram_bytes]
    least_bytes = affordable[-1].device_bytes if affordable else usual_bytes
    possible = [option for option in options if option.device_bytes <= memory.total_vram_bytes]
    if possible and least_bytes > memory.total_vram_bytes:
        raise AllocationFailed(
            f"out of memory: the job fits this GPU only with {possible[0].host_bytes // MICRO} MB of RAM, and has "
            f"{memory.ram_bytes // MICRO} MB (`cyxnode run --memory` sets the RAM for jobs)"
        )
    return next((option for option in affordable if option.device_bytes <= max(target_bytes, least_bytes)), None)


def _may_offload(checked: CheckedOrder, usual_bytes: int) -> bool:
    return usual_bytes >= OFFLOADED_FROM_BYTES and checked.order.ranks == 1


def _estimate(checked: CheckedOrder, weights: frozenset[str], heads: Collection[str], *, has_jury: bool) -> Offloading:
    sizes = {tensor.held.name: tensor.memory_bytes for tensor in checked.frozen.tensors}
    weight_bytes = sum(sizes[name] for name in weights)
    budget = replace(
        activation_budget(checked, 0, has_jury=has_jury),
        on_gpu=True,
        host_limit_bytes=math.inf,
        uploaded_head_bytes=sum(sizes[name] for name in heads),
    )
    plans = least_plans(checked, budget, has_jury=has_jury)
    activation_bytes = max(plan.host_bytes for plan in plans)
    state = state_bytes(checked.program, checked.order.optimizer)
    between_passes = resident_bytes(checked) - weight_bytes
    # Only a juror holds a second state and a third gradient while it has activations.
    during_pass = between_passes - (0 if has_jury else state + checked.program.bytes_of("trained"))
    device_bytes = max(
        between_passes,
        during_pass + math.ceil(FRAGMENTATION * max(plan.peak_bytes for plan in plans)),
        -(-checked.order.hub_bytes // HUB_BYTES_PER_MEMORY_BYTE),  # Nodes limit downloads by the announced memory.
    )
    host_bytes = weight_bytes + activation_bytes + STATES_IN_RAM * state
    return Offloading(
        weights, device_bytes, host_bytes, during_pass, replace(budget, host_limit_bytes=activation_bytes)
    )


def _tables(checked: CheckedOrder) -> tuple[frozenset[str], frozenset[str]]:
    """Return the names of the frozen embeddings, and those of the output layers, which may be embeddings too."""
    readers = _frozen_readers(checked)
    embeddings = frozenset(name for name, operations in readers.items() if operations == {_EMBEDDING})
    tables = frozenset(name for name, operations in readers.items() if operations <= {_EMBEDDING, LINEAR_CROSS_ENTROPY})
    return embeddings, tables - embeddings


def _frozen_readers(checked: CheckedOrder) -> dict[str, set[str]]:
    """Map each unquantized frozen tensor to the operators that read it as their weight, and to "" for any other use."""
    tensors = checked.program.document.tensors
    plain_names = set(checked.program.document.names("fixed")) - checked.program.document.dequantized_names
    readers: dict[str, set[str]] = {}
    for checked_graph in (*checked.program.passes, checked.program.evaluation):
        graph = checked_graph.graph
        flow = Dataflow(tensors, graph)
        casts = deferred_casts(checked.program.document, graph, flow)
        names = {slot: tensor.name for slot, tensor in enumerate(tensors) if tensor.name in plain_names}
        for slot, node in enumerate(graph.nodes, flow.first):
            weights = references(node.args[:1]) if node.operation == _EMBEDDING else converted_by_operator(node)
            for operand in names.keys() & operands(node):
                if slot in casts:
                    names[slot] = names[operand]
                else:
                    readers.setdefault(names[operand], set()).add(node.operation if operand in weights else "")
    return readers
