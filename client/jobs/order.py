"""From a captured module, its data and a recipe to an order, and to what a buyer wishes for.

Everything that a node would refuse is refused here first, in the user's own words, before any money moves.
"""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from ...executor.capture.capture import Captured
from ...executor.data.columns import Columns, blob
from ...executor.data.plan import BatchPlan, training_blob
from ...executor.data.scratch import joined
from ...executor.data.tensors import Array
from ...executor.program.check import read_program
from ...executor.program.document import Document
from ...executor.steps.layout import array_of
from ...executor.steps.order import check_order, judged_bytes, memory_bytes, state_bytes, work_mflop
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, LEARNING_RATE_NANO_MAX, STEPS_MAX
from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder, mixed_precision_of
from ...protocol.units import MicroCyx, Precision
from ...scheduler.job.wish import Wish
from .hub_weights import frozen_sources

Word = TypeVar("Word", bound=str)
NANO = 1_000_000_000
EPOCHS_MAX = 10_000
MEMORY_LEAST_MB = 1_024


@dataclass(frozen=True, slots=True, kw_only=True)
class Recipe:
    """How a module is trained. Numbers as PyTorch has them."""

    epochs: int = 1
    optimizer: Literal["adamw", "adam", "sgd"] = "adamw"
    learning_rate: float = 1e-3  # the highest one
    schedule: Literal["constant", "linear", "cosine"] = "constant"
    warmup: int = 0  # steps in which the learning rate rises
    weight_decay: float = 0.0
    betas: tuple[float, float] = (0.9, 0.999)  # of Adam and AdamW
    momentum: float = 0.0  # of SGD
    clip: float | None = None  # longest gradient that is not shortened
    accumulation: int = 1  # batches whose gradients make one step
    seed: int = 0
    precision: Precision | None = None
    """Mixed precision if "bf16". None: float32, unless the step itself uses autocast or multiplies in bf16."""


def order_of(
    captured: Captured, train: Columns, validation: Columns | None, recipe: Recipe, plan: BatchPlan | None = None
) -> tuple[TrainOrder, dict[str, bytes | memoryview]]:
    """The order and its blobs, by CID; not yet checked as a whole. Raises LocalError with the recipe's field."""
    program = read_program(captured.document)
    changing = (held.name for held in program.document.tensors if held.kind != "fixed")
    state = state_of(program.document, {name: array_of(captured.tensors[name]) for name in changing})
    frozen = frozen_sources(program.document, captured.tensors, captured.parameters)
    data = training_blob(train, plan), blob(validation) if validation is not None else None
    parts = (captured.document, state, frozen.upload, *data)
    cids, blobs = named_blobs(parts)
    document, first, held, trained, tested = cids
    assert document is not None and first is not None and trained is not None
    rows = program.training.rows * _whole("accumulation", recipe.accumulation, 1, ACCUMULATION_MAX)
    per_epoch = train.rows // rows if plan is None else plan.batches_per_epoch // recipe.accumulation
    steps = _whole("epochs", recipe.epochs, 1, EPOCHS_MAX) * per_epoch
    if not 1 <= steps <= STEPS_MAX:
        message = f"{train.rows} examples make {steps} steps of {rows} in {recipe.epochs} epochs"
        raise LocalError(message, field="batch_size", fix=f"take from 1 to {STEPS_MAX} steps")
    first_beta = ("momentum", recipe.momentum) if recipe.optimizer == "sgd" else ("betas", recipe.betas[0])
    order = TrainOrder(
        program=document,
        fixed=held,
        hub=frozen.hub,
        train=trained,
        validation=tested,
        first_state=first,
        optimizer=_word("optimizer", recipe.optimizer, ("adamw", "adam", "sgd")),
        learning_rate_nano=_scaled("learning_rate", recipe.learning_rate, NANO, 1, LEARNING_RATE_NANO_MAX),
        schedule=_word("schedule", recipe.schedule, ("constant", "linear", "cosine")),
        warmup=_whole("warmup", recipe.warmup, 0, steps - 1),
        weight_decay_micro=_scaled("weight_decay", recipe.weight_decay, MICRO, 0, MICRO),
        beta1_micro=_scaled(*first_beta, MICRO, 0, 999_999),
        beta2_micro=_scaled("betas", recipe.betas[1], MICRO, 1, 999_999),
        clip_micro=0 if recipe.clip is None else _scaled("clip", recipe.clip, MICRO, 1, 10**12),
        accumulation=recipe.accumulation,
        epochs=recipe.epochs,
        steps=steps,
        seed=_whole("seed", recipe.seed, 0, 2**53),
        secret=os.urandom(32),
        mixed_precision=mixed_precision_of(captured.precision),
    )
    return order, blobs


def named_blobs(parts: Sequence[bytes | memoryview | None]) -> tuple[list[str | None], dict[str, bytes | memoryview]]:
    """The CID of each part that exists, and those parts by their CIDs. Each is hashed once."""
    cids = [None if part is None else cid_of(part) for part in parts]
    return cids, {cid: part for cid, part in zip(cids, parts, strict=True) if cid is not None and part is not None}


def announced_memory_mb(needed_bytes: int, requested_mb: int) -> int:
    """What nodes must have free. A user may ask for more than the order needs; nodes would refuse less."""
    return max(requested_mb or MEMORY_LEAST_MB, -(-needed_bytes // MICRO))


def state_of(document: Document, named: Mapping[str, Array]) -> memoryview:
    """What a training begins with, from its tensors by name: without moments, which are zero."""
    return joined([named[name] for name in (*document.names("trained"), *document.names("written"))])


def wish_of(
    order: TrainOrder,
    blobs: Mapping[str, bytes | memoryview],
    *,
    budget: MicroCyx = MicroCyx(0),  # noqa: B008
    worth_micro_per_s: int = 0,
    memory_mb: int = 0,
    region: str = "",
    device: Literal["", "cpu", "cuda"] = "",
    patience: int | None = None,
) -> Wish:
    """What a buyer asks the market for. Checks the order as nodes do. `memory_mb` is a lower bound."""
    if patience is not None and order.validation is None:
        raise LocalError("needs held-out examples", field="patience", fix="give validation = 0.2, or no patience")
    checked = check_order(order, blobs)
    program, state = checked.program, state_bytes(checked.program, order.optimizer)
    return Wish(
        order=order,
        blobs=blobs,
        work_mflop=work_mflop(checked),
        state_bytes=state,
        judged_bytes=judged_bytes(checked),
        budget=budget,
        memory_mb=announced_memory_mb(memory_bytes(checked), memory_mb),
        region=region,
        device=device,
        worth_micro_per_s=worth_micro_per_s,
        metrics=program.training.metrics,
        patience=None if patience is None else _whole("patience", patience, 1, EPOCHS_MAX),
    )


def _whole(field: str, value: Any, low: int, high: int) -> int:
    if type(value) is not int or not low <= value <= high:
        raise LocalError(f"{value!r} is not allowed", field=field, fix=f"a whole number from {low} to {high}")
    return int(value)


def _scaled(field: str, value: Any, scale: int, low: int, high: int) -> int:
    scaled = round(value * scale) if isinstance(value, (int, float)) and abs(value) <= high else -1
    if not low <= scaled <= high:
        raise LocalError(
            f"{value!r} is not allowed", field=field, fix=f"a number from {low / scale:g} to {high / scale:g}"
        )
    return scaled


def _word(field: str, value: Word, known: tuple[Word, ...]) -> Word:
    if value not in known:
        said = repr(value) if isinstance(value, str) else getattr(value, "__name__", type(value).__name__)
        raise LocalError(f"{said} is unknown", field=field, fix=f"one of {', '.join(map(repr, known))}")
    return value
