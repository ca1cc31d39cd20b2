"""Tables of pandas, pyarrow and Hugging Face, and Parquet files."""

from __future__ import annotations

import decimal
import io
from pathlib import Path
from typing import Any

import datasets
import numpy as np
import pandas
import pyarrow
import pytest
from PIL import Image
from pyarrow import parquet

from cyxnode.executor.data.columns import Columns, split
from cyxnode.prepare.readers import parquet as parquet_source
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.protocol.errors import LocalError

FRAME = pandas.DataFrame(
    {
        "area": [50.5, None, 33.0],
        "rooms": [2, 3, 1],
        "town": ["Ulm", "Bonn", "Ulm"],
        "kind": pandas.Categorical(["flat", "house", "flat"]),
        "sold": [True, False, True],
        "near": [[1, 2], [3, 4], [5, 6]],
        "price": [decimal.Decimal("1.5")] * 3,
    }
)


def check(columns: Columns) -> None:
    assert columns["rooms"].tolist() == [2, 3, 1]
    assert np.array_equal(columns["area"], np.array([50.5, np.nan, 33], np.float32), equal_nan=True)
    assert columns.classes == {"town": ("Bonn", "Ulm"), "kind": ("flat", "house")}
    assert columns["town"].tolist() == [1, 0, 1]
    assert (columns["sold"].tolist(), columns["near"].tolist()) == ([1, 0, 1], [[1, 2], [3, 4], [5, 6]])
    assert columns["price"].dtype == np.float32


def test_one_table_in_many_libraries(tmp_path: Path) -> None:
    table = pyarrow.Table.from_pandas(FRAME)
    parquet.write_table(table, tmp_path / "homes.parquet")
    for source in (FRAME, FRAME.set_index(FRAME["rooms"] + 7), table, tmp_path / "homes.parquet"):
        check(load(source))
    check(load(datasets.Dataset.from_pandas(FRAME.drop(columns="kind").assign(kind=["flat", "house", "flat"]))))
    assert load(tmp_path / "homes.parquet", target="town", inputs=["rooms", "sold"])["x"].shape == (3, 2)


def test_a_large_file_comes_in_pieces_that_agree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    parquet.write_table(pyarrow.Table.from_pandas(FRAME), tmp_path / "homes.parquet")
    monkeypatch.setattr(parquet_source, "_ROWS_MAX", 2)
    parts = list(pieces(tmp_path / "homes.parquet"))
    assert [part.rows for part in parts] == [2, 1]
    assert parts[0].classes == parts[1].classes
    check(load(tmp_path / "homes.parquet"))


def labelled(rows: int) -> datasets.Dataset:
    """Pictures and their classes, as hubs have them."""
    label = datasets.ClassLabel(names=["zero", "one", "two"])
    features = datasets.Features({"image": datasets.Image(), "label": label})
    pictures = [Image.fromarray(np.full((6, 5), row, np.uint8)) for row in range(rows)]
    return datasets.Dataset.from_dict({"image": pictures, "label": [row % 2 for row in range(rows)]}, features=features)


def test_pictures_and_names_of_classes(tmp_path: Path) -> None:
    whole = labelled(4)
    whole.to_parquet(tmp_path / "digits.parquet")
    for source in (whole, tmp_path / "digits.parquet"):
        columns = load(source, target="label")
        assert (columns["x"].shape, columns["x"].dtype) == ((4, 1, 6, 5), np.uint8)
        assert columns["x"][:, 0, 0, 0].tolist() == [0, 1, 2, 3]
        assert (columns["y"].tolist(), columns.classes) == ([0, 1, 0, 1], {"y": ("zero", "one", "two")})
    assert load(whole, size=8)["image"].shape == (4, 1, 8, 8)


def test_a_dataset_with_parts_keeps_its_split() -> None:
    parts = datasets.DatasetDict({"test": labelled(2), "train": labelled(5)})
    columns = load(parts, target="label")
    train, validation = split(columns)
    assert validation is not None
    assert (train.rows, validation.rows) == (5, 2)
    with pytest.raises(LocalError, match="give one of them"):
        load(datasets.DatasetDict({"test": labelled(2)}))


def test_a_stream_of_hugging_face() -> None:
    assert load(labelled(3).to_iterable_dataset())["image"].shape == (3, 1, 6, 5)


def damaged(path: Path) -> Path:
    buffer = io.BytesIO()
    parquet.write_table(pyarrow.Table.from_pandas(FRAME), buffer)
    path.write_bytes(buffer.getvalue()[:-9])
    return path


def pictured(*pictures: Any) -> pyarrow.Table:
    kind = pyarrow.struct([("bytes", pyarrow.binary()), ("path", pyarrow.string())])
    return pyarrow.table({"image": pyarrow.array(pictures, kind)})


def test_a_file_chooses_none_of_its_readers_pictures(tmp_path: Path) -> None:
    """What is trained on goes to strangers, and one of them may have written the file."""
    Image.new("L", (4, 4)).save(tmp_path / "passport.png")
    parquet.write_table(pictured({"path": str(tmp_path / "passport.png")}), tmp_path / "a.parquet")
    with pytest.raises(LocalError, match="without the bytes of its image"):
        load(tmp_path / "a.parquet")
    own = datasets.Dataset.from_dict({"image": [str(tmp_path / "passport.png")]}).cast_column("image", datasets.Image())
    assert load(own)["image"].shape == (1, 1, 4, 4)


def test_malformed_parquet_metadata_is_ignored(tmp_path: Path) -> None:
    noted = pyarrow.table({"a": [1]}).replace_schema_metadata({"huggingface": "[" * 100_000})
    parquet.write_table(noted, tmp_path / "a.parquet")
    assert load(tmp_path / "a.parquet")["a"].tolist() == [1]


def test_lists_may_be_empty() -> None:
    assert load(pyarrow.table({"a": [[1], [2]], "b": pyarrow.array([[], []], pyarrow.list_(pyarrow.int64()))}))[
        "b"
    ].shape == (2, 0)


def test_equal_numbers_take_little_room_on_the_disk_alone(tmp_path: Path) -> None:
    wide = pyarrow.FixedSizeListArray.from_arrays(pyarrow.array(np.zeros(20 << 20, np.uint8)), 5 << 20)
    parquet.write_table(pyarrow.table({"a": wide}), tmp_path / "a.parquet")
    assert [part.rows for part in pieces(tmp_path / "a.parquet")] == [1] * 4


REFUSED: dict[str, tuple[Any, str]] = {
    "mixed": (pandas.DataFrame({"a": [1, 2, "x"]}), "'a' has '1' in row 1, and 'x' in row 3"),
    "one name twice": (pandas.DataFrame([[1, 2]], columns=["a", "a"]), "two columns named 'a'"),
    "one name twice in a table": (pyarrow.table([[1], [2]], names=["a", "a"]), "two columns named 'a'"),
    "no picture": (pictured(None), "without the bytes of its image"),
    "durations": (pandas.DataFrame({"a": pandas.to_timedelta(["1 day"])}), "'a' holds duration"),
    "ragged": (pandas.DataFrame({"a": [[1, 2], [3, 4], [5]]}), "'a' has 1 numbers in row 3, and 2 before"),
    "unread": (pandas.DataFrame({"a": [None, None]}), "'a' holds null"),
    "no rows": (pandas.DataFrame({"a": []}), "no examples"),
    "no lists": (pyarrow.table({"a": pyarrow.array([], pyarrow.list_(pyarrow.int64()))}), "no examples"),
}


@pytest.mark.parametrize(("source", "message"), REFUSED.values(), ids=REFUSED)
def test_refusals_name_column_and_row(source: Any, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        load(source)


def test_damaged_and_missing_files(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="cannot be read"):
        load(damaged(tmp_path / "a.parquet"))
    with pytest.raises(LocalError, match="does not exist"):
        load(tmp_path / "b.parquet")
