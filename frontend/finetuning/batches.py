"""Decides how a fine-tuning is batched, and whether its steps are large enough to need GPUs."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from ...common.phases import begin_phase
from ...executor.data.columns import Columns
from ...executor.data.scratch import in_pieces
from ...executor.data.token_stream import NOT_PADDING, POSITIONS, SEQUENCE_IDS, TokenBatches
from ...executor.program.fused import QUERIES_MAX
from ...executor.steps.order import LARGE_QUICKER
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import LARGE_UNIT_MFLOP
from ..datasets.token_examples import TokenExamples, labelled_lengths, without_padding
from ..jobs.data import TokenData, share_of
from ..jobs.definition import Job
from ..jobs.preview import preview_of
from ..jobs.recipe import warn
from .families import family_of
from .loss import ModelLoss, Packing
from .objectives import SFT, Objective
from .outliers import usual_limit
from .precision import GpuPrecision, with_precision
from .rows import Batching, BatchPlanner
from .settings import BATCH_SIZE, FinetuneSettings
from .widths import Lengths, rounded

STEP_TOKENS = 2_048  # enough to keep a GPU busy
_STEPS_WANTED = 128  # of an epoch, before a GPU's steps grow beyond BATCH_SIZE conversations
_CONVERSATIONS_MAX = 32  # of mean length in a step: FlashAttention needs scratch memory for each
_ATTENTION_WIDTHS = 6  # In a row of about so many times the hidden size, attention costs as much as the other layers.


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
    gpus = job.recipe.gpus
    size = job.batch_size if job.gives_batch_size else None
    loss: ModelLoss = objective.loss(settings or FinetuneSettings())
    if objective is SFT and (job.loss is not None or not _is_plain(job.data, job.validation)):
        if job.loss is None:
            warn("conversations are not packed, since the data has other columns than input_ids and labels")
        job = replace(job, data=_padded(job.data), validation=_padded(job.validation))
        size = size or BATCH_SIZE
        tokens = size * (width := job.data["labels"].shape[-1])
        job = with_precision(job, _is_large(job, config, device, tokens, width), gpu_precision)
        return replace(job, batch_size=size, loss=loss if job.loss is None else job.loss)
    begin_phase("planning the batches")
    notes: list[str] = []
    train, validation = _split(job, notes)
    longest = max(int(part.lengths.max()) for part in (train, validation) if part is not None)
    lengths = train.lengths.sum(axis=1)
    lengths = lengths[lengths <= usual_limit(lengths)]
    tokens = (
        _step_tokens(lengths, for_gpu=device == "cuda") if size is None else min(size, len(lengths)) * lengths.mean()
    )
    tokens = max(tokens, gpus * lengths.mean())
    large = _is_large(job, config, device, tokens, min(tokens, lengths.max() + QUERIES_MAX))
    family = family_of(config, longest)
    if family.not_packed:
        warn(f"conversations are not packed, since {family.not_packed}: each has its own padded row")
    optional = {POSITIONS: family.fused, NOT_PADDING: family.balances_experts, SEQUENCE_IDS: objective.sequences}
    batching = Batching(
        packed=not family.not_packed,
        size=size,
        tokens=_step_tokens(lengths, for_gpu=large or device == "cuda"),
        divisible=not family.balances_experts,
        attention_tokens=_ATTENTION_WIDTHS * _hidden_size(config),
        names=("input_ids", "labels", *(name for name, is_needed in optional.items() if is_needed)),
        noun=objective.noun,
    )
    planner = BatchPlanner(train, job, batching)
    batches = planner.training_batches()
    held_out = None if validation is None else planner.validation_batches(validation, batches)
    first_example = train.padded(range(1), int(train.lengths[0].max()))
    preview = preview_of(first_example, job.tokenizer, objective.title, objective.sequences)
    data = TokenData(batches, held_out, (*notes, *planner.notes), preview)
    parts = [batches] if held_out is None else [batches, held_out]
    sequences = max(int(part.entries[..., 2].max()) for part in parts) if objective.sequences else 0
    loss = replace(loss, packing=_packing_of(parts) if family.fused else None, sequences=sequences)
    job = replace(job, recipe=replace(job.recipe, accumulation=planner.accumulation))
    return replace(with_precision(job, large, gpu_precision), data=data, validation=None, loss=loss)


def _step_tokens(lengths: Lengths, *, for_gpu: bool) -> int:
    """Return the tokens of a batch whose size is not given.

    They are those of BATCH_SIZE mean conversations, so that small data keeps its steps. On a GPU, larger data gets
    larger batches.
    """
    tokens = BATCH_SIZE * lengths.mean()
    if for_gpu:
        tokens = max(tokens, min(lengths.sum() / _STEPS_WANTED, _CONVERSATIONS_MAX * lengths.mean()))
    return rounded(min(tokens, STEP_TOKENS))


def _split(job: Job, notes: list[str]) -> tuple[TokenExamples, TokenExamples | None]:
    """Return the training and the validation set."""
    for name in ("size", "categorical"):
        if getattr(job, name):
            raise LocalError("does not apply to text", field=name, fix="leave it out")
    examples = _unpadded(job.data)
    share = share_of(job.validation)
    train, validation = examples.split(share or 0)
    if examples.held_out and not share:
        notes.append(f"the source's own validation set of {examples.held_out:,} examples is not used")
    if share is None:
        if not isinstance(job.validation, Columns | TokenExamples):
            fix = "give a fraction such as 0.1, or conversations"
            raise LocalError(f"is {type(job.validation).__name__}", field="validation", fix=fix)
        validation = _unpadded(job.validation)
    return _labelled(train, "training", notes), validation and _labelled(validation, "validation", notes)


def _unpadded(data: Columns | TokenExamples) -> TokenExamples:
    return without_padding(data) if isinstance(data, Columns) else data.up_to_last_labels()


def _padded(data: Any) -> Any:
    return data.padded(range(data.rows), int(data.lengths.max())) if isinstance(data, TokenExamples) else data


def _labelled(examples: TokenExamples, part: str, notes: list[str]) -> TokenExamples:
    """Data that came as tokens may have rows without labels, and a batch of those would have no gradient."""
    kept = np.flatnonzero(examples.lengths.all(axis=1))
    if not len(kept):
        fix = "set labels to the tokens to be learnt"
        raise LocalError(f"has no labelled token for {part}", field=examples.source, fix=fix)
    if len(kept) < examples.rows:
        notes.append(f"{examples.rows - len(kept):,} rows for {part} have no labels, and are left out")
    return examples.take(kept)


def _packing_of(parts: list[TokenBatches]) -> Packing:
    """Measure each width by itself, so that a long example does not raise the price of other rows' attention."""
    bounds: dict[int, tuple[int, int]] = {}
    for part in parts:
        shape_numbers, firsts, counts = part.entries.reshape(-1, 3).T
        longest_of_batch = np.maximum.reduceat(part.stream.lengths[part.members], firsts)
        for number, (rows, width) in enumerate(part.shapes):
            has_shape = shape_numbers == number
            sequences, longest = bounds.get(width, (0, 0))
            with_padding = 1 + (int(counts[has_shape].max()) if rows == 1 else 1)
            bounds[width] = max(sequences, with_padding), max(longest, int(longest_of_batch[has_shape].max()))
    return Packing(bounds)


def _is_plain(*parts: Any) -> bool:
    """Whether tokens and labels say all: a mask may only hide the padding behind the last label."""
    for columns in (part for part in parts if isinstance(part, Columns)):
        shapes = {column.shape for column in columns.values()}
        if columns.keys() - {"input_ids", "labels", "attention_mask"} or len(shapes) > 1 or len(shapes.pop()) != 2:
            return False
        if any(columns[name].dtype.kind not in "iu" for name in ("input_ids", "labels")):
            return False
        if (mask := columns.get("attention_mask")) is not None:
            lengths = labelled_lengths(columns["labels"])
            places = np.arange(mask.shape[1])
            if any(((mask[rows] == 0) & (places < lengths[rows, None])).any() for rows in in_pieces(mask)):
                return False
    return True


def _hidden_size(config: Any) -> int:
    return int(getattr(config.get_text_config(), "hidden_size", None) or 1_024)


def _is_large(job: Job, config: Any, device: str, tokens: float, keys: float) -> bool:
    """Whether steps of batches of so many tokens go to a large pool of GPUs.

    The model is not captured yet, so its work is estimated from its configuration, as `work_mflop` would weigh it.
    Attention is charged for so many `keys` a token.
    """
    if device == "cpu":
        return False
    text = config.get_text_config()
    hidden = _hidden_size(config)
    inner = getattr(text, "intermediate_size", None)
    layer = hidden * (4 * hidden + 3 * inner if isinstance(inner, int) else 12 * hidden)
    layers = getattr(text, "num_hidden_layers", None) or 1
    forward = 2 * (layers * layer + getattr(text, "vocab_size", 0) * hidden) + 4 * layers * hidden * keys
    return bool(3 * forward * tokens * job.recipe.accumulation / LARGE_QUICKER / MICRO > LARGE_UNIT_MFLOP)
