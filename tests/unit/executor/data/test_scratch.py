"""Data that is larger than memory: read, split and packed on the disk, to the same bytes."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

import numpy as np
import pytest

from cyxnode.executor.data import columns as columns_module
from cyxnode.executor.data import scratch
from cyxnode.executor.data.columns import blob, split
from cyxnode.executor.data.tensors import write_tensors
from cyxnode.prepare.datasets import joining
from cyxnode.prepare.readers import npz
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError


def test_data_larger_than_memory_spills_to_disk(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setattr(tempfile, "tempdir", None)
    path = tmp_path / "large.npy"
    whole = np.arange(300_000.0, dtype=np.float32).reshape(100_000, 3)
    np.save(path, whole)
    in_memory = load(path)
    for module in (joining, scratch, columns_module):
        monkeypatch.setattr(module, "LOADED_MAX_BYTES", 1 << 16)
    for module in (npz, scratch):
        monkeypatch.setattr(module, "PIECE_MAX_BYTES", 1 << 14)
    found = load(path)
    assert found == in_memory and not found["x"].flags.owndata
    train, held_out = split(found)
    assert isinstance(train["x"], np.memmap)
    expected, _ = split(in_memory)
    assert train == expected and held_out is not None
    assert bytes(blob(train)) == write_tensors(expected)
    assert os.listdir(tmp_path) == ["large.npy"], "nothing is left behind"
    monkeypatch.setenv("TMPDIR", "/proc")
    monkeypatch.setattr(tempfile, "tempdir", "/proc")
    with pytest.raises(LocalError, match=r"has no space left: .* TMPDIR"):
        split(found)


def test_many_small_columns_spill_to_disk_by_their_total_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scratch, "LOADED_MAX_BYTES", 1 << 10)
    wide = columns_module.Columns({f"c{place}": np.arange(11, dtype=np.int8) + place for place in range(100)})
    some = wide.take(np.array([10, 0, 3]).repeat(3))
    assert all(isinstance(column, np.memmap) for column in some.values())
    assert some["c99"].tolist() == [109] * 3 + [99] * 3 + [102] * 3


def test_a_read_only_var_tmp_is_not_used(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("TMPDIR", raising=False)
    monkeypatch.setattr(scratch, "_DISK_TMP", tmp_path)
    assert scratch.folder() == tmp_path
    monkeypatch.setattr(os, "access", lambda path, mode: path != tmp_path)  # Root may write whatever the mode says.
    assert scratch.folder() == Path(tempfile.gettempdir())
