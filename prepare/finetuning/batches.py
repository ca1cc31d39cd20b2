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
from ...executor.program.work import LARGE_SPEEDUP
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import LARGE_UNIT_MFLOP
from ..datasets.token_examples import TokenExamples, labelled_lengths, without_padding
from ..jobs.data import TokenData, validation_fraction
from ..jobs.definition import Job
from ..jobs.preview import preview_of
from ..jobs.recipe import warn
from ..spec import FinetuneSpec
from ..spec.finetune import BATCH_SIZE
from .batch_support import batch_support
from .holding_out import overlap_note, split_fraction
from .loss import ModelLoss, Packing
from .objectives import SFT, Objective
from .outliers import outlier_threshold
from .precision import BF16_NOTE, GpuPrecision, with_precision
from .rows import Batching, BatchPlanner
from .widths import Lengths, round_up_width

STEP_TOKENS = 2_048  # enough to keep a GPU busy
_STEPS_WANTED = 128  # On a GPU, batches grow beyond BATCH_SIZE only while an epoch keeps this many steps.
# The limit on average-length conversations per step. FlashAttention needs scratch memory for each.
_CONVERSATIONS_MAX = 32
_ATTENTION_WIDTHS = 6  # At a row width of about this many hidden sizes, attention costs as much as all other layers.


def plan_batches(
    job: Job,
    config: Any,
    device: str,
    objective: Objective = SFT,
    settings: FinetuneSpec | None = None,
    gpu_precision: GpuPrecision | None = None,
) -> Job:
    """Return `job` with planned batches, the objective's loss and a precision.

    Raises LocalError. `config` is the model's configuration; the model need not be loaded yet. `device` is the device
    that the user requires, if any.
    """
    gpus = job.recipe.gpus
    size = job.batch_size if job.gives_batch_size else None
    loss: ModelLoss = objective.loss(settings or FinetuneSpec())
    if objective is SFT and (job.loss is not None or not _has_only_tokens_and_labels(job.data, job.validation)):
        if job.loss is None:
            warn("conversations are not packed, since the data has other columns than input_ids and labels")
        job = replace(job, data=_padded(job.data), validation=_padded(job.validation))
        size = size or BATCH_SIZE
        width = job.data["labels"].shape[-1]
        tokens = size * width
        job = with_precision(job, _is_large(job, config, device, tokens, width), gpu_precision)
        return replace(job, batch_size=size, loss=loss if job.loss is None else job.loss)
    begin_phase("planning the batches")
    notes: list[str] = []
    train, validation = _split(job, notes)
    longest = max(int(part.lengths.max()) for part in (train, validation) if part is not None)
    lengths = train.lengths.sum(axis=1)
    lengths = lengths[lengths <= outlier_threshold(lengths)]
    tokens = (
        _step_tokens(lengths, for_gpu=device == "cuda") if size is None else min(size, len(lengths)) * lengths.mean()
    )
    tokens = max(tokens, gpus * lengths.mean())
    is_large = _is_large(job, config, device, tokens, min(tokens, lengths.max() + QUERIES_MAX))
    support = batch_support(config, longest)
    if support.not_packed:
        warn(f"conversations are not packed, since {support.not_packed}: each has its own padded row")
    optional = {POSITIONS: support.fused, NOT_PADDING: support.balances_experts, SEQUENCE_IDS: objective.sequences}
    batching = Batching(
        packed=not support.not_packed,
        size=size,
        tokens=_step_tokens(lengths, for_gpu=is_large or device == "cuda"),
        divisible=not support.balances_experts,
        attention_tokens=_ATTENTION_WIDTHS * _hidden_size(config),
        names=("input_ids", "labels", *(name for name, is_needed in optional.items() if is_needed)),
        noun=objective.noun,
    )
    planner = BatchPlanner(train, job, batching)
    batches = planner.training_batches()
    validation_batches = None if validation is None else planner.validation_batches(validation, batches)
    first_example = train.padded(range(1), int(train.lengths[0].max()))
    preview = preview_of(first_example, job.tokenizer, objective.title, objective.sequences)
    trained_keys = None if train.keys is None else train.keys.packed()
    data = TokenData(batches, validation_batches, (*notes, *planner.notes), preview, trained_keys=trained_keys)
    parts = [batches] if validation_batches is None else [batches, validation_batches]
    sequences = max(int(part.entries[..., 2].max()) for part in parts) if objective.sequences else 0
    loss = replace(loss, packing=_packing_of(parts) if support.fused else None, sequences=sequences)
    job = replace(job, recipe=replace(job.recipe, accumulation=planner.accumulation))
    precise_job = with_precision(job, is_large, gpu_precision)
    if precise_job.recipe.precision != job.recipe.precision:
        data = replace(data, notes=(*data.notes, BF16_NOTE))
    return replace(precise_job, data=data, validation=None, loss=loss)


def _step_tokens(lengths: Lengths, *, for_gpu: bool) -> int:
    """Return the number of tokens per batch when the user gives no batch size.

    The default is BATCH_SIZE conversations of average length, so that a small dataset still yields enough steps. On a
    GPU, larger datasets get larger batches.
    """
    tokens = BATCH_SIZE * lengths.mean()
    if for_gpu:
        tokens = max(tokens, min(lengths.sum() / _STEPS_WANTED, _CONVERSATIONS_MAX * lengths.mean()))
    return round_up_width(min(tokens, STEP_TOKENS))


def _split(job: Job, notes: list[str]) -> tuple[TokenExamples, TokenExamples | None]:
    """Return the training and the validation set."""
    for name in ("size", "categorical"):
        if getattr(job, name):
            raise LocalError("does not apply to text", field=name, fix="leave it out")
    examples = _unpadded(job.data)
    share = validation_fraction(job.validation)
    split = split_fraction(examples, share or 0)
    train = split.train
    validation = split.validation
    if examples.held_out and not share:
        notes.append(f"the source's own validation set of {examples.held_out:,} examples is not used")
    if share is None:
        if not isinstance(job.validation, Columns | TokenExamples):
            fix = "give a fraction such as 0.1, or conversations"
            raise LocalError(f"is {type(job.validation).__name__}", field="validation", fix=fix)
        validation = _unpadded(job.validation)
    notes += filter(None, [split.note, overlap_note(train, validation)])
    return _drop_unlabelled(train, "training", notes), validation and _drop_unlabelled(validation, "validation", notes)


def _unpadded(data: Columns | TokenExamples) -> TokenExamples:
    return without_padding(data) if isinstance(data, Columns) else data.up_to_last_labels()


def _padded(data: Any) -> Any:
    return data.padded(range(data.rows), int(data.lengths.max())) if isinstance(data, TokenExamples) else data


def _drop_unlabelled(examples: TokenExamples, part: str, notes: list[str]) -> TokenExamples:
    """Drop rows without labels, which pre-tokenized data may contain. A batch of them would have no gradient."""
    labelled_rows = np.flatnonzero(examples.lengths.all(axis=1))
    if not len(labelled_rows):
        fix = "set labels to the tokens to be learnt"
        raise LocalError(f"has no labelled token for {part}", field=examples.source, fix=fix)
    if len(labelled_rows) < examples.rows:
        notes.append(f"{examples.rows - len(labelled_rows):,} rows for {part} have no labels, and are left out")
    return examples.take(labelled_rows)


def _packing_of(parts: list[TokenBatches]) -> Packing:
    """Compute attention bounds per row width, so that one long example does not raise the price of other rows."""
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


def _has_only_tokens_and_labels(*parts: Any) -> bool:
    """Return whether the data is just tokens and labels. A mask may only hide padding after the last label."""
    for columns in (part for part in parts if isinstance(part, Columns)):
        shapes = {column.shape for column in columns.values()}
        if columns.keys() - {"input_ids", "labels", "attention_mask"} or len(shapes) > 1 or len(shapes.pop()) != 2:
            return False
        if any(columns[name].dtype.kind not in "iu" for name in ("input_ids", "labels")):
            return False
        if (mask := columns.get("attention_mask")) is not None:
            lengths = labelled_lengths(columns["labels"])
            positions = np.arange(mask.shape[1])
            if any(((mask[rows] == 0) & (positions < lengths[rows, None])).any() for rows in in_pieces(mask)):
                return False
    return True


def _hidden_size(config: Any) -> int:
    return int(getattr(config.get_text_config(), "hidden_size", None) or 1_024)


def _is_large(job: Job, config: Any, device: str, tokens: float, keys: float) -> bool:
    """Return whether steps with batches of `tokens` tokens belong in a large GPU pool.

    The model is not captured yet, so its work is estimated from its configuration, with the weighting of `work_mflop`.
    Each token is assumed to attend to `keys` keys.
    """
    if device == "cpu":
        return False
    text_config = config.get_text_config()
    hidden = _hidden_size(config)
    intermediate_size = getattr(text_config, "intermediate_size", None)
    layer_weights = hidden * (4 * hidden + 3 * intermediate_size if isinstance(intermediate_size, int) else 12 * hidden)
    layers = getattr(text_config, "num_hidden_layers", None) or 1
    forward_flop = (
        2 * (layers * layer_weights + getattr(text_config, "vocab_size", 0) * hidden) + 4 * layers * hidden * keys
    )
    return bool(3 * forward_flop * tokens * job.recipe.accumulation / LARGE_SPEEDUP / MICRO > LARGE_UNIT_MFLOP)
