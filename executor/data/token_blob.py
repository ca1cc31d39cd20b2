"""Writes a token stream as a blob, and reads one that is untrusted.

A worker checks the whole blob before it starts, in a time that is proportional to the blob's size. A juror fetches and
checks only what its batches use. Every batch of a blob that a worker accepts also passes a juror's checks.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import NoReturn

import numpy as np

from ...protocol.envelope.cid import CHUNK_BYTES
from ...protocol.errors import LocalError
from ...protocol.limits.compute import TENSOR_HEADER_MAX_BYTES
from ..limits import BATCH_SEQUENCES_MAX, BATCH_TOKENS_MAX, DATASET_MAX_BYTES, STREAM_INDEX_MAX
from ..program.document import Graph, ProgramDocument
from ..program.ranges import input_ranges
from .columns import IGNORED
from .examples import FetchChunks
from .scratch import in_pieces, scratch
from .tensors import TYPES, Array, BadTensors, Layout, head_of, read_tensors, type_name
from .token_stream import INPUT_NAMES, TokenBatches, TokenShape, build_batch, concatenated_ranges, ids_and_labels

_TENSOR_TYPES = {"tokens": "int32", "offsets": "int64", "members": "int32", "batches": "int32"}
_BATCHES_CHECKED_AT_ONCE = 256


def write_token_blob(batches: TokenBatches) -> memoryview:
    """Serialize a token stream for nodes, on disk if it is large. Raises LocalError if the disk is full."""
    stream = batches.stream
    offsets = np.concatenate([[0], np.cumsum(stream.lengths)])
    index: dict[str, Array] = {"offsets": offsets, "members": batches.members, "batches": batches.entries}
    layout: Layout = {name: (_TENSOR_TYPES[name], array.shape) for name, array in index.items()}
    layout["tokens"] = "int32", (int(offsets[-1]), *stream.tokens.shape[1:])
    head, _ = head_of(layout)
    blob = scratch(len(head) + sum(TYPES[kind].itemsize * math.prod(shape) for kind, shape in layout.values())).data
    blob[: len(head)] = head
    tensors = read_tensors(blob)
    for name, array in index.items():
        tensors[name][...] = array
    for number in range(len(stream)):
        tensors["tokens"][offsets[number] : offsets[number + 1]] = stream.sequence(number)
    return blob


class TokenBlob:
    """Builds the batches for `graphs` from an untrusted blob. Invalid data raises LocalError with `field`."""

    def __init__(
        self,
        blob: bytes | memoryview,
        document: ProgramDocument,
        graphs: Sequence[Graph],
        field: str,
        fetch_chunks: FetchChunks | None = None,
    ) -> None:
        self._field = field
        self._fetch_chunks = fetch_chunks
        self._fetched_chunks: set[int] = set()
        self._address = np.frombuffer(blob, np.uint8).ctypes.data
        tensors = self._read_tensors(blob)
        self._tokens = tensors["tokens"]
        self._offsets = tensors["offsets"]
        self._members = tensors["members"]
        self._entries = tensors["batches"].reshape(-1, 3)
        self.shape_numbers = tensors["batches"][..., 0]
        """The shape of each batch, by epoch. Only a node that has the whole blob may read the values."""
        self._names = [graph_input.name for graph_input in graphs[0].inputs]
        self._shapes = np.array([self._shape_of(graph) for graph in graphs], np.int64)
        self._ranges = input_ranges(document, graphs[0])
        if fetch_chunks is None:
            self._check_all()

    def __len__(self) -> int:
        return len(self._offsets) - 1

    def batch(self, number: int) -> dict[str, Array]:
        """Build batch `number`, counted across all epochs of the index."""
        entry = self._entries[number : number + 1]
        self._fetch([entry])
        self._check_entries(entry)
        shape, first, count = entry[0].tolist()
        members = self._members[first : first + count]
        self._fetch([members])
        self._check_members(members)
        bounds = [self._offsets[member : member + 2] for member in members.tolist()]
        self._fetch(bounds)
        self._check_lengths(entry, members)
        sequences = [self._tokens[start:end] for start, end in bounds]
        self._fetch(sequences)
        self._check_tokens(np.concatenate(sequences))
        return build_batch(sequences, tuple(self._shapes[shape]), self._names)

    def fetched_bytes(self, batches: int) -> int:
        """Return an upper bound on a juror's download for `batches` batches. This needs the whole blob."""
        sequences = batches * int(self._entries[:, 2].max())
        tokens = batches * int(self._shapes.prod(axis=1).max())
        reads = (
            (self._entries, batches, batches),
            (self._members, batches, sequences),
            (self._offsets, sequences, 2 * sequences),
            (self._tokens, sequences, tokens),
        )
        margin = 2 * CHUNK_BYTES  # A range may begin and end inside a chunk.
        sizes = (min(array.nbytes + margin, ranges * margin + rows * array[:1].nbytes) for array, ranges, rows in reads)
        return min(sum(sizes), sum(array.nbytes for array, _, _ in reads))

    def _read_tensors(self, blob: bytes | memoryview) -> dict[str, Array]:
        if len(blob) > DATASET_MAX_BYTES:
            raise LocalError(f"has {len(blob)} bytes", field=self._field, fix=f"at most {DATASET_MAX_BYTES}")
        try:
            tensors = read_tensors(blob, TENSOR_HEADER_MAX_BYTES)
        except BadTensors as error:
            self._refuse(str(error))
        if {name: type_name(array) for name, array in tensors.items()} != _TENSOR_TYPES:
            self._refuse("does not have the tensors of a token stream")
        for name, array in tensors.items():
            if name == "batches":
                has_shape = array.shape[2:] == (3,)
            else:
                has_shape = array.ndim == 1 or (name == "tokens" and array.shape[1:] == (2,))
            if not has_shape or not array.size:
                self._refuse(f"has {name} of the shape {list(array.shape)}")
        if len(tensors["members"]) > STREAM_INDEX_MAX:
            self._refuse(f"lists over {STREAM_INDEX_MAX} sequences in its batches")
        return tensors

    def _shape_of(self, graph: Graph) -> TokenShape:
        shape = graph.inputs[0].shape
        expected = [(name, "int64", shape) for name in self._names if name in INPUT_NAMES]
        if len(shape) != 2 or [(value.name, value.dtype, value.shape) for value in graph.inputs] != expected:
            self._refuse(f"can only give {', '.join(INPUT_NAMES)}, all as int64 of one shape [rows, width]")
        if math.prod(shape) > BATCH_TOKENS_MAX:
            message = f"has a batch of over {BATCH_TOKENS_MAX} tokens"
            raise LocalError(message, field=self._field, fix="use a smaller batch_size")
        return shape[0], shape[1]

    def _fetch(self, views: Sequence[Array]) -> None:
        if self._fetch_chunks is None:
            return
        chunks: set[int] = set()
        for view in views:
            start = view.ctypes.data - self._address
            chunks.update(range(start // CHUNK_BYTES, (start + view.nbytes - 1) // CHUNK_BYTES + 1))
        if missing := sorted(chunks - self._fetched_chunks):
            self._fetch_chunks(missing)
            self._fetched_chunks.update(missing)

    def _check_all(self) -> None:
        member_count = 0
        for first in range(0, len(self._entries), _BATCHES_CHECKED_AT_ONCE):
            entries = self._entries[first : first + _BATCHES_CHECKED_AT_ONCE]
            self._check_entries(entries)
            indices = concatenated_ranges(entries[:, 1], entries[:, 2])
            # If batches could overlap, a small index could take very long to check.
            if not np.array_equal(indices, np.arange(member_count, member_count + len(indices))):
                self._refuse("has batches that overlap or leave a gap")
            member_count += len(indices)
            members = self._members[indices]
            self._check_members(members)
            self._check_lengths(entries, members)
        for piece in in_pieces(self._tokens):
            self._check_tokens(self._tokens[piece])

    def _check_entries(self, entries: Array) -> None:
        shapes, firsts, counts = entries.astype(np.int64).T
        if shapes.min() < 0 or shapes.max() >= len(self._shapes):
            self._refuse("has a batch whose shape has no graph")
        if counts.min() < 1 or counts.max() > BATCH_SEQUENCES_MAX:
            self._refuse(f"has a batch that does not have from 1 to {BATCH_SEQUENCES_MAX} sequences")
        if firsts.min() < 0 or (firsts + counts).max() > len(self._members):
            self._refuse("has a batch outside its index")

    def _check_members(self, members: Array) -> None:
        if members.min() < 0 or members.max() >= len(self):
            self._refuse("has a batch with a sequence that does not exist")

    def _check_lengths(self, entries: Array, members: Array) -> None:
        starts = self._offsets[members]
        ends = self._offsets[1:][members]
        if starts.min() < 0 or ends.max() > len(self._tokens) or (ends <= starts).any():
            self._refuse("has a sequence that is empty or outside the stream")
        rows, widths = self._shapes[entries[:, 0]].T
        counts = entries[:, 2]
        firsts = np.cumsum(counts) - counts
        fit_one_row = np.add.reduceat(ends - starts, firsts) <= widths
        fit_own_rows = (np.maximum.reduceat(ends - starts, firsts) <= widths) & (counts <= rows)
        if not np.where(rows == 1, fit_one_row, fit_own_rows).all():
            self._refuse("has a batch whose sequences do not fit its shape")

    def _check_tokens(self, tokens: Array) -> None:
        token_ids, labels = ids_and_labels(tokens)
        for name, values in ("labels", labels[labels != IGNORED]), ("input_ids", token_ids):
            for valid_range in self._ranges.get(name, ()):
                invalid_values = values[(values < 0) | (values >= valid_range.limit)]
                if len(invalid_values):
                    message = f"holds {invalid_values[0]}, and there are {valid_range.limit} {valid_range.what}"
                    raise LocalError(message, field=f"{self._field}.{name}", fix="use the model's own tokenizer")

    def _refuse(self, message: str) -> NoReturn:
        raise LocalError(message, field=self._field, fix="prepare the job again")
