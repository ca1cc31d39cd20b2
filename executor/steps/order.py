"""Validates a training order against its graph and data, and estimates its work and memory.

The buyer runs these checks before sending or paying anything, and every node repeats them.

A verified job also needs memory for the worker's own checks. An unverified job announces only what its steps need, but
at least two thirds of the verified figure. A packed job always announces the verified figure.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Literal

import numpy as np
from numpy.typing import NDArray

from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import UNITS_COMPUTED
from ...protocol.order import OptimizerName, ProgramOrder, TrainOrder
from ...protocol.saved_weights import HEAD_MAX_BYTES
from ..data.columns import PLAN
from ..data.examples import Examples, FetchChunks, read_examples
from ..data.scratch import in_pieces
from ..data.tensors import Array
from ..data.token_blob import TokenBlob
from ..limits import BATCH_COST_SPREAD_MAX
from ..optimizers.registry import OPTIMIZERS
from ..program.check import Program, read_program, tensor_bytes
from ..program.peak import ActivationBudget, RecomputePlan
from ..program.precision import program_in
from ..program.variants import variant_graph
from ..program.work import NODE_MFLOP, pass_mflop
from .delivery import check_deliverable
from .frozen import FrozenWeights, read_frozen
from .optimizer_table import OptimizerTable, read_table
from .unequal_steps import priced_mflop

STEP_MFLOP = 4  # fixed overhead per step, for its batch, loss and Merkle leaf
WEIGHT_FLOP = 40  # overhead per weight for the optimizer and hashing, which are memory-bound
STATES_IN_MEMORY = 2  # a juror holds the states before and after a step
GRADIENTS_IN_MEMORY = 3  # a juror holds the worker's gradient, its own, and that of a perturbed run
RANK_GRADIENTS_IN_MEMORY = 1  # with several ranks, also the running sum over the finished ranks
BATCHES_IN_MEMORY = 2  # the next one is uploaded during a step
WORKSPACE_BYTES = 128 * MICRO  # cuBLAS workspaces and partly used allocator blocks
FRAGMENTATION = 1.15  # ratio of reserved to used memory for activations


@dataclass(frozen=True, slots=True)
class CheckedOrder:
    """A training order with its parsed graph, weights and data, validated by `check_order`."""

    order: TrainOrder
    program: Program
    frozen: FrozenWeights
    train: Examples | TokenBlob
    validation: Examples | TokenBlob | None
    first_state: bytes | memoryview  # as `Layout.save` wrote it
    optimizer_table: OptimizerTable | None = None

    @property
    def shape_numbers(self) -> Array | None:
        """Each batch's index in `Program.passes`, by epoch, or None if the data has no batch plan.

        Jurors do not fetch the whole plan, so they can use only the array's shape.
        """
        if isinstance(self.train, TokenBlob):
            return self.train.shape_numbers
        plan = self.train.plan
        return None if plan is None else plan.columns[PLAN][:, 0].reshape(self.train.plan_epochs, -1)

    @property
    def batches_per_epoch(self) -> int:
        """The number of batches per epoch: those in the batch plan, or else all full batches."""
        shapes = self.shape_numbers
        return len(self.train) // self.program.training.rows if shapes is None else int(shapes.shape[1])

    @property
    def validation_batches(self) -> int:
        """The number of batches in one evaluation. Examples that fill no whole batch are left out."""
        if isinstance(self.validation, TokenBlob):
            return self.validation.shape_numbers.size
        return 0 if self.validation is None else len(self.validation) // self.program.evaluation.rows


def state_bytes(program: Program, optimizer: OptimizerName) -> int:
    """Return the size of a training state, including optimizer state."""
    return program.bytes_of("trained") * len(OPTIMIZERS[optimizer].slots) + program.bytes_of("written")


def checkpoint_bytes(program: Program) -> int:
    """Return an upper bound on the size of a checkpoint saved for the buyer."""
    return program.bytes_of("trained") + program.bytes_of("written") + HEAD_MAX_BYTES


def memory_bytes(checked: CheckedOrder, at_least: int = 0, *, has_jury: bool = True) -> int:
    """Return the minimum device memory for training this order and for its trial.

    With `has_jury`, it includes a juror's perturbed and float32 runs, which the worker also uses to check itself.
    This assumes that activations are recomputed wherever it helps. The dataset stays on disk and is not counted.
    """
    plans = least_plans(checked, activation_budget(checked, at_least), has_jury=has_jury)
    return max(at_least, resident_bytes(checked) + math.ceil(FRAGMENTATION * max(plan.peak_bytes for plan in plans)))


def least_plans(checked: CheckedOrder, budget: ActivationBudget, *, has_jury: bool) -> list[RecomputePlan]:
    """Return a plan for each graph that a worker runs. Their highest peak is within `budget` or as low as possible."""
    program = checked.program
    graphs = [
        (checked_graph.graph, has_jury)
        for checked_graph in sorted(program.passes, key=lambda checked_graph: -checked_graph.activation_bytes)
    ]
    if has_jury and checked.order.precision == "bf16":  # jurors compute each step in float32 too
        graphs[:0] = [(variant_graph(program.document.tensors, graph, "float32"), False) for graph, _ in graphs]
    plans = [] if checked.validation is None else [budget.evaluation_plan(program.evaluation.graph)]
    for graph, perturbed in graphs:
        limit_bytes = max([budget.limit_bytes, *(plan.peak_bytes for plan in plans)])
        plans.append(replace(budget, limit_bytes=limit_bytes, perturbed=perturbed).plan(graph))
    return plans


def activation_budget(checked: CheckedOrder, available_bytes: int, *, has_jury: bool = True) -> ActivationBudget:
    """Return the share of `available_bytes` that remains for activations."""
    remaining_bytes = (available_bytes - resident_bytes(checked)) / FRAGMENTATION
    return ActivationBudget(checked.program.document, checked.frozen.converted, remaining_bytes, perturbed=has_jury)


def resident_bytes(checked: CheckedOrder) -> int:
    """Return the device memory needed for everything except activations."""
    program = checked.program
    states = STATES_IN_MEMORY * state_bytes(program, checked.order.optimizer)
    gradients = GRADIENTS_IN_MEMORY + (RANK_GRADIENTS_IN_MEMORY if checked.order.ranks > 1 else 0)
    batches = BATCHES_IN_MEMORY * max(
        sum(map(tensor_bytes, checked_graph.graph.inputs)) for checked_graph in program.passes
    )
    return checked.frozen.memory_bytes + states + gradients * program.bytes_of("trained") + batches + WORKSPACE_BYTES


def steps_of(order: TrainOrder, batches_per_epoch: int) -> int:
    """Return the number of steps in all of the order's epochs."""
    return order.epochs * (batches_per_epoch // order.accumulation)


def step_mflop(checked: CheckedOrder) -> NDArray[np.float64]:
    """Return the work of both passes of each step that is left. This reads the whole batch plan, which jurors lack."""
    return all_steps_mflop(checked.order, checked.program, checked.shape_numbers)[checked.order.first_step :]


def all_steps_mflop(order: TrainOrder, program: Program, shape_numbers: Array | None) -> NDArray[np.float64]:
    """Return the work of each step from step 0 on. A backward pass costs two forward ones."""
    costs = 3 * np.array([pass_mflop(graph) for graph in program.passes])
    if shape_numbers is None or len(costs) == 1:
        return np.broadcast_to(costs[0] * order.accumulation, order.steps)
    per_epoch = min(order.steps, shape_numbers.shape[1] // order.accumulation)
    epochs = shape_numbers[: order.epochs, : per_epoch * order.accumulation]
    return np.resize(np.concatenate([costs[epoch].reshape(per_epoch, -1).sum(1) for epoch in epochs]), order.steps)


def priced_step_mflop(checked: CheckedOrder) -> float:
    """Return the work that each step counts for. That of a token stream stays the same when the job is resumed."""
    if isinstance(checked.train, TokenBlob):
        return priced_mflop(all_steps_mflop(checked.order, checked.program, checked.shape_numbers))
    return float(step_mflop(checked).mean())


def work_mflop(checked: CheckedOrder) -> int:
    """Estimate the order's remaining work in MFLOP, including fixed overheads. Used only before a job starts."""
    order = checked.order
    program = checked.program
    steps = order.steps - order.first_step
    batches = steps * priced_step_mflop(checked)
    further_groups = 0 if checked.optimizer_table is None else checked.optimizer_table.groups - 1
    overhead = steps * further_groups * NODE_MFLOP
    overhead += steps * (STEP_MFLOP + WEIGHT_FLOP * (program.bytes_of("trained") // 4) / MICRO)
    return max(1, round(batches + overhead + remaining_validation_batches(checked) * pass_mflop(program.evaluation)))


def evaluation_mflop(checked: CheckedOrder) -> int:
    """Estimate the work of one pass over the validation set, in MFLOP."""
    return int(checked.validation_batches * pass_mflop(checked.program.evaluation))


def remaining_validation_batches(checked: CheckedOrder) -> int:
    """Return the number of validation batches in all remaining evaluations."""
    return checked.order.evaluations * checked.validation_batches


def judged_bytes(checked: CheckedOrder) -> int:
    """Return an upper bound on a juror's download of data and frozen weights, assuming scattered examples."""
    batches = UNITS_COMPUTED * checked.order.accumulation
    if isinstance(checked.train, TokenBlob):
        data = checked.train.fetched_bytes(batches)
    else:
        data = checked.train.fetched_bytes(batches * max(graph.rows for graph in checked.program.passes), 1)
        data += 0 if checked.train.plan is None else checked.train.plan.fetched_bytes(batches, 1)
    data += 0 if checked.optimizer_table is None else checked.optimizer_table.nbytes
    return checked.frozen.fetched_bytes + data


def check_blobs(order: ProgramOrder, blobs: Mapping[str, bytes | memoryview]) -> None:
    """Raise LocalError if a blob that the order references is missing."""
    missing = [cid for cid in order.blobs if cid not in blobs]
    if missing:
        raise LocalError(f"the blob {missing[0]} is missing", field="order", fix="fetch all blobs that it references")


def check_order(
    order: TrainOrder, blobs: Mapping[str, bytes | memoryview], fetch_chunks: FetchChunks | None = None
) -> CheckedOrder:
    """Validate an order as far as possible without running it.

    `fetch_chunks` fetches missing training data on demand; see `Examples`. Raises LocalError with field and fix.
    """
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
    train = _read_data(blobs[order.train], order, program, "train", fetch_chunks)
    validation = None
    if order.validation is not None:
        validation = _read_data(blobs[order.validation], order, program, "validation", None)
    table = None
    if isinstance(order.optimizer_table, str):
        tensors = len(document.names("trained"))
        table = read_table(blobs[order.optimizer_table], order.optimizer, tensors=tensors, steps=order.steps)
    checked = CheckedOrder(
        order, program, read_frozen(order, document, blobs), train, validation, blobs[order.first_state], table
    )
    steps = steps_of(order, checked.batches_per_epoch)
    if not steps:
        rows_per_step = program.training.rows * order.accumulation
        raise LocalError(
            f"has {len(train)} examples, but one step needs {rows_per_step}",
            field="data",
            fix="use a smaller batch_size or accumulation",
        )
    if not steps - steps // order.epochs < order.steps <= steps:  # the last epoch may end early
        raise LocalError(f"is {order.steps}, but this dataset gives {steps}", field="steps", fix=f"set it to {steps}")
    # A token stream's price already accounts for unequal batches.
    if fetch_chunks is None and program.other_shapes and isinstance(train, Examples):
        _check_spread(checked)
    return checked


def _read_data(
    blob: bytes | memoryview,
    order: TrainOrder,
    program: Program,
    part: Literal["train", "validation"],
    fetch_chunks: FetchChunks | None,
) -> Examples | TokenBlob:
    graphs = [checked.graph for checked in program.passes] if part == "train" else [program.evaluation.graph]
    if order.data_format == "token_stream":
        return TokenBlob(blob, program.document, graphs, f"data.{part}", fetch_chunks)
    return read_examples(blob, program.document, graphs[0], part=part, fetch_chunks=fetch_chunks)


def _check_spread(checked: CheckedOrder) -> None:
    assert checked.shape_numbers is not None, "read_examples demands a plan of several shapes"
    shapes = checked.shape_numbers.reshape(-1)
    passes = checked.program.passes
    costs = np.array([pass_mflop(checked_graph) for checked_graph in passes])
    counts = np.sum([np.bincount(shapes[piece], minlength=len(passes)) for piece in in_pieces(shapes)], axis=0)
    if (spread := costs[counts > 0].max() * len(shapes) / (costs * counts).sum()) > BATCH_COST_SPREAD_MAX:
        message = f"has a batch that costs {spread:.0f} times the mean, and {BATCH_COST_SPREAD_MAX} times are allowed"
        raise LocalError(message, field="data", fix="truncate the longest examples, or pad the others further")
