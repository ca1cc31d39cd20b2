"""Blobs as memory: nobody can write through it, and no file stays open."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cyxnode.executor.data.mapped import bytes_of, map_file
from cyxnode.executor.sandbox.files import open_blobs
from cyxnode.protocol.errors import ExecutionFailed
from cyxnode.protocol.ports.machine import BlobFile


def test_a_file_is_seen_up_to_its_end_as_a_blob_and_closed(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"weights, and what the store keeps behind them")
    before = os.listdir("/proc/self/fd")
    seen = bytes_of(BlobFile(tmp_path / "blob", 7))
    assert bytes(seen) == b"weights" and seen.readonly  # type: ignore[union-attr]
    assert len(os.listdir("/proc/self/fd")) == len(before)
    (tmp_path / "blob").unlink()
    assert bytes(seen) == b"weights"


def test_blobs_are_handed_over_wherever_they_lie(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"on disk")
    blobs = b"in memory", BlobFile(tmp_path / "blob", 7), b""
    with open_blobs(blobs) as files:
        seen = [map_file(os.dup(file), len(blob)) for file, blob in zip(files, blobs, strict=True)]
    assert [bytes(one) for one in seen] == [b"in memory", b"on disk", b""]


def test_a_file_that_is_gone_or_cut_is_a_failed_execution(tmp_path: Path) -> None:
    (tmp_path / "blob").write_bytes(b"short")
    for blob in (BlobFile(tmp_path / "blob", 6), BlobFile(tmp_path / "none", 1)):
        with pytest.raises(ExecutionFailed, match="blob"):
            bytes_of(blob)
