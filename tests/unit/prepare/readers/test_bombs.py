"""Small files that stand for huge data. Each gets one line, in a process that cannot take more than 256 MiB."""

from __future__ import annotations

import json
import struct
import subprocess
import sys
import zipfile
from pathlib import Path

import numpy as np
import pyarrow
import pytest
from pyarrow import parquet

MIB = 1024**2
READER = """
import json, resource, sys
import psutil, pyarrow.parquet, pyarrow.compute, pandas
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

resource.setrlimit(resource.RLIMIT_DATA, (psutil.Process().memory_info().data + (256 << 20),) * 2)
for path in sys.argv[1:]:
    try:
        load(path)
    except LocalError as error:
        print(json.dumps([path, str(error)]))
"""


def repeated_groups(table: pyarrow.Table, count: int):
    def write(path: Path) -> None:
        with parquet.ParquetWriter(path, table.schema, compression="zstd", store_schema=False) as writer:
            for _ in range(count):
                writer.write_table(table)

    return write


def parquet_of(column):
    return lambda path: repeated_groups(pyarrow.table({"a": column()}), 1)(path)


def lists(*offsets: int):
    return parquet_of(lambda: pyarrow.ListArray.from_arrays(offsets, np.zeros(offsets[-1], np.int8)))


def one_text(length: int, rows: int):
    return parquet_of(lambda: pyarrow.DictionaryArray.from_arrays(np.zeros(rows, np.int8), ["x" * length]))


def npy_header(shape: str) -> bytes:
    text = f"{{'descr': '<f4', 'fortran_order': False, 'shape': {shape}}}".encode()
    return b"\x93NUMPY\x01\x00" + struct.pack("<H", len(text)) + text


def zipped(data: bytes):
    def write(path: Path) -> None:
        with zipfile.ZipFile(path, "w") as archive:
            archive.writestr("x.npy", data)

    return write


LONG_HEADER = b"\x93NUMPY\x02\x00" + struct.pack("<I", 2**32 - 1) + b"{" * 100
BOMBS = {
    "unnamed.csv": (
        lambda path: path.write_text("," * 1_000_000 + "a\n" + "1," * 1_000_000 + "1\n"),
        "1000001 columns",
    ),
    "trailing.csv": (lambda path: path.write_text("a" + "," * 1_000_000 + "\n" + "1," * 1_000_000), "1000000 columns"),
    "endless line.csv": (lambda path: path.write_text("a,b\n" + "," * (40 * MIB)), "line 2 cannot be read"),
    "endless record.csv": (lambda path: path.write_text("a,b\n" + '"\n",' * (2 * MIB)), "line 2 cannot be read"),
    "rows.parquet": (lambda path: repeated_groups(pyarrow.table({"a": np.zeros(MIB)}), 11)(path), "11534336 rows"),
    "one list.parquet": (lists(0, 9 * MIB), "rows that take 72 MiB each"),
    "one long list.parquet": (lists(*[0] * 1000, 9 * MIB), "lists of different lengths"),
    "one text.parquet": (one_text(40 * MIB, 1), "long texts"),
    "repeated text.parquet": (one_text(MIB // 4, 4_000), "texts, not classes"),
    "header.npy": (lambda path: path.write_bytes(LONG_HEADER), "header of 4294967295 bytes"),
    "header.npz": (zipped(LONG_HEADER), "header of 4294967295 bytes"),
    "empty rows.npy": (lambda path: path.write_bytes(npy_header(f"({10**15}, 0)")), "too large"),
    "negative.npy": (lambda path: path.write_bytes(npy_header("(1, -1)")), "has the shape"),
}


@pytest.mark.slow
def test_each_bomb_is_refused_in_one_line(tmp_path: Path) -> None:
    for name, (write, _) in BOMBS.items():
        write(tmp_path / name)
    done = subprocess.run(
        [sys.executable, "-c", READER, *BOMBS], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    errors = dict(map(json.loads, done.stdout.splitlines()))
    for name, (_, expected) in BOMBS.items():
        assert expected in errors[name] and "\n" not in errors[name] and len(errors[name]) < 300
