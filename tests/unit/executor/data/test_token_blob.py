"""A token stream as workers and jurors read it: its batches, and the blobs that they refuse."""

from functools import cache

import numpy as np
import pytest
import torch
from torch.nn import functional

from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.executor.data.token_blob import TokenBlob, write_token_blob
from cyxnode.executor.data.token_stream import INPUT_NAMES, TokenBatches, TokenStream, batch_entries, build_batch
from cyxnode.executor.program.check import read_program
from cyxnode.prepare.capture.capture import capture
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import LocalError

SHAPES = (1, 8), (2, 4)
NAMES = "input_ids", "labels"
TOKENS = np.array([~1, ~0, 3, 4, 5, ~6, 7, 8, 9, 1], np.int32)
STREAM = TokenStream(TOKENS, np.array([0, 3, 5]), np.array([3, 2, 5]))
ENTRIES = batch_entries(np.array([0, 1]), np.array([2, 2]), 1)
BATCHES = TokenBatches(STREAM, ENTRIES, np.array([2, 1, 0, 1], np.int32), SHAPES, NAMES)


@cache
def program(names=NAMES):
    def loss(module, batch):
        return functional.cross_entropy(module(batch[names[0]]).flatten(0, 1), batch[names[1]].flatten())

    first, *others = ({name: torch.ones(shape, dtype=torch.int64) for name in names} for shape in SHAPES)
    return read_program(capture(torch.nn.Embedding(12, 10), loss, first, other_shapes=others).document)


def read(blob, bring=None, names=NAMES):
    return TokenBlob(blob, program(names).document, [graph.graph for graph in program(names).passes], "data", bring)


def as_lists(batch):
    return {name: values.tolist() for name, values in batch.items()}


def test_a_packed_row_has_its_padding_first_and_no_label_across_sequences():
    assert as_lists(build_batch([STREAM.sequence(0), STREAM.sequence(1)], (1, 8), INPUT_NAMES)) == {
        "input_ids": [[0, 0, 0, 1, 0, 3, 4, 5]],
        "labels": [[-100, -100, -100, -100, -100, 3, -100, 5]],
        "position_ids": [[0, 1, 1, 0, 1, 2, 0, 1]],
        "not_padding": [[0, 0, 0, 1, 1, 1, 1, 1]],
        "sequence_ids": [[0, 0, 0, 1, 1, 1, 2, 2]],
    }


def test_a_node_reads_rows_without_positions_as_padded_on_the_right():
    expected = {"input_ids": [[1, 0, 3, 0], [4, 5, 0, 0]], "labels": [[-100, -100, 3, -100], [-100, 5, -100, -100]]}
    assert as_lists(read(write_token_blob(BATCHES)).batch(1)) == expected


def test_a_share_has_the_same_batches_and_only_their_tokens():
    blob = write_token_blob(BATCHES.share(range(3, 5), np.array([0])))
    assert len(read_tensors(blob)["tokens"]) == 7
    assert as_lists(read(blob).batch(1)) == as_lists(BATCHES.batch(0))


def changed(name, place, value):
    tensors = read_tensors(write_token_blob(BATCHES))
    if place is None:
        tensors[name] = value
    else:
        tensors[name].flat[place] = value
    return write_tensors(tensors)


@pytest.mark.parametrize(
    ("name", "place", "value", "message"),
    [
        ("tokens", None, TOKENS.astype(np.int64), "tensors of a token stream"),
        ("other", None, TOKENS, "tensors of a token stream"),
        ("tokens", None, TOKENS.reshape(2, 5), "tokens of the shape"),
        ("batches", None, ENTRIES[0], "batches of the shape"),
        ("batches", None, ENTRIES[:0], "batches of the shape"),
        ("tokens", 2, 10, "holds 10, and there are 10 classes"),
        ("tokens", 1, ~12, "holds 12, and there are 12 rows"),
        ("offsets", 0, -1, "outside the stream"),
        ("offsets", 3, 2**63 - 1, "outside the stream"),
        ("offsets", 1, 5, "is empty"),
        ("members", 0, 3, "does not exist"),
        ("members", 0, -1, "does not exist"),
        ("members", 1, 2, "do not fit"),
        ("members", 2, 2, "do not fit"),
        ("batches", 0, 2, "has no graph"),
        ("batches", 0, -1, "has no graph"),
        ("batches", 1, -1, "outside its index"),
        ("batches", 4, 2**31 - 1, "outside its index"),
        ("batches", 2, 0, "from 1 to 4096"),
        ("batches", 2, 4_097, "from 1 to 4096"),
    ],
)
def test_a_worker_refuses_a_bad_blob_at_once_and_a_juror_at_its_batch(name, place, value, message):
    blob = changed(name, place, value)
    with pytest.raises(LocalError, match=message):
        read(blob)
    with pytest.raises(LocalError, match=message):
        list(map(read(blob, lambda chunks: None).batch, range(2)))


def test_overlapping_batches_and_other_inputs_are_refused():
    with pytest.raises(LocalError, match="overlap"):
        read(changed("batches", 4, 1))
    with pytest.raises(LocalError, match="can only give input_ids"):
        read(write_token_blob(BATCHES), names=("x", "y"))


def test_a_juror_fetches_only_the_chunks_of_its_batch():
    count = 60_000
    random = np.random.default_rng(0)
    tensors = {
        "tokens": random.integers(1, 10, 40 * count, np.int32),
        "offsets": 4 * np.arange(10 * count + 1),
        "members": random.integers(0, 10 * count, 2 * count, np.int32),
        "batches": batch_entries(np.zeros(count), np.full(count, 2), 1),
    }
    whole = write_tensors(tensors)
    part = bytearray(whole[:CHUNK_BYTES]).ljust(len(whole), b"\0")
    fetched = []

    def bring(chunks):
        fetched.extend(chunks)
        for chunk in chunks:
            span = slice(chunk * CHUNK_BYTES, (chunk + 1) * CHUNK_BYTES)
            part[span] = whole[span]

    worker = read(whole)
    assert as_lists(read(memoryview(part), bring).batch(count - 1)) == as_lists(worker.batch(count - 1))
    assert len(fetched) * CHUNK_BYTES <= worker.fetched_bytes(1) < len(whole) / 4
