"""Text data as one stream of tokens without padding, and an index that says which sequences each batch has.

The buyer and the nodes build a batch with the same code. docs/internals/protocol.md defines the blob, and
`token_blob.py` reads and writes it.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from .columns import IGNORED
from .tensors import Array

POSITIONS = "position_ids"  # restart at 0 with each sequence
NOT_PADDING = "not_padding"
SEQUENCE_IDS = "sequence_ids"  # number a batch's sequences from 1; 0 marks padding
INPUT_NAMES = ("input_ids", "labels", POSITIONS, NOT_PADDING, SEQUENCE_IDS)
TokenShape = tuple[int, int]  # rows and width


def masked_tokens(token_ids: Array, labels: Array) -> NDArray[np.int32]:
    """Encode each token and its loss mask in one integer: `id` if it has a label, and `-1 - id` otherwise."""
    return np.where(labels == IGNORED, ~token_ids, token_ids).astype(np.int32)


def ids_and_labels(tokens: Array) -> tuple[Array, Array]:
    """Decode part of a stream. A stream whose labels are not its own tokens has two columns instead of a mask."""
    if tokens.ndim == 2:
        return tokens[:, 0], tokens[:, 1]
    is_masked = tokens < 0
    return np.where(is_masked, ~tokens, tokens), np.where(is_masked, IGNORED, tokens)


def build_batch(sequences: Sequence[Array], shape: TokenShape, names: Sequence[str]) -> dict[str, Array]:
    """Lay out sequences as the inputs `names`: all in a single row, or else one in each of the last rows.

    Padding comes first wherever the model allows it. A juror compares each step with the first half of its batch, and
    could not tell them apart if the second half were only padding.
    """
    batch = {name: np.zeros(shape, np.int64) for name in INPUT_NAMES}
    batch["labels"][:] = IGNORED
    batch[POSITIONS][:, 1:] = 1  # Padding is one more sequence, at positions that every model has.
    rows = [sequences] if shape[0] == 1 else [[sequence] for sequence in sequences]
    sequence_id = 0
    for row, row_sequences in enumerate(rows, shape[0] - len(rows)):
        start = shape[1] - sum(map(len, row_sequences)) if POSITIONS in names else 0
        for sequence in row_sequences:
            sequence_id += 1
            end = start + len(sequence)
            token_ids, labels = ids_and_labels(sequence)
            batch["input_ids"][row, start:end] = token_ids
            batch["labels"][row, start + 1 : end] = labels[1:]  # Nothing predicts the first token.
            batch[POSITIONS][row, start:end] = np.arange(len(sequence))
            batch[NOT_PADDING][row, start:end] = 1
            batch[SEQUENCE_IDS][row, start:end] = sequence_id
            start = end
    return {name: batch[name] for name in names}


def concatenated_ranges(starts: Array, counts: Array) -> NDArray[np.int64]:
    """Return `counts[i]` consecutive numbers from each `starts[i]`, in one array."""
    ends = np.cumsum(counts, dtype=np.int64)
    return np.repeat(starts - (ends - counts), counts) + np.arange(ends[-1])


@dataclass(frozen=True, slots=True, eq=False)
class TokenStream:
    """Sequences as ranges of one array, which may lie on the disk."""

    tokens: NDArray[np.int32]
    starts: NDArray[np.int64]
    lengths: NDArray[np.int64]

    def __len__(self) -> int:
        return len(self.starts)

    def sequence(self, number: int) -> Array:
        """Return a view of one sequence, for `ids_and_labels`."""
        start = self.starts[number]
        return self.tokens[start : start + self.lengths[number]]

    def take(self, numbers: Array) -> TokenStream:
        """Select some sequences without copying their tokens."""
        return TokenStream(self.tokens, self.starts[numbers], self.lengths[numbers])


@dataclass(frozen=True, slots=True, eq=False)
class TokenBatches:
    """A stream and its batches on the buyer's machine. Batches are numbered through all epochs."""

    stream: TokenStream
    entries: NDArray[np.int32]
    """For each epoch and batch: its shape's index, its offset in `members`, and its number of sequences."""
    members: NDArray[np.int32]  # the sequences of all batches, one batch after another
    shapes: tuple[TokenShape, ...]
    names: tuple[str, ...]  # the model's inputs, a subset of INPUT_NAMES

    @property
    def batches_per_epoch(self) -> int:
        """The number of batches in each epoch."""
        return int(self.entries.shape[1])

    def batch(self, number: int) -> dict[str, Array]:
        """Build one batch as the nodes will."""
        shape, first, count = self.entries.reshape(-1, 3)[number]
        sequences = [self.stream.sequence(member) for member in self.members[first : first + count]]
        return build_batch(sequences, self.shapes[shape], self.names)

    def first_of_each_shape(self) -> list[dict[str, Array]]:
        """Build one batch of each shape, in the order of `shapes`."""
        return [self.batch(number) for number in np.unique(self.entries[..., 0], return_index=True)[1]]

    def share(self, epochs: range, batches: Array) -> TokenBatches:
        """Select some batches of some epochs, with only the sequences that they use."""
        entries = self.entries[:, batches][[epoch % len(self.entries) for epoch in epochs]]
        shapes, firsts, counts = entries.reshape(-1, 3).T
        used_sequences, members = np.unique(self.members[concatenated_ranges(firsts, counts)], return_inverse=True)
        entries = batch_entries(shapes, counts, len(epochs))
        return replace(self, stream=self.stream.take(used_sequences), entries=entries, members=members.astype(np.int32))


def batch_entries(shapes: Array, counts: Array, epochs: int) -> NDArray[np.int32]:
    """Make `TokenBatches.entries` from each batch's shape number and its number of sequences."""
    firsts = np.cumsum(counts) - counts
    return np.stack([shapes, firsts, counts], axis=1).astype(np.int32).reshape(epochs, -1, 3)
