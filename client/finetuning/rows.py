"""From tokenized conversations to the rows and the batch plan that nodes train on.

A packed row has `input_ids`, `labels`, and `position_ids` that begin at 0 with each conversation. Its padding comes
first: a juror compares each step with the first half of its batch, and could not tell them apart if the second half
were only padding.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from ...executor.data.columns import Columns
from ...executor.data.plan import plan_of
from ...executor.data.scratch import allocated, computed, in_pieces
from ...executor.data.shuffle import permutation
from ...executor.data.targets import IGNORED
from ...protocol.errors import LocalError
from ..jobs.data import TrainingData, training_length
from ..jobs.definition import Job
from .packing import (
    Batch,
    Lengths,
    balanced_rows,
    grouped_by_count,
    grouped_by_tokens,
    one_row_each,
    packed_rows,
    rounded,
)
from .settings import BATCH_SIZE

POSITIONS, NOT_PADDING = "position_ids", "not_padding"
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
    extra_columns: tuple[str, ...]  # of POSITIONS and NOT_PADDING


def lengths_of(conversations: Columns) -> Lengths:
    """Up to the last label of each: no earlier token depends on what follows. 0 for one without any."""
    labels = conversations["labels"]
    places = np.arange(2, labels.shape[1] + 1)
    return computed(len(labels), lambda rows: ((labels[rows, 1:] != IGNORED) * places).max(1, initial=0))


def step_tokens(lengths: Lengths, *, for_gpu: bool) -> int:
    """The tokens of a batch whose size is not given: those of BATCH_SIZE mean conversations, so that small data keeps
    its steps. On a GPU, larger data gets larger batches."""
    tokens = BATCH_SIZE * lengths.mean()
    if for_gpu:
        tokens = max(tokens, min(lengths.sum() / _STEPS_WANTED, _CONVERSATIONS_MAX * lengths.mean()))
    return rounded(min(tokens, STEP_TOKENS))


def arranged(data: TrainingData, job: Job, batching: Batching) -> TrainingData:
    """`data`, which has one conversation a row, in batches. Raises LocalError."""
    recipe, notes = job.recipe, list[str]()
    train = _labelled(data.train, "training", notes)
    lengths, per_step = lengths_of(train), recipe.accumulation * recipe.gpus
    draws = _by_count(lengths, batching, job, notes) if batching.size else [_by_tokens(lengths, batching, job)]
    count = len(draws[0])
    if count < per_step:
        message = f"{train.rows} conversations make {count} batches, and a step needs {per_step}"
        raise LocalError(message, field="batch_size", fix="use a smaller batch_size, accumulation or gpus")
    if rest := count % per_step:
        notes.append(f"each epoch drops {rest} random batches of {count:,}, which do not fill the last step")
    batches = [batch for draw in draws for batch in draw]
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
    padding = 1 - sum(lengths[row].sum() for batch in batches for row in batch.rows) / sum(sizes)
    how = "packed into" if batching.packed else "grouped by length into"
    notes.append(
        f"{train.rows:,} conversations are {how} {count:,} batch{'es' * (count > 1)} of up to "
        f"{max(sizes):,} tokens, with {padding:.1%} padding"
    )
    return TrainingData(columns, held_out, plan, 1, (*data.notes, *notes), evaluation_rows=1)


def sequences_in(data: TrainingData) -> int:
    """The most that any row has, its padding included."""
    columns = [part[POSITIONS] for part in (data.train, data.held_out) if part is not None]
    return max(int((one[piece] == 0).sum(1).max()) for one in columns for piece in in_pieces(one))


def _labelled(conversations: Columns, part: str, notes: list[str]) -> Columns:
    """Data that came as tokens may have rows without labels, and a batch of those would have no gradient."""
    kept = np.flatnonzero(lengths_of(conversations))
    if not len(kept):
        raise conversations.refusal(f"has no labelled token for {part}", "set labels to the tokens to be learnt")
    if len(kept) == conversations.rows:
        return conversations
    notes.append(f"{conversations.rows - len(kept):,} rows for {part} have no labels, and are left out")
    return conversations.take(kept)


def _by_tokens(lengths: Lengths, batching: Batching, job: Job) -> list[Batch]:
    gpus = job.recipe.gpus
    tokens = min(batching.tokens, lengths.sum() / job.recipe.accumulation) / gpus
    tokens = rounded(max(tokens, LONGEST_SHARE * lengths.max()))
    if not batching.packed:
        return grouped_by_tokens(lengths, tokens)
    return one_row_each(packed_rows(lengths, tokens), lengths, batching.attention_tokens)


def _by_count(lengths: Lengths, batching: Batching, job: Job, notes: list[str]) -> list[list[Batch]]:
    """The batches of each different epoch."""
    assert batching.size is not None
    gpus, size = job.recipe.gpus, min(batching.size, len(lengths) - len(lengths) % job.recipe.gpus)
    if not size:
        return [[]]
    count, rest = divmod(len(lengths), size)
    if rest:
        notes.append(f"each epoch drops {rest} random conversations of {len(lengths):,}, which do not fill a batch")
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
    """Rows of one width, since there is one graph for evaluation. Each row is a batch, so none is left over."""
    lengths = lengths_of(conversations)
    rows = [[number] for number in range(len(lengths))]
    if batching.packed:
        rows = packed_rows(lengths, max(training_width, rounded(lengths.max())))
    width = rounded(max(lengths[row].sum() for row in rows))
    return _columns(conversations, [Batch([row], width) for row in rows], batching)


def _columns(conversations: Columns, batches: Sequence[Batch], batching: Batching) -> Columns:
    """The rows of all batches, one after another. A batch takes the start of its rows."""
    lengths, names = lengths_of(conversations), ("input_ids", "labels", *batching.extra_columns)
    rows = [(row, batch.width) for batch in batches for row in batch.rows]
    widest = max(batch.width for batch in batches)
    arrays = dict(zip(names, allocated(len(rows), [(np.dtype(np.int64), (widest,))] * len(names)), strict=True))
    for number, (row, width) in enumerate(rows):
        ids, labels = arrays["input_ids"][number], arrays["labels"][number]
        positions, not_padding = np.ones(widest, np.int64), np.zeros(widest, np.int64)
        labels[:], positions[0] = IGNORED, 0  # padding is one more sequence, at positions that every model has
        first = width - lengths[row].sum() if batching.packed else 0
        for conversation in row:
            length = lengths[conversation]
            ids[first : first + length] = conversations["input_ids"][conversation, :length]
            # nothing predicts a conversation's first token
            labels[first + 1 : first + length] = conversations["labels"][conversation, 1:length]
            positions[first : first + length], not_padding[first : first + length] = np.arange(length), 1
            first += length
        for name in batching.extra_columns:
            arrays[name][number] = positions if name == POSITIONS else not_padding
    return Columns(arrays, conversations.source)
