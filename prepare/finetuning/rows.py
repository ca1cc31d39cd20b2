"""Plans the batches of all epochs of a fine-tuning, and those of its validation set.

The plan is first made without the outliers. Each of those is then inserted as a batch of its own, so that it changes
no other batch.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import chain

import numpy as np

from ...executor.data.shuffle import permutation
from ...executor.data.token_stream import TokenBatches, TokenShape, batch_entries
from ...executor.limits import BATCH_SEQUENCES_MAX
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX
from ..datasets.notes import warn
from ..datasets.token_examples import TokenExamples
from ..jobs.data import training_length
from ..jobs.definition import Job
from .outliers import outlier_threshold, outlier_warning
from .packing import Group, Order, group_within_steps, pack_by_count, pack_by_tokens, pack_epochs
from .widths import TRACE_TOKENS, Lengths, choose_widths, round_up_width

_PLANNED_EXAMPLES_MAX = 1 << 21  # The limit over all planned epochs. Later epochs repeat the plan.
_PLANNED_EPOCHS_MIN = 4
_PLANNED_EPOCHS_MAX = 256
_MICRO_BATCHES_MAX = 4
_MICRO_BATCH_STEPS_MIN = 16  # With at least this many steps per epoch, an incomplete last step loses little.
# Smaller batches use a GPU less efficiently, so they must save this fraction of the tokens.
_MICRO_BATCH_SAVING_MIN = 0.15
_GOLDEN_RATIO = 0.6180339887  # Its multiples spread evenly from 0 to 1, however many are taken.


@dataclass(frozen=True, slots=True, kw_only=True)
class Batching:
    """The settings that determine how examples are grouped into batches."""

    packed: bool  # whether a row has several examples
    size: int | None  # Examples per batch across all GPUs. With None, a batch has about `tokens` tokens.
    tokens: int
    divisible: bool  # whether the loss stays the same if a batch is computed in parts
    attention_tokens: float  # the width at which attention costs as much as all other layers
    names: tuple[str, ...]  # the model's inputs
    noun: str  # The plural noun for the examples in messages.

    def widths_of(self, examples: TokenExamples) -> Lengths:
        """Return the width that each example needs."""
        widths: Lengths = examples.lengths.sum(axis=1) if self.packed else examples.lengths.max(axis=1)
        return widths

    def rows_for(self, sequences: int) -> int:
        """Return the number of rows in a batch with this number of sequences."""
        return 1 if self.packed else sequences


@dataclass(frozen=True, slots=True)
class _Batch:
    examples: Group
    shape: TokenShape


class BatchPlanner:
    """Plans the batches of one job.

    After `training_batches`, the caller must apply `accumulation` to the job and show `notes` to the user.
    """

    def __init__(self, examples: TokenExamples, job: Job, batching: Batching) -> None:
        self._examples = examples
        self._batching = batching
        self._seed = job.recipe.seed
        self._gpus = job.recipe.gpus
        self._length = training_length(job)
        self._widths = batching.widths_of(examples)
        self._limit = self._outlier_limit(self._widths)
        self._regular_rows = np.flatnonzero(self._widths <= self._limit)
        self._outliers = np.flatnonzero(self._widths > self._limit)
        self._usual_length = int(examples.lengths[self._regular_rows].max())
        self.notes: list[str] = []

    @property
    def accumulation(self) -> int:
        """The number of batches that each GPU computes per step."""
        return self._length.accumulation

    @property
    def _batches_per_step(self) -> int:
        return self.accumulation * self._gpus

    def training_batches(self) -> TokenBatches:
        """Plan all epochs, and warn of outliers. Raises LocalError."""
        if not self._batching.packed:
            groups = self._unpacked_groups()
        elif self._batching.size is None:
            groups = self._packed_by_tokens()
        else:
            groups = self._packed_by_count(self._batching.size)
        epochs = self._with_shapes(groups)
        count = len(epochs[0]) + len(self._outliers)
        if count < self._batches_per_step:
            message = f"{self._examples.rows} {self._batching.noun} make {count} batches"
            fix = "use a smaller batch_size, accumulation or gpus"
            raise LocalError(f"{message}, and a step needs {self._batches_per_step}", field="batch_size", fix=fix)
        if remainder := count % self._batches_per_step:
            self.notes.append(
                f"each epoch skips {remainder} of {count:,} batches at random, so that every step is full"
            )
        if len(self._outliers):
            self._insert_outliers(epochs, remainder)
        batches = _to_token_batches(self._examples, [epoch[: count - remainder] for epoch in epochs], self._batching)
        self.notes.append(self._summary(batches))
        return batches

    def validation_batches(self, examples: TokenExamples, training: TokenBatches) -> TokenBatches:
        """Put every example into batches of one shape, since there is one graph for evaluation."""
        widths = self._batching.widths_of(examples)
        groups = [[number] for number in range(examples.rows)]
        if self._batching.packed:
            commonest_shape = training.shapes[np.bincount(training.entries[0, :, 0]).argmax()]
            tokens = max(commonest_shape[1], round_up_width(widths.max()))
            (groups,) = pack_epochs([permutation(0, 0, examples.rows)], widths, tokens)
        width = round_up_width(max(widths[group].sum() for group in groups))
        is_outlier = widths > max(self._limit, outlier_threshold(widths))
        if is_outlier.any():
            usual = int(examples.lengths[~is_outlier].max(initial=self._usual_length))
            cost = f"every validation batch is {width:,} tokens wide"
            noun = f"validation {self._batching.noun}"
            warn(examples.source, [outlier_warning(examples, np.flatnonzero(is_outlier), noun, cost, usual)])
        shape = self._batching.rows_for(examples.sequences), width
        return _to_token_batches(examples, [[_Batch(group, shape) for group in groups]], self._batching)

    def _outlier_limit(self, widths: Lengths) -> int:
        """Return the width above which an example is an outlier. Examples that fit an ordinary packed row never are."""
        limit = outlier_threshold(widths)
        size = self._batching.size
        tokens = self._batching.tokens if size is None else int(size * widths[widths <= limit].mean())
        return max(limit, tokens // self._gpus) if self._batching.packed else limit

    def _order(self, epoch: int) -> Order:
        return self._regular_rows[permutation(self._seed, epoch, len(self._regular_rows))]

    def _orders(self, batches_per_epoch: int) -> list[Order]:
        limit = min(_PLANNED_EPOCHS_MAX, max(_PLANNED_EPOCHS_MIN, _PLANNED_EXAMPLES_MAX // len(self._regular_rows)))
        epochs = self._length.epochs_for(batches_per_epoch // self._gpus)
        if epochs > limit and batches_per_epoch > 1:
            self.notes.append(f"the batches repeat after {limit} epochs")
        return [self._order(epoch) for epoch in range(min(epochs, limit))]

    def _trained_epochs(self, batches_per_epoch: int) -> float:
        steps = self._length.max_steps
        return self._length.epochs if steps is None else steps * self._batches_per_step / batches_per_epoch

    def _packed_by_tokens(self) -> list[list[Group]]:
        total = self._widths[self._regular_rows].sum()
        tokens = round_up_width(min(self._batching.tokens, total / self.accumulation) / self._gpus)
        orders = self._orders(len(pack_by_tokens(self._order(0), self._widths, tokens)))
        epochs = pack_epochs(orders, self._widths, tokens, self._batches_per_step)
        # Shuffle the rows, because those packed last hold the examples that fitted nowhere else.
        return [
            [rows[index] for index in permutation(self._seed, epoch, len(rows))] for epoch, rows in enumerate(epochs)
        ]

    def _packed_by_count(self, batch_size: int) -> list[list[Group]]:
        size, orders = self._whole_batches(batch_size)
        totals = np.concatenate([self._widths[order].reshape(-1, size).sum(axis=1) for order in orders])
        widths = np.unique(choose_widths(totals, self._trained_epochs(len(orders[0]) // size) / len(orders)))
        return [pack_by_count(order, self._widths, size, widths) for order in orders]

    def _whole_batches(self, batch_size: int) -> tuple[int, list[Order]]:
        """Return the size of a batch on one GPU, and each epoch without the examples that fill no batch."""
        size = max(1, min(batch_size, len(self._regular_rows)) // self._gpus)
        if size * self._examples.sequences > BATCH_SEQUENCES_MAX:
            fix = f"at most {BATCH_SEQUENCES_MAX // self._examples.sequences} for each GPU; use accumulation for more"
            raise LocalError(f"{batch_size} is too large", field="batch_size", fix=fix)
        if remainder := len(self._regular_rows) % min(size * self._gpus, len(self._regular_rows)):
            examples = f"{remainder} of {self._examples.rows:,} {self._batching.noun}"
            self.notes.append(f"each epoch skips {examples} at random, so that every batch is full")
        return size, [order[remainder:] for order in self._orders(len(self._regular_rows) // size)]

    def _unpacked_groups(self) -> list[list[Group]]:
        if self._batching.size is None:
            mean = self._examples.lengths[self._regular_rows].sum(axis=1).mean()
            size = max(
                1,
                min(
                    round(self._batching.tokens / mean / self._gpus), len(self._regular_rows) // self._batches_per_step
                ),
            )
            if size > _MICRO_BATCHES_MAX:
                size -= size % _MICRO_BATCHES_MAX
            orders = self._orders(len(self._regular_rows) // size)
        else:
            size, orders = self._whole_batches(self._batching.size)
        parts = self._micro_batches(orders[0], size)
        if parts > 1:
            self._length = replace(self._length, accumulation=self.accumulation * parts)
            self.notes.append(f"to save padding, each step is sorted by length and has {parts} times as many batches")
        return [group_within_steps(order, self._widths, size // parts, self._batches_per_step) for order in orders]

    def _micro_batches(self, order: Order, size: int) -> int:
        """Return the number of micro-batches into which an unpacked batch should be split to save padding."""

        def padded_tokens(parts: int) -> float:
            groups = group_within_steps(order, self._widths, size // parts, self._batches_per_step * parts)
            tokens = size // parts * sum(int(self._widths[group[-1]]) for group in groups)
            return tokens * self._trained_epochs(len(order) // size) + parts * TRACE_TOKENS

        if not self._batching.divisible or len(order) < _MICRO_BATCH_STEPS_MIN * size * self._batches_per_step:
            return 1
        best = 1
        limit = min(_MICRO_BATCHES_MAX, ACCUMULATION_MAX // self._batches_per_step)
        for parts in range(2, limit + 1):
            if size % parts == 0 and padded_tokens(parts) < (1 - _MICRO_BATCH_SAVING_MIN) * padded_tokens(best):
                best = parts
        return best

    def _with_shapes(self, epochs: Sequence[Sequence[Group]]) -> list[list[_Batch]]:
        groups = list(chain.from_iterable(epochs))
        rows = self._batching.rows_for(max(map(len, groups)) * self._examples.sequences)
        width_of = self._widths.tolist().__getitem__
        measure = sum if self._batching.packed else max
        required_widths = np.array([measure(map(width_of, group)) for group in groups])
        repeats = rows * self._trained_epochs(len(epochs[0])) / len(epochs)
        widths = iter(choose_widths(required_widths, repeats).tolist())
        return [[_Batch(group, (rows, next(widths))) for group in epoch] for epoch in epochs]

    def _insert_outliers(self, epochs: list[list[_Batch]], dropped: int) -> None:
        """Spread the outliers evenly over each epoch, since workers decline a job whose expensive steps come first.

        No outlier is in the first step, which a worker's trial repeats, or among the `dropped` batches at the end.
        """
        outliers = self._outliers
        rows = self._batching.rows_for(self._examples.sequences)
        count = len(epochs[0])
        widths = choose_widths(
            self._widths[outliers], rows * self._trained_epochs(count), self._widths[self._regular_rows].sum()
        )
        batches = [_Batch([int(row)], (rows, int(width))) for row, width in zip(outliers, widths, strict=True)]
        self._warn_of_outliers(epochs[0], batches)
        last = max(0, count - dropped)
        first = min(self._batches_per_step, last)
        for number, epoch in enumerate(epochs):
            shuffled = permutation(self._seed, number, len(batches))
            widest_first = shuffled[np.argsort(-widths[shuffled], kind="stable")]
            start = permutation(self._seed, number, count)[0] / count
            shares = (start + _GOLDEN_RATIO * np.arange(len(batches))) % 1
            positions = first + (shares * (last - first)).astype(int)
            all_batches = epoch + batches
            epoch[:] = [all_batches[index] for index in np.insert(np.arange(count), positions, count + widest_first)]

    def _warn_of_outliers(self, usual: Sequence[_Batch], outliers: Sequence[_Batch]) -> None:
        def work_and_tokens(batches: Sequence[_Batch]) -> tuple[float, int]:
            rows, widths = np.array([batch.shape for batch in batches]).T
            return (rows * widths * (1 + widths / self._batching.attention_tokens)).sum(), (rows * widths).max()

        usual_work, usual_tokens = work_and_tokens(usual)
        outlier_work, outlier_tokens = work_and_tokens(outliers)
        share = np.clip(outlier_work / (usual_work + outlier_work), 0.01, 0.99)
        cost = f"that is about {share:.0%} of an epoch's work"
        if outlier_tokens > usual_tokens:
            cost += f", and needs memory for a batch of {outlier_tokens:,} tokens instead of {usual_tokens:,}"
        warning = outlier_warning(self._examples, self._outliers, self._batching.noun, cost, self._usual_length)
        warn(self._examples.source, [warning])

    def _summary(self, batches: TokenBatches) -> str:
        sizes = np.prod(batches.shapes, axis=1)[batches.entries[..., 0]]
        padding = 1 - batches.stream.lengths[batches.members].sum() / sizes.sum()
        noun = self._batching.noun
        examples = (
            f"1 {noun.removesuffix('s')} is" if self._examples.rows == 1 else f"{self._examples.rows:,} {noun} are"
        )
        count = batches.batches_per_epoch
        return (
            f"{examples} {'packed' if self._batching.packed else 'grouped'} into {count:,} batch{'es' * (count > 1)} "
            f"of up to {sizes.max():,} tokens, with {padding:.1%} padding"
        )


def _to_token_batches(examples: TokenExamples, epochs: Sequence[Sequence[_Batch]], batching: Batching) -> TokenBatches:
    batches = list(chain.from_iterable(epochs))
    # Capture learns the most from the widest shape, so that comes first.
    shapes = sorted({batch.shape for batch in batches}, key=lambda shape: shape[::-1], reverse=True)
    shape_numbers = np.array([shapes.index(batch.shape) for batch in batches])
    counts = examples.sequences * np.array([len(batch.examples) for batch in batches])
    rows = np.fromiter(chain.from_iterable(batch.examples for batch in batches), np.int64)
    members = examples.sequence_numbers(rows).astype(np.int32)
    entries = batch_entries(shape_numbers, counts, len(epochs))
    return TokenBatches(examples.stream, entries, members, tuple(shapes), batching.names)
