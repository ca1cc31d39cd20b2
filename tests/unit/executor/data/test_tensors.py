"""Tests reading untrusted safetensors, and writing them in canonical form."""

from __future__ import annotations

import json
import struct
from contextlib import suppress
from typing import Any

import numpy as np
import pytest
import safetensors.numpy
import safetensors.torch
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.tensors import TYPES, BadTensors, read_tensors, type_name, write_tensors

F32 = {"dtype": "F32", "shape": [2], "data_offsets": [0, 8]}


def blob(header: Any, data: bytes = bytes(8), *, length: int | None = None) -> bytes:
    text = header if isinstance(header, bytes) else json.dumps(header).encode()
    return struct.pack("<Q", len(text) if length is None else length) + text + data


def test_agrees_with_the_reference_implementation() -> None:
    tensors = {
        "b": np.arange(6, dtype=np.float32).reshape(2, 3),
        "a": np.array([1, 2], np.int64),
        "scalar": np.array(3, np.float32),
        "none": np.zeros((0, 4), np.float32),
    }
    ours = write_tensors(tensors)
    for read in (read_tensors(ours), safetensors.numpy.load(ours), read_tensors(safetensors.numpy.save(tensors))):
        assert set(read) == set(tensors)
        for name, array in tensors.items():
            assert read[name].shape == array.shape
            assert read[name].dtype == array.dtype
            assert read[name].tobytes() == array.tobytes()
    assert write_tensors(dict(reversed(tensors.items()))) == ours


def test_every_type_keeps_its_bits() -> None:
    bits = np.arange(48, dtype=np.uint8)
    tensors = {name: bits.view(kind).reshape(2, -1) for name, kind in TYPES.items() if name != "bool"}
    tensors["bool"] = bits.reshape(6, 8) % 3 == 0
    ours = write_tensors(tensors)
    read = read_tensors(ours)
    assert {name: type_name(array) for name, array in read.items()} == {name: name for name in TYPES}
    for name, array in tensors.items():
        assert read[name].shape == array.shape
        assert read[name].tobytes() == array.tobytes()
    theirs = safetensors.torch.load(ours)
    assert {name: str(tensor.dtype) for name, tensor in theirs.items()} == {name: f"torch.{name}" for name in TYPES}


def test_big_endian_arrays_are_converted() -> None:
    array = np.arange(5, dtype=np.float32)
    assert write_tensors({"x": array.astype(">f4")}) == write_tensors({"x": array})


@pytest.mark.parametrize("array", [np.array(["a"]), np.array([None]), np.array([1], np.uint64)])
def test_unsupported_arrays_are_refused(array: Any) -> None:
    with pytest.raises(BadTensors, match="cannot be stored"):
        write_tensors({"x": array})


HOSTILE = {
    "empty": b"",
    "short": b"\0" * 7,
    "length beyond the end": blob({"x": F32}, length=1 << 60),
    "length beyond the bound": struct.pack("<Q", 2 << 20) + b" " * (2 << 20),
    "not json": blob(b"{nope"),
    "not utf-8": blob(b"\xff\xfe"),
    "deep": blob(b"[" * 50_000),
    "list": blob([]),
    "metadata": blob({"__metadata__": {"a": "b"}, "x": F32}),
    "duplicate": blob(b'{"x":{"dtype":"F32","shape":[2],"data_offsets":[0,8]},"x":{}}'),
    "extra key": blob({"x": {**F32, "hook": 1}}),
    "other type": blob({"x": {**F32, "dtype": "F8_E4M3", "shape": [8]}}),
    "boolean values other than 0 and 1": blob({"x": {**F32, "dtype": "BOOL", "shape": [8]}}, b"\1\0\1\0\1\0\1\2"),
    "type is a list": blob({"x": {**F32, "dtype": ["F32"]}}),
    "negative": blob({"x": {**F32, "shape": [-2]}}),
    "boolean": blob({"x": {**F32, "shape": [True, 2]}}),
    "float": blob({"x": {**F32, "shape": [2.0]}}),
    "huge": blob({"x": {**F32, "shape": [1 << 39, 1 << 39]}}),
    "empty and huge": blob({"x": {**F32, "shape": [0, 1 << 39, 1 << 39], "data_offsets": [0, 0]}}, b""),
    "rank": blob({"x": {**F32, "shape": [1] * 9}}),
    "offsets reversed": blob({"x": {**F32, "data_offsets": [8, 0]}}),
    "offsets beyond": blob({"x": {**F32, "shape": [4], "data_offsets": [0, 16]}}),
    "offsets negative": blob({"x": {**F32, "data_offsets": [-8, 0]}}),
    "size mismatch": blob({"x": {**F32, "shape": [3]}}),
    "gap": blob({"x": {**F32, "data_offsets": [8, 16]}}, bytes(16)),
    "overlap": blob({"x": F32, "y": F32}),
    "trailing": blob({"x": F32}, bytes(9)),
    "long name": blob({"x" * 1000: F32}),
}


@pytest.mark.parametrize("data", HOSTILE.values(), ids=HOSTILE.keys())
def test_hostile_blobs_are_refused(data: bytes) -> None:
    with pytest.raises(BadTensors) as caught:
        read_tensors(data)
    assert "\n" not in str(caught.value)


@given(st.binary(max_size=300), st.integers(0, 200), st.integers(1, 40))
def test_damaged_blobs_raise_only_bad_tensors(noise: bytes, place: int, count: int) -> None:
    good = write_tensors({"x": np.arange(4, dtype=np.float32), "y": np.arange(3, dtype=np.int64)})
    for data in (noise, good[:place] + noise[:count] + good[place + count :]):
        with suppress(BadTensors):
            read_tensors(data)
