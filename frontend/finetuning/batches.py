"""Decides how a fine-tuning is batched, and whether its steps are large enough to need GPUs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.scratch import in_pieces
from ...executor.program.fused import QUERIES_MAX
from ...executor.steps.order import LARGE_QUICKER
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import LARGE_UNIT_MFLOP
from ..jobs.data import TrainingData, training_data
from ..jobs.definition import Job
from ..jobs.preview import preview_of
from ..jobs.recipe import warn
from .families import family_of
from .loss import ModelLoss, Packing
from .objectives import SFT, Objective
from .precision import GpuPrecision, with_precision
from .rows import (
    LONGEST_SHARE,
    NOT_PADDING,
    POSITIONS,
    SEQUENCE_IDS,
    Batching,
    arranged,
    example_lengths,
    lengths_of,
    sequences_in,
    sequences_of_a_batch,
    step_tokens,
)
from .settings import BATCH_SIZE, FinetuneSettings

_ATTENTION_WIDTHS = 3
"""In a row of so many times the hidden size, attention costs no more than the other layers. Most models have 5."""


def batched(
    job: Job,
    config: Any,
    device: str,
    objective: Objective = SFT,
    settings: FinetuneSettings | None = None,
    gpu_precision: GpuPrecision | None = None,
) -> Job:
    """`job`, whose data are examples for `objective`, with its batches, loss and precision. Raises LocalError.

    `config` is that of the model, which need not be loaded yet. `device` is the one that the user requires, if any.
    """
    gpus, size = job.recipe.gpus, job.batch_size if job.gives_batch_size else None
    loss: ModelLoss = objective.loss(settings or FinetuneSettings())
    if objective is SFT and (job.loss is not None or not _is_plain(job.data, job.validation)):
        if job.loss is None:
            warn("conversations are not packed, since the data has other columns than input_ids and labels")
        size = size or BATCH_SIZE
        tokens = size * (width := job.data["labels"].shape[-1])
        job = with_precision(job, _is_large(job, config, device, tokens, width), gpu_precision)
        return replace(job, batch_size=size, loss=loss if job.loss is None else job.loss)
    # only to split the data: batches of one conversation drop nothing
    split = training_data(
        replace(job, batch_size=1, trim_padding=False, recipe=replace(job.recipe, gpus=1, accumulation=1))
    )
    lengths = np.maximum(example_lengths(split.train), 1)
    tokens = (
        step_tokens(lengths, for_gpu=device == "cuda") if size is None else min(size, len(lengths)) * lengths.mean()
    )
    longest = _longest(split)
    tokens = tokens if size else max(tokens, gpus * LONGEST_SHARE * max(longest, lengths.max()))
    large = _is_large(job, config, device, tokens, min(tokens, longest + QUERIES_MAX))
    family = family_of(config, longest)
    if family.not_packed:
        warn(f"conversations are not packed, since {family.not_packed}: batches are grouped by length")
    batching = Batching(
        packed=not family.not_packed,
        size=size,
        tokens=step_tokens(lengths, for_gpu=large or device == "cuda"),
        attention_tokens=_ATTENTION_WIDTHS * _hidden_size(config),
        extra_columns=(POSITIONS,) * family.fused
        + (NOT_PADDING,) * family.balances_experts
        + (SEQUENCE_IDS,) * bool(objective.sequences),
        noun=objective.noun,
    )
    preview = preview_of(split.train, job.tokenizer, objective.title, objective.sequences)
    data = replace(arranged(split, job, batching), preview=preview)
    packing = Packing(sequences_in(data), longest) if family.fused else None
    loss = replace(loss, packing=packing, sequences=sequences_of_a_batch(data))
    return replace(with_precision(job, large, gpu_precision), data=data, validation=None, loss=loss)


def _is_plain(*parts: Any) -> bool:
    """Whether tokens and labels say all: a mask may only hide the padding behind the last label."""
    for columns in (part for part in parts if isinstance(part, Columns)):
        shapes = {column.shape for column in columns.values()}
        if columns.keys() - {"input_ids", "labels", "attention_mask"} or len(shapes) > 1 or len(shapes.pop()) != 2:
            return False
        if any(columns[name].dtype.kind not in "iu" for name in ("input_ids", "labels")):
            return False
        if (mask := columns.get("attention_mask")) is not None:
            lengths, places = lengths_of(columns), np.arange(mask.shape[1])
            if any(((mask[rows] == 0) & (places < lengths[rows, None])).any() for rows in in_pieces(mask)):
                return False
    return True


def _longest(data: TrainingData) -> int:
    return max(int(lengths_of(part).max()) for part in (data.train, data.held_out) if part is not None)


def _hidden_size(config: Any) -> int:
    return int(getattr(config.get_text_config(), "hidden_size", None) or 1_024)


def _is_large(job: Job, config: Any, device: str, tokens: float, keys: float) -> bool:
    """Whether steps of batches of so many tokens go to a large pool of GPUs.

    The model is not captured yet, so its work is estimated from its configuration, as `work_mflop` would weigh it.
    Attention is charged for so many `keys` a token.
    """
    if device == "cpu":
        return False
    text, hidden = config.get_text_config(), _hidden_size(config)
    inner = getattr(text, "intermediate_size", None)
    layer = hidden * (4 * hidden + 3 * inner if isinstance(inner, int) else 12 * hidden)
    layers = getattr(text, "num_hidden_layers", None) or 1
    forward = 2 * (layers * layer + getattr(text, "vocab_size", 0) * hidden) + 4 * layers * hidden * keys
    return bool(3 * forward * tokens * job.recipe.accumulation / LARGE_QUICKER / MICRO > LARGE_UNIT_MFLOP)
