"""Each kind of source against what the user's own code would get from it."""

from __future__ import annotations

import os
import warnings
from pathlib import Path

import datasets
import numpy as np
import pandas
import pyarrow
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image
from torch.utils.data import TensorDataset

from cyxnode.executor.data.columns import Columns, split
from cyxnode.prepare.datasets.dataset import Dataset, write_dataset
from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers import examples, npz, parquet, tables
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.prepare.readers.rows import blocks, body
from cyxnode.protocol.errors import LocalError


def saved(path: Path, write) -> Path:
    write(path)
    return path


SOURCES = {
    "dict": lambda frame, folder: {name: frame[name].to_numpy() for name in frame},
    "records": lambda frame, folder: frame.to_dict("records"),
    "generator": lambda frame, folder: iter(frame.to_dict("records")),
    "pandas": lambda frame, folder: frame,
    "arrow": lambda frame, folder: pyarrow.Table.from_pandas(frame),
    "hugging face": lambda frame, folder: datasets.Dataset.from_dict(frame.to_dict("list")),
    "csv": lambda frame, folder: saved(folder / "t.csv", frame.to_csv),
    "german csv": lambda frame, folder: saved(folder / "t.csv", lambda path: frame.to_csv(path, sep=";", decimal=",")),
    "parquet": lambda frame, folder: saved(folder / "t.parquet", lambda path: frame.to_parquet(path, row_group_size=5)),
    "npz": lambda frame, folder: saved(
        folder / "t.npz", lambda path: np.savez(path, **{name: frame[name].tolist() for name in frame})
    ),
}
ROWS = st.tuples(
    st.integers(-(10**6), 10**6).map(lambda number: number / 4),
    st.integers(-(2**40), 2**40),
    st.sampled_from(["owl", "bee", "Köln", "a, b", 'say "x"', "Zebra"]),
)


@pytest.mark.slow
@pytest.mark.parametrize("kind", SOURCES)
@settings(max_examples=12)
@given(rows=st.lists(ROWS, min_size=1, max_size=12), piece=st.integers(1, 5))
def test_every_row_is_the_sources_own(tmp_path_factory, kind: str, rows, piece: int) -> None:
    frame = pandas.DataFrame(rows, columns=["real", "whole", "name"], index=np.arange(len(rows))[::-1] ** 2)
    with pytest.MonkeyPatch.context() as patch:
        for module, limit in ((tables, "ROWS_MAX"), (parquet, "_ROWS_MAX"), (examples, "_PIECE_EXAMPLES")):
            patch.setattr(module, limit, piece)
        patch.setattr(blocks, "_BLOCK_CELLS", 4 * piece)
        patch.setattr(body, "TAIL_ROWS", 1)
        patch.setattr(npz, "PIECE_MAX_BYTES", 50 * piece)
        found = load(SOURCES[kind](frame, tmp_path_factory.getbasetemp()))
    assert found.classes == {"name": tuple(sorted(set(frame["name"])))}
    assert list(zip(found["real"], found["whole"], found.named("name", found["name"]), strict=True)) == rows


@given(st.lists(st.integers(-1, 2), min_size=1, max_size=9), st.lists(st.integers(-1, 2), min_size=1, max_size=3))
@settings(max_examples=15)
def test_declared_class_numbers_stay(train: list[int], test: list[int]) -> None:
    features = datasets.Features({"y": datasets.ClassLabel(names=["low", "medium", "high"])})
    splits = {name: datasets.Dataset.from_dict({"y": y}, features) for name, y in (("train", train), ("test", test))}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tables, "ROWS_MAX", 2)
        found = load(datasets.DatasetDict(splits))
    assert (found["y"].tolist(), found.classes["y"]) == (train + test, ("low", "medium", "high"))


def test_a_categorical_keeps_its_codes(tmp_path: Path) -> None:
    frame = pandas.DataFrame({"y": pandas.Categorical(["high", "low"], ["low", "medium", "high"], ordered=True)})
    for source in (frame, saved(tmp_path / "t.parquet", frame.to_parquet), frame.assign(y=frame.y.cat.as_unordered())):
        assert load(source)["y"].tolist() == frame["y"].cat.codes.tolist() == [2, 0]


def test_a_class_of_the_validation_set_shifts_no_number() -> None:
    splits = {name: datasets.Dataset.from_dict({"y": y}) for name, y in (("train", ["b", "c"]), ("test", ["a", "c"]))}
    with pytest.warns(DataWarning, match="'y' has a only in the validation set"):
        assert load(datasets.DatasetDict(splits))["y"].tolist() == [0, 1, 2, 1]


def test_the_format_of_a_hugging_face_dataset_holds() -> None:
    dataset = datasets.Dataset.from_dict({"a": [1.0, 2.0], "b": [3, 4]})
    doubled = dataset.with_transform(lambda batch: {"a": [2 * one for one in batch["a"]]})
    assert load(doubled)["a"].tolist() == [doubled[0]["a"], doubled[1]["a"]] == [2, 4]
    assert list(load(dataset.with_format("torch", columns=["b"]))) == ["b"]


def test_a_tensor_dataset_keeps_types_and_bits() -> None:
    tensors = torch.rand(300, 2, 2, dtype=torch.float64), torch.rand(300) > 0.5, torch.rand(300).bfloat16()
    found = load(TensorDataset(*tensors))
    assert [one.tobytes() for one in found.values()] == [one.view(torch.uint8).numpy().tobytes() for one in tensors]


def test_rows_of_one_place_are_split_together() -> None:
    train, validation = split(Columns({"x": np.arange(30)}, places=np.arange(30) // 3))
    assert validation.rows == 6 and not set(train.places) & set(validation.places)


def image_folder(root: Path) -> tuple[list[str], list[tuple[Path, int]]]:
    """torchvision's ImageFolder, from its documentation: classes are the sub-folders, sorted; the samples of a class
    are the files with a picture's extension in a sorted walk that follows links."""
    extensions = (".jpg", ".jpeg", ".png", ".ppm", ".bmp", ".pgm", ".tif", ".tiff", ".webp")
    classes = sorted(entry.name for entry in os.scandir(root) if entry.is_dir())
    return classes, [
        (Path(folder, name), number)
        for number, label in enumerate(classes)
        for folder, _, names in sorted(os.walk(root / label, followlinks=True))
        for name in sorted(names)
        if name.lower().endswith(extensions)
    ]


PICTURES = st.tuples(
    st.sampled_from(["", "", "a", "a/b", "a-b", "train"]),
    st.sampled_from(["1.png", "10.PNG", "2.bmp", "b.tiff", "c.jpg"]),
    st.sampled_from(["RGB", "L"]),
)


@settings(max_examples=25)
@given(
    st.dictionaries(
        st.sampled_from(["train", "Zebra", "10", "9", "bus", "é"]), st.lists(PICTURES, max_size=3), min_size=1
    ),
    st.booleans(),
)
def test_a_folder_is_read_as_by_image_folder(tmp_path_factory, classes, linked: bool) -> None:
    root = tmp_path_factory.mktemp("root")
    elsewhere = tmp_path_factory.mktemp("other")
    noise = np.random.default_rng(0)
    for label, pictures in {**classes, "car": []}.items():
        folder = (elsewhere if linked and label < "c" else root) / label
        for inner, name, mode in [("", "0.png", "RGB"), *pictures]:
            (folder / inner).mkdir(parents=True, exist_ok=True)
            Image.fromarray(noise.integers(256, size=(3, 4, 3), dtype=np.uint8)).convert(mode).save(
                folder / inner / name
            )
        if folder.parent != root:
            (root / label).symlink_to(folder)
    names, samples = image_folder(root)
    found = load(root)
    assert (list(found.classes["y"]), found["y"].tolist()) == (names, [number for _, number in samples])
    for x, (path, _) in zip(found["x"], samples, strict=True):
        with Image.open(path) as image:
            assert np.array_equal(x, np.moveaxis(np.asarray(image.convert("RGB")), -1, 0))


def test_what_a_folder_leaves_out_is_named_and_stored(tmp_path: Path) -> None:
    for name in ("cat/1.png", "cat/2.jfif", "cat/.ipynb_checkpoints/1.png"):
        (tmp_path / "pets" / name).parent.mkdir(parents=True, exist_ok=True)
        Image.new("L", (2, 2)).save(tmp_path / "pets" / name)
    (tmp_path / "pets/bird").mkdir()
    (tmp_path / "pets/cat/loop").symlink_to(tmp_path / "pets")
    write_dataset(tmp_path / "kept", pieces(tmp_path / "pets"))
    with pytest.warns(DataWarning, match=r"cat/\.ipynb_checkpoints, cat/loop, bird/"):
        assert load(Dataset(tmp_path / "kept")).rows == 2


@pytest.mark.parametrize("mode", ["RGBA", "LA", "P"])
def test_transparent_pictures_are_put_on_white(tmp_path: Path, mode: str) -> None:
    stroke = Image.new("RGBA", (2, 1))
    stroke.putpixel((0, 0), (0, 0, 0, 255))
    stroke.convert(mode).save(tmp_path / "1.png")
    with pytest.warns(DataWarning, match=r"white background, first .*1\.png"):
        assert load(tmp_path)["x"][0, 0].tolist() == [[0, 255]]


def in_both_forms(cells: list[str], folder: Path):
    frame = pandas.DataFrame({"amount": cells, "y": 0})
    return frame, saved(folder / "t.csv", lambda path: frame.to_csv(path, index=False))


@pytest.mark.parametrize(
    "cells",
    [
        "5.0 broken 8.5 broken broken",
        "1.2 <0.5 10.5 <0.5",
        "1 3+ 2",
    ],
)
def test_quantities_never_become_classes_unless_asked(tmp_path: Path, cells: str) -> None:
    for source in in_both_forms(cells.split(), tmp_path):
        with pytest.raises(LocalError, match=r"'amount' has numbers, but .* in (row 2|line 3) .*categorical="):
            load(source)
        found = load(source, categorical=["amount"])
        assert found.named("amount", found["amount"]).tolist() == cells.split()


@pytest.mark.parametrize("cells", ["1st 2nd 3rd", "A B C 1", "A1 B2 7", "18-25 26-35", "a A"])
def test_names_with_digits_are_classes(tmp_path: Path, cells: str) -> None:
    for source in in_both_forms(cells.split(), tmp_path):
        assert load(source).classes == {"amount": tuple(sorted(cells.split()))}


def test_numbers_stored_as_text_are_numbers() -> None:
    frame = pandas.DataFrame({"a": ["9", "10.5", "100"], "y": ["1", "2", "1"]})
    with pytest.warns(DataWarning, match="'a' holds numbers as text"):
        found = load(frame, target="y")
    assert (found["x"].tolist(), found.classes) == ([[9], [10.5], [100]], {"y": ("1", "2")})


@pytest.mark.parametrize(
    "spelled", ["FLAT", "flat.", "\N{FULLWIDTH LATIN SMALL LETTER F}lat", "flat\N{ZERO WIDTH SPACE}"]
)
def test_two_spellings_of_a_class_are_named(tmp_path: Path, spelled: str) -> None:
    for source in in_both_forms(["flat", "house", spelled], tmp_path):
        with pytest.warns(DataWarning, match=r"(row 3|line 4)\), which become two classes"):
            load(source)


CSV_FILES = {
    "no header, with text": ("5.1,3.5,ash\n4.9,3.0,birch\n4.7,3.2,ash\n", "column_1", [5.1, 4.9, 4.7], False),
    "no header, a text once": ("5.1,3.5,oak\n4.9,3.0,ash\n", "column_1", [5.1, 4.9], True),
    "years": ("land,2020,2021\nPeru,1.5,2\nChad,3,4\n", "2020", [1.5, 3], True),
    "a word above numbers": ("7,age\n1,30\n2,40\n", "7", [1, 2], False),
    "an array of pandas": ("0,1,2\n1.5,2,3\n", "0", [1.5], True),
    "commas in names": ("width, cm;height, cm\n1,5;2,5\n", "width, cm", [1.5], False),
    "three decimals": ("a;b\n1.200;0.5\n3.125;1.25\n", "a", [1.2, 3.125], False),
    "a typeset minus": ("a,b\n\N{MINUS SIGN}1.5,0\n", "a", [-1.5], False),
}


@pytest.mark.parametrize(("text", "name", "values", "doubtful"), CSV_FILES.values(), ids=CSV_FILES)
def test_headers_and_numbers_of_a_csv_file(tmp_path: Path, text: str, name: str, values, doubtful: bool) -> None:
    (tmp_path / "t.csv").write_text(text, encoding="utf-8")
    with warnings.catch_warnings(record=True, action="always") as caught_warnings:
        assert load(tmp_path / "t.csv")[name].tolist() == pytest.approx(values)
    assert ["line 1 is read as" in str(one.message) for one in caught_warnings] == [True] * doubtful


@pytest.mark.parametrize("text", ["price;rooms\n1.200;2\n12500;3\n", "price;rooms\n1.200;2\n95000;3\n1.234;4\n"])
def test_an_ambiguous_thousands_separator_is_refused(tmp_path: Path, text: str) -> None:
    (tmp_path / "t.csv").write_text(text)
    with pytest.raises(LocalError, match=r"'1\.200' in line 2: is its point the decimal point\? .*1\.2000 .* 1200"):
        load(tmp_path / "t.csv")
    (tmp_path / "t.csv").write_text(text.replace("1.200", "1.2000"))
    assert load(tmp_path / "t.csv")["price"][0] == np.float32(1.2)
