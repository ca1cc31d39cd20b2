"""Builds a training order and its job request from a captured module, its data and a recipe.

Anything that a node would reject is rejected here first, before payment, with an error that names the user's setting.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence

from msgspec import UNSET

from ...executor.data.columns import Columns
from ...executor.data.plan import BatchPlan, training_blob
from ...executor.data.scratch import join_arrays
from ...executor.data.tensors import Array
from ...executor.data.token_blob import write_token_blob
from ...executor.data.token_stream import TokenBatches
from ...executor.program.check import read_program
from ...executor.program.document import ProgramDocument
from ...executor.program.work import host_launches
from ...executor.steps.layout import array_of
from ...executor.steps.offloading import offloaded_bytes
from ...executor.steps.order import (
    CheckedOrder,
    all_steps_mflop,
    check_order,
    checkpoint_bytes,
    evaluation_mflop,
    judged_bytes,
    memory_bytes,
    state_bytes,
    work_mflop,
)
from ...executor.steps.unequal_steps import priced_mflop
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, STEPS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder, mixed_precision_of
from ...scheduler.buyer.request import JobRequest, OrderSize
from ...scheduler.buyer.terms import EPOCHS_MAX, JobTerms
from ..capture.capture import CapturedTraining
from .gpus import gpus_of
from .hub_weights import frozen_sources
from .intervals import intervals_of
from .job_request import OrderFacts, checked_request
from .optimization import clip_micro_of, optimization_of
from .recipe import Recipe as Recipe
from .recipe import flag, warn, whole

MEMORY_MIN_MB = 1_024
_SURCHARGE_WARNING_MIN = 1.01


def order_of(
    captured: CapturedTraining,
    train: Columns | TokenBatches,
    validation: Columns | TokenBatches | None,
    recipe: Recipe,
    plan: BatchPlan | None = None,
) -> tuple[TrainOrder, dict[str, bytes | memoryview]]:
    """Return the order and its blobs by CID.

    Raises LocalError for an invalid setting. The order as a whole is checked later, by `request_of`.
    """
    program = read_program(captured.document)
    state_names = (spec.name for spec in program.document.tensors if spec.kind != "fixed")
    state = state_of(program.document, {name: array_of(captured.tensors[name]) for name in state_names})
    frozen = frozen_sources(program.document, captured.tensors, captured.parameters)
    gpus = gpus_of(recipe)
    accumulation = gpus * whole("accumulation", recipe.accumulation, 1, ACCUMULATION_MAX // gpus)
    rows = program.training.rows * accumulation
    if isinstance(train, TokenBatches):
        steps_per_epoch = train.batches_per_epoch // accumulation
    else:
        steps_per_epoch = train.rows // rows if plan is None else plan.batches_per_epoch // accumulation
        if not steps_per_epoch:
            message = f"{train.rows} examples make 0 steps of {rows} in {recipe.epochs} epochs"
            raise LocalError(message, field="batch_size", fix="use a smaller batch_size or accumulation")
    epochs, steps = _length_of(recipe, steps_per_epoch)
    parameters = [captured.parameters.get(name) for name in program.document.names("trained")]
    optimization, table = optimization_of(recipe, parameters, steps, steps_per_epoch)
    data = _data_blob(train, plan), None if validation is None else _data_blob(validation, None)
    cids, blobs = named_blobs(
        (captured.document, state, frozen.upload, *data, None if table is None else table.encode())
    )
    program_cid, state_cid, frozen_cid, train_cid, validation_cid, table_cid = cids
    name = "stop_on_dead_gradient"
    stops_on_dead_step = not recipe.gives(name) or flag(name, recipe.stop_on_dead_gradient)
    assert program_cid is not None and state_cid is not None and train_cid is not None
    order = TrainOrder(
        program=program_cid,
        fixed=frozen_cid,
        hub=frozen.hub,
        train=train_cid,
        validation=validation_cid,
        first_state=state_cid,
        **optimization,
        **intervals_of(recipe, steps, steps_per_epoch, validates=validation is not None),
        optimizer_table=table_cid or UNSET,
        clip_micro=clip_micro_of(recipe),
        accumulation=accumulation,
        epochs=epochs,
        steps=steps,
        seed=whole("seed", recipe.seed, 0, 2**53),
        secret=os.urandom(32),
        mixed_precision=mixed_precision_of(captured.precision),
        gpus=gpus if gpus > 1 else UNSET,
        reference_entries=UNSET if stops_on_dead_step else 0,
        data_format="token_stream" if isinstance(train, TokenBatches) else UNSET,
    )
    if isinstance(train, TokenBatches):
        _warn_of_surcharge(all_steps_mflop(order, program, train.entries[..., 0]))
    return order, blobs


def _data_blob(data: Columns | TokenBatches, plan: BatchPlan | None) -> bytes | memoryview:
    return write_token_blob(data) if isinstance(data, TokenBatches) else training_blob(data, plan)


def _warn_of_surcharge(costs: Array) -> None:
    if (factor := priced_mflop(costs) / costs.mean()) >= _SURCHARGE_WARNING_MIN:
        warn(
            f"the longest step costs {costs.max() / costs.mean():.0f} times the mean, and jurors must be able to "
            f"verify it, so the steps are priced at {factor:.2f} times their work; a lower --max-length avoids that"
        )


def _length_of(recipe: Recipe, steps_per_epoch: int) -> tuple[int, int]:
    """Return the numbers of epochs and steps. With `max_steps`, the last epoch may end early."""
    epochs = whole("epochs", recipe.epochs, 1, EPOCHS_MAX)
    if recipe.max_steps is None:
        if epochs * steps_per_epoch > STEPS_MAX:
            message = f"the job has {epochs * steps_per_epoch} steps, and {STEPS_MAX} are allowed"
            raise LocalError(message, field="batch_size", fix="use a larger batch_size, or fewer epochs")
        return epochs, epochs * steps_per_epoch
    steps = whole("max_steps", recipe.max_steps, 1, min(STEPS_MAX, EPOCHS_MAX * steps_per_epoch))
    # This is ambiguous: Trainer would continue, and Lightning would stop.
    if recipe.gives("epochs") and steps > epochs * steps_per_epoch:
        message = f"is {steps}, and epochs={epochs} ends after {epochs * steps_per_epoch} steps"
        raise LocalError(message, field="max_steps", fix="give only one of the two")
    return -(-steps // steps_per_epoch), steps


def named_blobs(parts: Sequence[bytes | memoryview | None]) -> tuple[list[str | None], dict[str, bytes | memoryview]]:
    """Return each part's CID (None for a missing part), and the parts by CID. Each part is hashed only once."""
    cids = [None if part is None else cid_of(part) for part in parts]
    return cids, {cid: part for cid, part in zip(cids, parts, strict=True) if cid is not None and part is not None}


def memory_of(needed_bytes: int, terms: JobTerms) -> dict[str, int]:
    """Return the memory fields of `OrderSize`. A user may require extra memory of workers, but not of jurors."""
    needed_mb = -(-needed_bytes // MICRO)
    juror_mb = max(MEMORY_MIN_MB, needed_mb)
    requested_mb = terms.min_memory_mb
    return {
        "memory_mb": max(requested_mb or MEMORY_MIN_MB, needed_mb),
        "juror_memory_mb": juror_mb if requested_mb > juror_mb else 0,
    }


def _unverified_memory_mb(checked_order: CheckedOrder, verified_bytes: int, terms: JobTerms) -> int:
    """Return `OrderSize.unverified_memory_mb`."""
    memory_mb = memory_of(memory_bytes(checked_order, has_jury=False), terms)["memory_mb"]
    return memory_mb if memory_mb < memory_of(verified_bytes, terms)["memory_mb"] else 0


def state_of(document: ProgramDocument, tensors: Mapping[str, Array]) -> memoryview:
    """Serialize the initial training state. The optimizer state is omitted, because it starts at zero."""
    return join_arrays([tensors[name] for name in (*document.names("trained"), *document.names("written"))])


def request_of(order: TrainOrder, blobs: Mapping[str, bytes | memoryview], terms: JobTerms | None = None) -> JobRequest:
    """Check an order as nodes do, and return the request to put on the market."""
    terms = terms or JobTerms()
    return checked_request(order, blobs, facts_of(order, blobs, terms), terms)


def facts_of(order: TrainOrder, blobs: Mapping[str, bytes | memoryview], terms: JobTerms) -> OrderFacts:
    """Check an order as nodes do, and estimate its size. Raises LocalError."""
    checked_order = check_order(order, blobs)
    program = checked_order.program
    verified_bytes = memory_bytes(checked_order)
    size = OrderSize(
        work_mflop=work_mflop(checked_order),
        evaluation_mflop=evaluation_mflop(checked_order),
        state_bytes=state_bytes(program, order.optimizer),
        checkpoint_bytes=checkpoint_bytes(program) if order.save_steps else 0,
        judged_bytes=judged_bytes(checked_order),
        unverified_memory_mb=_unverified_memory_mb(checked_order, verified_bytes, terms),
        offloaded_mb=-(-offloaded_bytes(checked_order, verified_bytes, has_jury=True) // MICRO),
        unverified_offloaded_mb=-(-offloaded_bytes(checked_order, verified_bytes, has_jury=False) // MICRO),
        host_launches=order.accumulation * host_launches(program.document, program.training),
        **memory_of(verified_bytes, terms),
    )
    return OrderFacts(
        size,
        program.training.metrics,
        steps_per_epoch=checked_order.batches_per_epoch // order.accumulation,
        trained_tensors=len(program.document.names("trained")),
        table_bytes=0 if checked_order.optimizer_table is None else checked_order.optimizer_table.nbytes,
    )
