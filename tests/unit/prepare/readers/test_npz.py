"""Tests the NumPy reader with common layouts, and with damaged or hostile files."""

from __future__ import annotations

import io
import zipfile
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.columns import split
from cyxnode.prepare.datasets import joining
from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers import npz
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.protocol.errors import LocalError

X = np.arange(40.0).reshape(10, 4)
Y = np.arange(10, dtype=np.uint8) % 3
SPLIT = (X[:7], Y[:7], X[7:], Y[7:])
LAYOUTS: dict[str, tuple[str, tuple[Any, ...]]] = {
    "x, y": ("x y", (X, Y)),
    "scikit-learn": ("X y", (X, Y)),
    "no names": ("arr_0 arr_1", (X, Y)),
    "targets first": ("labels images", (Y, X)),
    "keras": ("x_test x_train y_train y_test", (X[7:], X[:7], Y[:7], Y[7:])),
    "validation": ("x_train y_train x_validation y_validation", SPLIT),
    "val": ("X_train y_train X_val y_val", SPLIT),
    "three parts": ("x_train y_train x_val y_val x_test y_test", (*SPLIT, X[:1], Y[:1])),
    "part first": ("train_images train_labels test_images test_labels", SPLIT),
}


@pytest.mark.parametrize(("names", "arrays"), LAYOUTS.values(), ids=LAYOUTS)
@pytest.mark.parametrize("save", [np.savez, np.savez_compressed])
def test_common_layouts_are_recognised(tmp_path: Path, save: Any, names: str, arrays: tuple[Any, ...]) -> None:
    save(tmp_path / "data.npz", **dict(zip(names.split(), arrays, strict=True)))
    with pytest.warns(DataWarning, match="test set is left out") if len(arrays) == 6 else nullcontext():
        columns = load(tmp_path / "data.npz")
    assert list(columns) == ["x", "y"]
    assert np.array_equal(columns["x"], X)
    assert np.array_equal(columns["y"], Y)
    assert columns.held_out == (3 if "train" in names else 0)
    assert split(columns, 0.3)[0].rows == 7


def test_other_array_names_are_kept(tmp_path: Path) -> None:
    np.savez(tmp_path / "data.npz", input_ids=X.astype(int), attention_mask=X > 2, labels=Y)
    assert list(load(tmp_path / "data.npz")) == ["input_ids", "attention_mask", "y"]


@pytest.mark.parametrize("order", ["C", "F"])
def test_large_arrays_come_in_pieces(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, order: Any) -> None:
    np.savez(tmp_path / "data.npz", x=np.asarray(X.reshape(10, 2, 2), order=order), y=Y)
    np.save(tmp_path / "data.npy", X)
    monkeypatch.setattr(npz, "PIECE_MAX_BYTES", 125)
    for name, rows in (("data.npz", [3, 3, 3, 1]), ("data.npy", [3, 3, 3, 1])):
        assert [part.rows for part in pieces(tmp_path / name)] == rows
        assert np.array_equal(load(tmp_path / name)["x"].reshape(10, 4), X)


def write(path: Path, kind: str) -> None:
    match kind:
        case "pickle":
            np.savez(path, x=np.array([print] * 10, object), y=Y)
        case "lengths":
            np.savez(path, x=X, y=Y[:5])
        case "text":
            np.savez(path, x=np.array([["a"]] * 10), y=Y)
        case "both":
            np.savez(path, x=X, images=X)
        case "no training":
            np.savez(path, x_test=X, y_test=Y)
        case "half a split":
            np.savez(path, x_train=X, y_train=Y, x_test=X)
        case "one number":
            np.savez(path, x=3)
        case "nothing":
            np.savez(path)
        case "no zip":
            path.write_bytes(b"x" * 1000)
        case "empty":
            path.write_bytes(b"")
        case "bad member":
            with zipfile.ZipFile(path, "w") as archive:
                archive.writestr("x.npy", b"\x93NUMPY junk")
                archive.writestr("y.npy", b"")
        case "endless header":
            header = b"(" * 100 + b"\n"
            with zipfile.ZipFile(path, "w") as archive:
                archive.writestr("x.npy", b"\x93NUMPY\1\0" + len(header).to_bytes(2, "little") + header)
        case "no letters":
            np.savez(path, x=np.frombuffer(b"\xff" * 8, "<U1"))
        case "one huge example":
            buffer = io.BytesIO()
            np.lib.format.write_array_header_1_0(
                buffer, {"descr": "<f4", "fortran_order": False, "shape": (1, 1 << 40)}
            )
            with zipfile.ZipFile(path, "w") as archive:
                archive.writestr("x.npy", buffer.getvalue())
        case "too short":
            np.savez(path.with_suffix(".whole.npz"), x=X)
            with zipfile.ZipFile(path.with_suffix(".whole.npz")) as whole, zipfile.ZipFile(path, "w") as archive:
                archive.writestr("x.npy", whole.read("x.npy")[:-1])


REFUSED = {
    "pickle": "x holds objects",
    "lengths": "x has 10 examples and y has 5",
    "text": "'x' holds <U1",
    "both": "holds both 'x' and 'images'",
    "no training": "'x_test', 'y_test', which are not inputs with their targets",
    "half a split": "'x_train', 'y_train', 'x_test'",
    "one number": "a single number",
    "nothing": "holds nothing",
    "no zip": "not a zip file",
    "empty": "not a zip file",
    "bad member": "cannot be read",
    "endless header": "cannot be read",
    "no letters": "cannot be read",
    "one huge example": "4194304 MiB for each example",
    "too short": "is truncated",
}


@pytest.mark.parametrize(("kind", "message"), REFUSED.items())
def test_hostile_archives_are_refused_in_one_line(tmp_path: Path, kind: str, message: str) -> None:
    write(tmp_path / "data.npz", kind)
    with pytest.raises(LocalError, match=message) as caught:
        load(tmp_path / "data.npz")
    assert caught.value.field == str(tmp_path / "data.npz")
    assert "\n" not in str(caught.value)


def test_a_bomb_is_not_unpacked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(npz, "EXAMPLE_MAX_BYTES", 1 << 20)
    monkeypatch.setattr(npz, "PIECE_MAX_BYTES", 1 << 20)
    monkeypatch.setattr(joining, "DATASET_MAX_BYTES", 2 << 20)
    for order, message in (("C", "is too large"), ("F", "too large to convert from Fortran order")):
        np.savez_compressed(tmp_path / "data.npz", x=np.zeros((1000, 1000), order=order))  # type: ignore[call-overload]
        with pytest.raises(LocalError, match=message):
            load(tmp_path / "data.npz")


@given(st.integers(0, 700), st.binary(min_size=1, max_size=30))
def test_a_damaged_archive_raises_only_local_errors(
    tmp_path_factory: pytest.TempPathFactory, at: int, noise: bytes
) -> None:
    path = tmp_path_factory.getbasetemp() / "damaged.npz"
    np.savez(path, x=X[:2], y=Y[:2])
    data = path.read_bytes()
    path.write_bytes(data[:at] + noise + data[at + len(noise) :])
    with suppress(LocalError):
        load(path)
