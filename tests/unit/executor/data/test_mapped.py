"""Memory-mapped blobs are read-only and keep no file open."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cyxnode.executor.data.mapped import bytes_of, map_file
from cyxnode.executor.sandbox.files import open_blobs
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.ports.machine import BlobFile


def test_a_blob_is_mapped_to_its_length_and_its_file_is_closed(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"weights, and what the store keeps behind them")
    before = os.listdir("/proc/self/fd")
    view = bytes_of(BlobFile(tmp_path / "blob", 7))
    assert bytes(view) == b"weights" and view.readonly  # type: ignore[union-attr]
    assert len(os.listdir("/proc/self/fd")) == len(before)
    (tmp_path / "blob").unlink()
    assert bytes(view) == b"weights"


def test_blobs_in_memory_and_on_disk_are_passed_as_descriptors(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"on disk")
    blobs = b"in memory", BlobFile(tmp_path / "blob", 7), b""
    with open_blobs(blobs) as files:
        views = [map_file(os.dup(file), len(blob)) for file, blob in zip(files, blobs, strict=True)]
    assert [bytes(one) for one in views] == [b"in memory", b"on disk", b""]


def test_a_missing_or_truncated_file_fails_the_execution(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"short")
    for blob in (BlobFile(tmp_path / "blob", 6), BlobFile(tmp_path / "none", 1)):
        with pytest.raises(ExecutionFailed, match="blob"):
            bytes_of(blob)
