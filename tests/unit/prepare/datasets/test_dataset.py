"""Stored datasets round-trip, and damage is detected."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.columns import Columns, split
from cyxnode.prepare.datasets.dataset import MANIFEST, Dataset, write_dataset
from cyxnode.prepare.datasets.joining import join
from cyxnode.prepare.datasets.manifest import Manifest, decode_manifest, encode_manifest
from cyxnode.protocol.envelope.cid import cid_of
from cyxnode.protocol.errors import LocalError

ROWS = 23
COLUMNS = Columns(
    {
        "x": np.arange(ROWS * 6, dtype=np.float32).reshape(ROWS, 2, 3),
        "mask": np.arange(ROWS * 2).reshape(ROWS, 2) % 3 == 0,
        "y": np.arange(ROWS) % 2,
    },
    "owls.csv",
    {"y": ("bee", "owl")},
    held_out=5,
    as_tuple=True,
)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A dataset that came in three pieces."""
    train, validation = split(COLUMNS)
    assert validation is not None
    write_dataset(
        tmp_path / "owls", [train.take(slice(3)), train.take(slice(3, None)), replace(validation, held_out=5)]
    )
    return tmp_path / "owls"


def test_a_stored_dataset_round_trips(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    dataset = Dataset(folder)
    monkeypatch.setattr("cyxnode.prepare.datasets.dataset.PIECE_MAX_BYTES", 4 * dataset.manifest.size // 23)
    manifest = dataset.manifest
    assert [cid_of(path.read_bytes()) for path in sorted(folder.glob("*.column"))] == [
        column.cid for column in manifest.columns
    ]
    assert manifest.splits == {"train": (0, 18), "validation": (18, 23)}
    whole = dataset.columns()
    assert whole == COLUMNS
    assert (whole.held_out, whole.as_tuple, whole.source) == (5, True, "owls.csv")
    pieces = list(dataset.pieces())
    assert [piece.rows for piece in pieces] == [4, 4, 4, 4, 4, 3]
    assert join(pieces) == COLUMNS
    assert [path.name for path in folder.parent.iterdir()] == ["owls"]


def test_empty_text_cells_count_as_missing(tmp_path: Path) -> None:
    columns = Columns({"town": np.array([0, 2, 0, 1, 2])}, classes={"town": ("", "<NA>", "Ulm")})
    manifest = write_dataset(tmp_path / "some", [columns.take(slice(1)), columns.take(slice(1, None))])
    assert manifest.columns[0].statistics.missing == 3


def test_statistics_skip_missing_values(tmp_path: Path) -> None:
    numbers = np.array([1e9, np.nan, 1e9 + 64, np.inf], np.float32)
    bits = np.full(4, 0x3FC0, "<u2").view([("bfloat16", "<u2")])
    columns = Columns({"a": numbers, "b": np.full(4, np.nan), "c": bits, "d": np.full(4, 1j, np.complex64)})
    manifest = write_dataset(tmp_path / "some", [columns.take(slice(1)), columns.take(slice(1, None))])
    found = {column.name: column.statistics for column in manifest.columns}
    a = found["a"]
    b = found["b"]
    c = found["c"]
    d = found["d"]
    assert (a.least, a.most, a.mean, a.deviation, a.missing) == (1e9, 1e9 + 64, 1e9 + 32, 32, 2)
    assert (b.mean, b.missing) == (None, 4)
    assert (c.mean, c.deviation, d.mean) == (1.5, 0, None)


def test_a_failed_write_leaves_no_files(folder: Path) -> None:
    before = sorted(folder.parent.rglob("*"))
    with pytest.raises(LocalError, match="cannot be written"):
        write_dataset(folder, [COLUMNS])
    late = replace(COLUMNS, classes={"y": ("bee", "cow")})
    for pieces, message in (([], "no examples"), ([COLUMNS, late], "first appear late in the data")):
        with pytest.raises(LocalError, match=message):
            write_dataset(folder.with_name("other"), pieces)
    with pytest.raises(LocalError, match="continues as"):
        write_dataset(folder.with_name("other"), [COLUMNS, Columns({**COLUMNS, "x": COLUMNS["y"]})])
    assert sorted(folder.parent.rglob("*")) == before


def flip(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[-1] ^= 1
    path.write_bytes(data)


DAMAGE: dict[str, tuple[Callable[[Path], Any], str]] = {
    "bit": (flip, "has changed since it was added"),
    "cut": (lambda path: path.write_bytes(path.read_bytes()[:-1]), "has 45 bytes and not 46"),
    "gone": (lambda path: path.unlink(), "No such file"),
    "led elsewhere": (lambda path: path.symlink_to(path.rename(path.with_suffix(".key"))), "symbolic links"),
}


@pytest.mark.parametrize(("damage", "message"), DAMAGE.values(), ids=DAMAGE)
def test_damage_is_found_and_named(folder: Path, damage: Callable[[Path], Any], message: str) -> None:
    Dataset(folder).verify()
    damage(folder / "0001.column")
    with pytest.raises(LocalError, match=rf"0001\.column .*{message}"):
        Dataset(folder).verify()


def test_a_missing_folder_is_refused(folder: Path) -> None:
    with pytest.raises(LocalError, match="is not a dataset"):
        Dataset(folder / "nothing")


def lie(manifest: Manifest, change: Callable[[Any], Any]) -> bytes:
    document = json.loads(encode_manifest(manifest))
    change(document)
    return json.dumps(document).encode()


LIES: dict[str, tuple[Callable[[Any], Any], str]] = {
    "type": (lambda it: it["columns"][0].update(dtype="object"), "an unknown dtype"),
    "twice": (lambda it: it["columns"].append(it["columns"][0]), "the same name"),
    "split": (lambda it: it["splits"].update(train=[0, 24]), "rows that do not exist"),
    "size": (lambda it: it["columns"][0].update(shape=[1 << 39, 1 << 39]), "exceed the maximum dataset size"),
    "negative": (lambda it: it["columns"][0].update(shape=[-1]), ">= 0"),
    "hook": (lambda it: it.update(hook="os"), "unknown field"),
}


@pytest.mark.parametrize(("change", "message"), LIES.values(), ids=LIES)
def test_an_inconsistent_manifest_is_refused(folder: Path, change: Callable[[Any], Any], message: str) -> None:
    manifest = Dataset(folder).manifest
    assert decode_manifest(encode_manifest(manifest)) == manifest
    with pytest.raises(LocalError, match=message):
        decode_manifest(lie(manifest, change))


@given(st.binary(max_size=60), st.integers(0, 2_000))
def test_damaged_manifests_raise_only_local_errors(
    tmp_path_factory: pytest.TempPathFactory, noise: bytes, place: int
) -> None:
    folder = tmp_path_factory.getbasetemp() / "manifests"
    if not folder.exists():
        write_dataset(folder, [COLUMNS])
    good = (folder / MANIFEST).read_bytes()
    for data in (noise, good[:place] + noise + good[place + len(noise) :]):
        with suppress(LocalError):
            decode_manifest(data)
