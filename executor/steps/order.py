"""An order checked as a whole: program, data and first state fit one another.

A requester runs this before anything is sent or paid, and every node runs it again on what it receives.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import UNITS_COMPUTED
from ...protocol.order import OptimizerName, ProgramOrder, TrainOrder
from ...protocol.saved_weights import HEAD_MAX_BYTES
from ..data.columns import PLAN
from ..data.examples import Bring, Examples, read_examples
from ..data.scratch import in_pieces
from ..limits import BATCH_COST_SPREAD_MAX
from ..optimizers.registry import OPTIMIZERS
from ..program.check import CheckedGraph, Program, form_bytes, read_program
from ..program.peak import ActivationBudget, peak_bytes
from ..program.precision import program_in
from ..program.variants import variant_graph
from .delivery import check_deliverable
from .frozen import FrozenWeights, read_frozen
from .optimizer_table import OptimizerTable, read_table

NODE_MFLOP = 0.25
"""What an operation of a step takes, there and back, beside its arithmetic: as long as so much of that would."""
STEP_MFLOP = 4  # the same for a step as a whole: its batch, its loss, its leaf
WEIGHT_FLOP = 40  # the same for the optimizer and the hash of a weight and its moments: they wait for memory
LARGE_FLOP, LARGE_QUICKER = 16_000_000, 16
"""What an operation has beyond so many is done so many times as fast: large products keep a whole processor busy. By
the speed that a machine had measured, steps of eleven models, from tables to transformers, took between a third and
twice of what was reckoned."""
STATES_IN_MEMORY = 2  # a juror's: the two that a step lies between
GRADIENTS_IN_MEMORY = 3  # a juror's: the worker's, its own, and that of a perturbed run
RANK_GRADIENTS_IN_MEMORY = 1  # more with several ranks: the sum of those that are done
BATCHES_IN_MEMORY = 2  # the next one is uploaded during a step
WORKSPACE_BYTES = 128 * MICRO  # of cuBLAS, and the allocator's blocks that are partly used
FRAGMENTATION = 1.15  # what the allocator reserves for activations, in units of their size


@dataclass(frozen=True, slots=True)
class CheckedOrder:
    """What the steps may trust."""

    order: TrainOrder
    program: Program
    frozen: FrozenWeights
    train: Examples
    validation: Examples | None
    first_state: bytes | memoryview  # as `Layout.save` wrote it
    optimizer_table: OptimizerTable | None = None

    @property
    def batches_per_epoch(self) -> int:
        """As the batch plan has them, or as many whole batches as the examples make."""
        plan = self.train.plan
        return len(self.train) // self.program.training.rows if plan is None else len(plan) // self.train.plan_epochs


def state_bytes(program: Program, optimizer: OptimizerName) -> int:
    """Size of one state, moments included."""
    return program.bytes_of("trained") * len(OPTIMIZERS[optimizer].slots) + program.bytes_of("written")


def checkpoint_bytes(program: Program) -> int:
    """Size of one saved checkpoint, at most."""
    return program.bytes_of("trained") + program.bytes_of("written") + HEAD_MAX_BYTES


def memory_bytes(checked: CheckedOrder, at_least: int = 0) -> int:
    """The least device memory with which a worker, its trial and a juror can do it, recomputing all that helps. Data
    stays on the disk, and is not counted."""
    program, budget = checked.program, activation_budget(checked, at_least)
    graphs = [(one.graph, True) for one in sorted(program.passes, key=lambda one: -one.activation_bytes)]
    if checked.order.precision == "bf16":  # jurors compute each step in float32 too
        graphs[:0] = [(variant_graph(program.document.tensors, graph, "float32"), False) for graph, _ in graphs]
    peak = 0 if checked.validation is None else peak_bytes(program.document, program.evaluation.graph, budget.stored)
    for graph, perturbed in graphs:
        within = replace(budget, limit_bytes=max(peak, budget.limit_bytes), perturbed=perturbed)
        peak = max(peak, within.plan(graph).peak_bytes)
    return max(at_least, _resident_bytes(checked) + math.ceil(FRAGMENTATION * peak))


def activation_budget(checked: CheckedOrder, available_bytes: int) -> ActivationBudget:
    """What is left for activations on a device that has so much memory for the order."""
    left = (available_bytes - _resident_bytes(checked)) / FRAGMENTATION
    return ActivationBudget(checked.program.document, checked.frozen.converted, left)


def _resident_bytes(checked: CheckedOrder) -> int:
    """All but the activations."""
    program = checked.program
    states = STATES_IN_MEMORY * state_bytes(program, checked.order.optimizer)
    gradients = GRADIENTS_IN_MEMORY + (RANK_GRADIENTS_IN_MEMORY if checked.order.ranks > 1 else 0)
    batches = BATCHES_IN_MEMORY * max(sum(map(form_bytes, one.graph.inputs)) for one in program.passes)
    return checked.frozen.memory_bytes + states + gradients * program.bytes_of("trained") + batches + WORKSPACE_BYTES


def steps_of(order: TrainOrder, batches_per_epoch: int) -> int:
    """How many steps its epochs have."""
    return order.epochs * (batches_per_epoch // order.accumulation)


def pass_mflop(one: CheckedGraph) -> float:
    """10^6 floating-point operations of a pass from a batch to its outputs, weighed by the time that they take."""
    small = sum(min(cost, LARGE_FLOP) for cost in one.costs)
    return (small + (one.operations - small) / LARGE_QUICKER) / MICRO + NODE_MFLOP / 3 * len(one.graph.nodes)


def step_mflop(checked: CheckedOrder) -> NDArray[np.float64]:
    """The forward passes of each step that is left to do. It reads the whole batch plan, which jurors do not have."""
    order, plan = checked.order, checked.train.plan
    costs = np.array([pass_mflop(one) for one in checked.program.passes])
    if plan is None or len(costs) == 1:
        return np.broadcast_to(costs[0] * order.accumulation, order.units)
    per_epoch = min(order.steps, checked.batches_per_epoch // order.accumulation)
    shapes = plan.columns[PLAN][:, 0].reshape(checked.train.plan_epochs, -1)[: order.epochs]
    steps = (costs[epoch[: per_epoch * order.accumulation]].reshape(per_epoch, -1).sum(1) for epoch in shapes)
    return np.resize(np.concatenate(list(steps)), order.steps)[order.first_step :]


def work_mflop(checked: CheckedOrder) -> int:
    """10^6 floating-point operations that are left to do: only for estimates before a job.

    A backward pass costs two forward ones. However small a tensor is, an operation takes some time to begin.
    """
    order, program = checked.order, checked.program
    steps = order.steps - order.first_step
    batches = 3 * float(step_mflop(checked).sum())
    further_groups = 0 if checked.optimizer_table is None else checked.optimizer_table.groups - 1
    beside = steps * further_groups * NODE_MFLOP
    beside += steps * (STEP_MFLOP + WEIGHT_FLOP * (program.bytes_of("trained") // 4) / MICRO)
    return max(1, round(batches + beside + held_out_batches(checked) * pass_mflop(program.evaluation)))


def evaluation_mflop(checked: CheckedOrder) -> int:
    """The same of one pass over the validation set."""
    evaluation = checked.program.evaluation
    return 0 if checked.validation is None else int(len(checked.validation) // evaluation.rows * pass_mflop(evaluation))


def held_out_batches(checked: CheckedOrder) -> int:
    """Those of all evaluations that are left to do."""
    if checked.validation is None:
        return 0
    return checked.order.evaluations * (len(checked.validation) // checked.program.evaluation.rows)


def judged_bytes(checked: CheckedOrder) -> int:
    """What a juror fetches of the data at most: each example from another place."""
    batches, plan = UNITS_COMPUTED * checked.order.accumulation, checked.train.plan
    data = checked.train.fetched_bytes(batches * max(one.rows for one in checked.program.passes), 1)
    data += 0 if checked.optimizer_table is None else checked.optimizer_table.nbytes
    return checked.frozen.fetched_bytes + data + (0 if plan is None else plan.fetched_bytes(batches, 1))


def check_blobs(order: ProgramOrder, blobs: Mapping[str, bytes | memoryview]) -> None:
    """Raises LocalError unless all are there that it names."""
    missing = [cid for cid in order.blobs if cid not in blobs]
    if missing:
        raise LocalError(f"the blob {missing[0]} is missing", field="order", fix="fetch all blobs that it references")


def check_order(order: TrainOrder, blobs: Mapping[str, bytes | memoryview], bring: Bring | None = None) -> CheckedOrder:
    """Check everything that can be known without computing. Raises LocalError with field and fix. `bring`: see
    `Examples`, for training data that is not all here."""
    check_blobs(order, blobs)
    program = read_program(blobs[order.program])
    if (size := state_bytes(program, order.optimizer)) > STORED_MAX_BYTES:
        message = (
            f"weights and optimizer state take {size >> 30} GiB, but a checkpoint may have at most "
            f"{STORED_MAX_BYTES >> 30}"
        )
        raise LocalError(message, field="model", fix="train fewer weights, or an adapter (LoRA)")
    program = program_in(program, order.precision)
    document = program.document
    check_deliverable(order, document)
    train = read_examples(blobs[order.train], document, program.training.graph, part="train", bring=bring)
    held_out = None
    if order.validation is not None:
        held_out = read_examples(blobs[order.validation], document, program.evaluation.graph, part="validation")
    table = None
    if isinstance(order.optimizer_table, str):
        tensors = len(document.names("trained"))
        table = read_table(blobs[order.optimizer_table], order.optimizer, tensors=tensors, steps=order.steps)
    checked = CheckedOrder(
        order, program, read_frozen(order, document, blobs), train, held_out, blobs[order.first_state], table
    )
    steps = steps_of(order, checked.batches_per_epoch)
    if not steps:
        need = program.training.rows * order.accumulation
        raise LocalError(
            f"has {len(train)} examples, but one step needs {need}",
            field="data",
            fix="use a smaller batch_size or accumulation",
        )
    if not steps - steps // order.epochs < order.steps <= steps:  # the last epoch may end early
        raise LocalError(f"is {order.steps}, but this dataset gives {steps}", field="steps", fix=f"set it to {steps}")
    if bring is None and program.other_shapes:
        _check_spread(checked)
    return checked


def _check_spread(checked: CheckedOrder) -> None:
    assert checked.train.plan is not None, "read_examples demands it of several shapes"
    shapes, passes = checked.train.plan.columns[PLAN][:, 0], checked.program.passes
    costs = np.array([pass_mflop(one) for one in passes])
    counts = np.sum([np.bincount(shapes[piece], minlength=len(passes)) for piece in in_pieces(shapes)], axis=0)
    if (spread := costs[counts > 0].max() * len(shapes) / (costs * counts).sum()) > BATCH_COST_SPREAD_MAX:
        message = f"has a batch that costs {spread:.0f} times the mean, and {BATCH_COST_SPREAD_MAX} times are allowed"
        raise LocalError(message, field="data", fix="truncate the longest examples, or pad the others further")
