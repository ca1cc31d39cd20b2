"""A node validates examples against the graph's inputs, and its errors name the column."""

from __future__ import annotations

from random import Random
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.examples import Examples, read_examples
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.executor.program.check import read_program
from cyxnode.protocol.envelope.cid import CHUNK_BYTES
from cyxnode.protocol.errors import LocalError
from support.training.training_orders import make_order

X = np.zeros((4, 1, 4, 4), np.float32)
Y = np.array([0, 1, 2, 0])
ORDER, BLOBS = make_order()
PROGRAM = read_program(BLOBS[ORDER.program])


def read(blob: bytes) -> Any:
    return read_examples(blob, PROGRAM.document, PROGRAM.training.graph, part="train")


def test_valid_examples_are_read_unchanged() -> None:
    found = read(write_tensors({"x": X, "y": Y}))
    assert len(found) == 4
    assert found.columns["y"].tolist() == Y.tolist()
    assert read(write_tensors({"x": X, "y": np.array([0, 1, 2, -100])}))


WRONG: dict[str, tuple[dict[str, Any], str]] = {
    "names": ({"x": X, "z": Y}, "data.train: holds 'x', 'z', not x, y"),
    "one missing": ({"x": X}, "data.train: holds 'x', not x, y"),
    "lengths": ({"x": X, "y": Y[:3]}, "data.train: has columns of [3, 4] rows"),
    "none": ({"x": X[:0], "y": Y[:0]}, "data.train: has columns of [0] rows"),
    "scalar": ({"x": X, "y": np.array(1)}, "data.train: has columns of [0, 4] rows"),
    "size of pictures": ({"x": np.zeros((4, 1, 8, 8), np.float32), "y": Y}, "data.train.x: has examples of shape"),
    "type of x": ({"x": X.astype(np.int64), "y": Y}, "data.train.x: is int64, but the model expects float32"),
    "type of y": ({"x": X, "y": Y.astype(np.float32)}, "data.train.y: is float32, but the model expects int64"),
    "a missing value (NaN)": (
        {"x": X + np.float32("nan"), "y": Y},
        "data.train.x: holds NaN or infinity, first in example 0",
    ),
    "class too large": ({"x": X, "y": Y + 1}, "data.train.y: holds 3, and there are 3 classes, first in example 2"),
    "class below 0": ({"x": X, "y": Y - 1}, "data.train.y: holds -1"),
}


@pytest.mark.parametrize(("tensors", "message"), WRONG.values(), ids=WRONG)
def test_invalid_examples_are_refused_by_column(tensors: dict[str, Any], message: str) -> None:
    with pytest.raises(LocalError) as caught:
        read(write_tensors({name: np.asarray(value) for name, value in tensors.items()}))
    assert str(caught.value).startswith(message)
    assert caught.value.fix


def test_a_malformed_or_oversized_blob_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(LocalError, match=r"data\.train: "):
        read(b"junk")
    monkeypatch.setattr("cyxnode.executor.data.examples.DATASET_MAX_BYTES", 100)
    with pytest.raises(LocalError, match="at most 100"):
        read(write_tensors({"x": X, "y": Y}))


def test_rows_are_fetched_and_checked_on_demand() -> None:
    y = np.zeros(100_000, np.int64)
    y[70_000] = 3
    blob = write_tensors({"x": np.zeros((len(y), 1, 4, 4), np.float32), "y": y})
    fetched_chunks = list[int]()
    found = read_examples(
        blob, PROGRAM.document, PROGRAM.training.graph, part="train", fetch_chunks=fetched_chunks.extend
    )
    assert not fetched_chunks
    found.need(np.array([0, 99_999, 5]))
    assert fetched_chunks == [0, 3, 27], "y ends and x begins in the same chunk"
    found.need(np.array([1]))
    assert fetched_chunks == [0, 3, 27]
    with pytest.raises(LocalError, match="there are 3 classes, first in example 70000"):
        found.need(np.array([1, 70_000]))


@given(st.integers(1, 3_000), st.sampled_from([1, 700, 40_000]), st.integers(1, 9), st.integers(1, 8), st.randoms())
def test_no_juror_fetches_more_than_it_is_paid_for(
    count: int, size: int, stretches: int, rows: int, random: Random
) -> None:
    """The bound holds for any position of the sampled rows."""
    column = np.zeros((min(count, 4_000_000 // size), size), np.uint8)
    rows = min(rows, len(column))
    fetched = set[int]()
    found = Examples({"x": column}, "data", {}, {"x": 100}, fetched.update)
    for _ in range(stretches):
        first = random.randrange(len(column) - rows + 1)
        found.need(np.arange(first, first + rows))
    end = 100 + column.nbytes
    sizes = [min(end, (chunk + 1) * CHUNK_BYTES) - chunk * CHUNK_BYTES for chunk in fetched]
    assert sum(sizes) - 100 <= found.fetched_bytes(stretches, rows)
