"""From tokenized conversations to the rows and the batch plan that nodes train on.

A packed row has `input_ids`, `labels`, and `position_ids` that begin at 0 with each conversation. Its padding comes
first: a juror compares each step with the first half of its batch, and could not tell them apart if the second half
were only padding.

An example is one conversation, or several that the loss needs together: columns of (examples, sequences, tokens). Those
stay in one batch, and `sequence_ids` numbers the sequences of a batch from 1, with 0 for padding.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from ...executor.data.columns import IGNORED, Columns
from ...executor.data.plan import plan_of
from ...executor.data.scratch import allocated, computed, in_pieces
from ...executor.data.shuffle import permutation
from ...executor.data.tensors import Array
from ...protocol.errors import LocalError
from ..jobs.data import TrainingData, training_length
from ..jobs.definition import Job
from .packing import (
    Lengths,
    PackedBatch,
    Row,
    balanced_rows,
    grouped_by_count,
    grouped_by_tokens,
    one_row_each,
    packed_rows,
    rounded,
)
from .settings import BATCH_SIZE

POSITIONS, NOT_PADDING, SEQUENCE_IDS = "position_ids", "not_padding", "sequence_ids"
STEP_TOKENS = 2_048  # enough to keep a GPU busy
_STEPS_WANTED = 128  # of an epoch, before a GPU's steps grow beyond BATCH_SIZE conversations
_CONVERSATIONS_MAX = 32  # of mean length in a step: FlashAttention needs scratch memory for each
LONGEST_SHARE = 1 / 4  # of the longest conversation that every step has, so that none costs many times the mean
_DRAWS_MAX = 4  # epochs that drop different conversations, each of which is stored
_PLANNED_MAX = 1 << 20  # batches; later epochs repeat the plan


@dataclass(frozen=True, slots=True, kw_only=True)
class Batching:
    """How conversations become batches."""

    packed: bool  # whether a row has several
    size: int | None  # conversations in a batch of all GPUs together; None for about `tokens`
    tokens: int
    attention_tokens: float  # see `one_row_each`
    extra_columns: tuple[str, ...]  # of POSITIONS, NOT_PADDING and SEQUENCE_IDS
    noun: str = "conversations"  # what notes call the examples


def lengths_of(conversations: Columns) -> Lengths:
    """Up to the last label of each: no earlier token depends on what follows. 0 for one without any."""
    labels = _sequences(conversations, "labels")
    places = np.arange(2, labels.shape[1] + 1)
    return computed(len(labels), lambda rows: ((labels[rows, 1:] != IGNORED) * places).max(1, initial=0))


def example_lengths(examples: Columns, *, packed: bool = True) -> Lengths:
    """The width that each needs: for its sequences one after another if `packed`, else for the longest."""
    lengths = lengths_of(examples).reshape(examples.rows, -1)
    widths: Lengths = lengths.sum(1) if packed else lengths.max(1)
    return widths


def _sequences(examples: Columns, name: str) -> Array:
    column = examples[name]
    return column if column.ndim == 2 else column.reshape(-1, column.shape[-1])


def _sequences_per_example(examples: Columns) -> int:
    return math.prod(examples["labels"].shape[1:-1])


def step_tokens(lengths: Lengths, *, for_gpu: bool) -> int:
    """The tokens of a batch whose size is not given: those of BATCH_SIZE mean conversations, so that small data keeps
    its steps. On a GPU, larger data gets larger batches."""
    tokens = BATCH_SIZE * lengths.mean()
    if for_gpu:
        tokens = max(tokens, min(lengths.sum() / _STEPS_WANTED, _CONVERSATIONS_MAX * lengths.mean()))
    return rounded(min(tokens, STEP_TOKENS))


def arranged(data: TrainingData, job: Job, batching: Batching) -> TrainingData:
    """`data`, which has one example a row, in batches. Raises LocalError."""
    recipe, notes = job.recipe, list[str]()
    train = _labelled(data.train, "training", notes)
    lengths, per_step = example_lengths(train, packed=batching.packed), recipe.accumulation * recipe.gpus
    rows = 1 if batching.packed else _sequences_per_example(train)  # of an example
    draws = _by_count(lengths, batching, job, notes) if batching.size else [_by_tokens(lengths, rows, batching, job)]
    count = len(draws[0])
    if count < per_step:
        message = f"{train.rows} {batching.noun} make {count} batches, and a step needs {per_step}"
        raise LocalError(message, field="batch_size", fix="use a smaller batch_size, accumulation or gpus")
    if rest := count % per_step:
        notes.append(f"each epoch drops {rest} random batches of {count:,}, which do not fill the last step")
    batches = _of_sequences([batch for draw in draws for batch in draw], train, batching)
    columns = _columns(train, batches, batching)
    firsts = np.cumsum([0, *(len(batch.rows) for batch in batches)])
    epochs = min(training_length(job).epochs_for(count // recipe.gpus), max(1, _PLANNED_MAX // count))
    order = [
        epoch % len(draws) * count + number
        for epoch in range(epochs)
        for number in permutation(recipe.seed, epoch, count)[: count - rest].tolist()
    ]
    shapes = [((len(batches[number].rows), batches[number].width),) * len(columns) for number in order]
    plan = plan_of(shapes, np.concatenate([np.arange(*firsts[number : number + 2]) for number in order]), epochs, 1)
    held_out = None
    if data.held_out is not None:
        held_out = _validation(_labelled(data.held_out, "validation", notes), batching, plan.shapes[-1][0][1])
    sizes = [len(batch.rows) * batch.width for batch in batches]
    lengths = lengths_of(train)
    padding = 1 - sum(lengths[row].sum() for batch in batches for row in batch.rows) / sum(sizes)
    how = "packed into" if batching.packed else "grouped by length into"
    examples = f"1 {batching.noun.removesuffix('s')} is" if train.rows == 1 else f"{train.rows:,} {batching.noun} are"
    notes.append(
        f"{examples} {how} {count:,} batch{'es' * (count > 1)} of up to "
        f"{max(sizes):,} tokens, with {padding:.1%} padding"
    )
    return TrainingData(columns, held_out, plan, 1, (*data.notes, *notes), evaluation_rows=rows)


def sequences_in(data: TrainingData) -> int:
    """The most that any row has, its padding included."""
    columns = [part[POSITIONS] for part in (data.train, data.held_out) if part is not None]
    return max(int((one[piece] == 0).sum(1).max()) for one in columns for piece in in_pieces(one))


def sequences_of_a_batch(data: TrainingData) -> int:
    """The most that any batch has; 0 if they are not numbered."""
    columns = [part[SEQUENCE_IDS] for part in (data.train, data.held_out) if part is not None and SEQUENCE_IDS in part]
    return max((int(one[piece].max()) for one in columns for piece in in_pieces(one)), default=0)


def _of_sequences(batches: list[PackedBatch], examples: Columns, batching: Batching) -> list[PackedBatch]:
    """The same batches with the numbers of sequences in place of those of examples."""
    count = _sequences_per_example(examples)

    def rows_of(row: Row) -> list[Row]:
        if batching.packed:
            return [[count * example + number for example in row for number in range(count)]]
        return [[count * example + number for example in row] for number in range(count)]

    return [PackedBatch([one for row in batch.rows for one in rows_of(row)], batch.width) for batch in batches]


def _labelled(conversations: Columns, part: str, notes: list[str]) -> Columns:
    """Data that came as tokens may have rows without labels, and a batch of those would have no gradient."""
    kept = np.flatnonzero(example_lengths(conversations))
    if not len(kept):
        raise conversations.refusal(f"has no labelled token for {part}", "set labels to the tokens to be learnt")
    if len(kept) == conversations.rows:
        return conversations
    notes.append(f"{conversations.rows - len(kept):,} rows for {part} have no labels, and are left out")
    return conversations.take(kept)


def _by_tokens(lengths: Lengths, rows: int, batching: Batching, job: Job) -> list[PackedBatch]:
    gpus = job.recipe.gpus
    tokens = min(batching.tokens / rows, lengths.sum() / job.recipe.accumulation) / gpus
    tokens = rounded(max(tokens, LONGEST_SHARE * lengths.max()))
    if not batching.packed:
        return grouped_by_tokens(lengths, tokens)
    return one_row_each(packed_rows(lengths, tokens), lengths, batching.attention_tokens)


def _by_count(lengths: Lengths, batching: Batching, job: Job, notes: list[str]) -> list[list[PackedBatch]]:
    """The batches of each different epoch."""
    assert batching.size is not None
    gpus, size = job.recipe.gpus, min(batching.size, len(lengths) - len(lengths) % job.recipe.gpus)
    if not size:
        return [[]]
    count, rest = divmod(len(lengths), size)
    if rest:
        notes.append(f"each epoch drops {rest} random {batching.noun} of {len(lengths):,}, which do not fill a batch")
    draws = min(_DRAWS_MAX, training_length(job).epochs_for(count)) if rest else 1
    kept = [permutation(job.recipe.seed, draw, len(lengths))[rest:] for draw in range(draws)]
    if batching.packed:
        rows = [numbers[row].tolist() for numbers in kept for row in balanced_rows(lengths[numbers], size // gpus)]
        batches = one_row_each(rows, lengths, batching.attention_tokens)
    else:
        groups = [numbers[np.argsort(lengths[numbers], kind="stable")].reshape(-1, size // gpus) for numbers in kept]
        batches = grouped_by_count(np.concatenate(groups), lengths, batching.attention_tokens)
    return [batches[first : first + count * gpus] for first in range(0, len(batches), count * gpus)]


def _validation(conversations: Columns, batching: Batching, training_width: int) -> Columns:
    """Rows of one width, since there is one graph for evaluation. Each packed row, or else each example, is a
    batch, so none is left over."""
    lengths = example_lengths(conversations, packed=batching.packed)
    rows = [[number] for number in range(len(lengths))]
    if batching.packed:
        rows = packed_rows(lengths, max(training_width, rounded(lengths.max())))
    width = rounded(max(lengths[row].sum() for row in rows))
    return _columns(
        conversations, _of_sequences([PackedBatch([row], width) for row in rows], conversations, batching), batching
    )


def _columns(conversations: Columns, batches: Sequence[PackedBatch], batching: Batching) -> Columns:
    """The rows of all batches, one after another. A batch takes the start of its rows."""
    lengths, names = lengths_of(conversations), ("input_ids", "labels", *batching.extra_columns)
    all_ids, all_labels = _sequences(conversations, "input_ids"), _sequences(conversations, "labels")
    rows = [(row, batch.width, at == 0) for batch in batches for at, row in enumerate(batch.rows)]
    widest, count = max(batch.width for batch in batches), 0
    arrays = dict(zip(names, allocated(len(rows), [(np.dtype(np.int64), (widest,))] * len(names)), strict=True))
    for number, (row, width, begins_batch) in enumerate(rows):
        ids, labels = arrays["input_ids"][number], arrays["labels"][number]
        positions, sequence_ids = np.ones(widest, np.int64), np.zeros(widest, np.int64)
        labels[:], positions[0] = IGNORED, 0  # padding is one more sequence, at positions that every model has
        first, count = width - lengths[row].sum() if batching.packed else 0, 0 if begins_batch else count
        for conversation in row:
            length, count = lengths[conversation], count + 1
            ids[first : first + length] = all_ids[conversation, :length]
            # nothing predicts a conversation's first token
            labels[first + 1 : first + length] = all_labels[conversation, 1:length]
            positions[first : first + length], sequence_ids[first : first + length] = np.arange(length), count
            first += length
        extra = {POSITIONS: positions, NOT_PADDING: sequence_ids > 0, SEQUENCE_IDS: sequence_ids}
        for name in batching.extra_columns:
            arrays[name][number] = extra[name]
    return Columns(arrays, conversations.source)
