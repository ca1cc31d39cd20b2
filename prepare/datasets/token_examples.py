"""Stores tokenized examples without padding, together with their positions in the user's file."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np
from numpy.typing import NDArray

from ...executor.data.columns import IGNORED, Columns, check_validation_fraction, split_rows
from ...executor.data.scratch import allocate_arrays, in_pieces
from ...executor.data.tensors import Array
from ...executor.data.token_stream import TokenStream, ids_and_labels, masked_tokens
from .answer_keys import AnswerKeys
from .distinct_split import digest_of, equal_groups

_TOKEN_ID_MAX = np.iinfo(np.int32).max


@dataclass(frozen=True, slots=True, eq=False, kw_only=True)
class TokenExamples:
    """Tokenized examples, each of which is `sequences` consecutive sequences of `stream`.

    The other fields have the same meaning as in `Columns`.
    """

    stream: TokenStream
    sequences: int  # A preference pair has two.
    source: str
    places: Array
    in_lines: bool
    held_out: int
    notes: tuple[str, ...] = ()
    keys: AnswerKeys | None = None  # Data that came already tokenized has none.
    classes: tuple[str, ...] = ()  # The answers of the whole source, if they are a few classes.

    @property
    def rows(self) -> int:
        """The number of examples."""
        return len(self.places)

    @property
    def lengths(self) -> NDArray[np.int64]:
        """The numbers of tokens, as [examples, sequences]."""
        return self.stream.lengths.reshape(-1, self.sequences)

    def place(self, row: int) -> str:
        """Return an example's location in the user's file, such as "line 12"."""
        return f"{'line' if self.in_lines else 'row'} {self.places[row]}"

    def sequence_numbers(self, rows: Array) -> Array:
        """Return the stream indices of the sequences that belong to the examples in `rows`."""
        return (self.sequences * rows[:, None] + np.arange(self.sequences)).reshape(-1)

    def take(self, rows: Array) -> TokenExamples:
        """Select some examples without copying their tokens."""
        stream = self.stream.take(self.sequence_numbers(rows))
        return replace(
            self, stream=stream, places=self.places[rows], held_out=0, keys=self.keys and self.keys.take(rows)
        )

    def without_answers(self, answers: Array) -> TokenExamples:
        """Copy the examples without the labels of some rows of `keys`. A preference pair is dropped as a whole."""
        if self.sequences > 1:
            return self.take(np.setdiff1d(np.arange(self.rows), answers["example"]))
        lengths = self.stream.lengths
        tokens = np.concatenate([self.stream.sequence(number) for number in range(self.rows)])
        stream = TokenStream(tokens, np.cumsum(lengths) - lengths, lengths)
        for example, span in np.sort(answers, order="span")[::-1][["example", "span"]].tolist():
            sequence = stream.sequence(example)
            edges = np.flatnonzero(np.diff(sequence >= 0, prepend=False, append=False)).reshape(-1, 2)
            for start, end in edges[span : span + 1]:  # A truncated example lacks its last answers.
                sequence[start:end] = masked_tokens(sequence[start:end], np.array(IGNORED))
        masked = replace(self, stream=stream).up_to_last_labels()
        return masked.take(np.flatnonzero(masked.stream.lengths))

    def split(self, share: float) -> tuple[TokenExamples, TokenExamples | None]:
        """Return the training and the validation set, with equal examples on one side. Raises LocalError."""
        check_validation_fraction(share)
        if share and not self.held_out:
            groups = equal_groups(self._digests(), self.places)
            if groups is None or len(np.unique(groups)) * share < 1:
                groups = self.places
            train, validation = split_rows(self.rows, share, self.source, groups=groups)
        else:
            train, validation = np.split(np.arange(self.rows), [self.rows - self.held_out])
        return self.take(train), self.take(validation) if share else None

    def _digests(self) -> Array:
        numbers = np.arange(len(self.stream)).reshape(-1, self.sequences).tolist()
        contents = (b"".join(self.stream.sequence(number).tobytes() for number in row) for row in numbers)
        return np.fromiter(map(digest_of, contents), np.uint64, self.rows)

    def up_to_last_labels(self) -> TokenExamples:
        """Cut each sequence after its last label, since no earlier token depends on what follows."""
        lengths = self.stream.lengths.copy()
        last_tokens = self.stream.tokens[self.stream.starts + lengths - 1]
        for number in np.flatnonzero((ids_and_labels(last_tokens)[1] == IGNORED) & (lengths > 0)).tolist():
            lengths[number] = labelled_lengths(ids_and_labels(self.stream.sequence(number))[1][None])[0]
        return replace(self, stream=replace(self.stream, lengths=lengths))

    def padded(self, rows: range, width: int) -> Columns:
        """Return consecutive examples as `input_ids` and `labels`, padded on the right."""
        part = replace(self, keys=None).take(np.array(rows))
        token_ids, labels = map(np.asarray, allocate_arrays(len(part.stream), [(np.dtype(np.int64), (width,))] * 2))
        labels[:] = IGNORED
        for number, length in enumerate(part.stream.lengths):
            token_ids[number, :length], labels[number, :length] = ids_and_labels(part.stream.sequence(number))
        shape = (-1, width) if self.sequences == 1 else (-1, self.sequences, width)
        return Columns(
            {"input_ids": token_ids.reshape(shape), "labels": labels.reshape(shape)},
            self.source,
            places=part.places,
            in_lines=self.in_lines,
            held_out=len(range(max(rows.start, self.rows - self.held_out), rows.stop)),
            notes=() if rows.start else self.notes,
        )


def labelled_lengths(labels: Array) -> NDArray[np.int64]:
    """Return each row's length up to its last label, or 0 if it has none. A label on the first token does not count."""
    ends = np.arange(2, labels.shape[1] + 1)
    return np.concatenate([((labels[rows, 1:] != IGNORED) * ends).max(1, initial=0) for rows in in_pieces(labels)])


def without_padding(columns: Columns) -> TokenExamples:
    """Convert data that came as padded `input_ids` and `labels`, such as a stored dataset. Raises LocalError."""
    token_ids, labels = (columns[name].reshape(-1, columns[name].shape[-1]) for name in ("input_ids", "labels"))
    lengths = labelled_lengths(labels)
    if not lengths.any():
        raise columns.refusal("has no labelled token", "set labels to the tokens to be learnt")
    starts = np.cumsum(lengths) - lengths
    labels_differ = any(
        ((labels[rows] != token_ids[rows]) & (labels[rows] != IGNORED)).any() for rows in in_pieces(labels)
    )
    (tokens,) = allocate_arrays(int(lengths.sum()), [(np.dtype(np.int32), (2,) if labels_differ else ())])
    for rows in in_pieces(labels):
        is_kept = np.arange(labels.shape[1]) < lengths[rows, None]
        kept_ids = token_ids[rows][is_kept].astype(np.int64)
        kept_labels = labels[rows][is_kept].astype(np.int64)
        for name, values in ("input_ids", kept_ids), ("labels", kept_labels[kept_labels != IGNORED]):
            if len(invalid_ids := values[(values < 0) | (values > _TOKEN_ID_MAX)]):
                fix = f"use the tokenizer's ids, and the label {IGNORED} for a token that is not learnt"
                raise columns.refusal(f"column {name!r} holds {invalid_ids[0]}, which is not a token", fix)
        piece = np.stack([kept_ids, kept_labels], axis=1) if labels_differ else masked_tokens(kept_ids, kept_labels)
        tokens[starts[rows.start] :][: len(piece)] = piece
    return TokenExamples(
        stream=TokenStream(np.asarray(tokens), starts, lengths),
        sequences=len(labels) // columns.rows,
        source=columns.source,
        places=np.arange(1, columns.rows + 1) if columns.places is None else columns.places,
        in_lines=columns.in_lines,
        held_out=columns.held_out,
    )
