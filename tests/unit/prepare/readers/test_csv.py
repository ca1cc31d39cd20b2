"""Tests the CSV reader: type inference, dialects, and errors that name the column and line."""

from __future__ import annotations

import csv
import io
import math
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.executor.data.columns import Columns, blob
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.prepare.readers.rows import blocks, body
from cyxnode.protocol.errors import LocalError

TABLE = """area,rooms,town,price
50.5,2,Ulm,100
70,3,Bonn,150.5
81.25,4,Ulm,200
33,1,Trier,90
"""


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "homes.csv"


def read(path: Path, text: str, encoding: str = "utf-8") -> Columns:
    path.write_bytes(text.encode(encoding))
    return load(path)


def test_column_types_are_inferred_from_the_cells(path: Path) -> None:
    columns = read(path, TABLE)
    assert {name: str(array.dtype) for name, array in columns.items()} == {
        "area": "float32",
        "rooms": "int64",
        "town": "int64",
        "price": "float32",
    }
    assert columns["area"].tolist() == [50.5, 70, 81.25, 33]
    assert columns.classes == {"town": ("Bonn", "Trier", "Ulm")}
    assert columns["town"].tolist() == [2, 0, 2, 1]
    assert columns.place(2) == "line 4"


def test_a_target_makes_x_and_y(path: Path) -> None:
    read(path, TABLE)
    columns = load(path, target="town", inputs=["rooms", "area"])
    assert columns["x"].tolist() == [[2, 50.5], [3, 70], [4, 81.25], [1, 33]]
    assert (columns["y"].tolist(), columns.classes) == ([2, 0, 2, 1], {"y": ("Bonn", "Trier", "Ulm")})
    assert load(path, target="price")["x"].shape == (4, 3)


FORMS = {
    "byte order mark": (TABLE, "utf-8-sig"),
    "utf-16": (TABLE, "utf-16"),
    "windows": (TABLE.replace("\n", "\r\n"), "utf-8"),
    "old mac": (TABLE.replace("\n", "\r"), "utf-8"),
    "tabs": (TABLE.replace(",", "\t"), "utf-8"),
    "semicolons": (TABLE.replace(",", ";"), "utf-8"),
    "decimal commas": (TABLE.replace(",", ";").replace(".", ","), "utf-8"),
    "excel's hint": ("sep=;\n" + TABLE.replace(",", ";"), "utf-8"),
    "spaces": (TABLE.replace(",", " , "), "utf-8"),
    "quotes": ('"' + TABLE.strip().replace(",", '","').replace("\n", '"\n"') + '"', "utf-8"),
    "blank lines": (TABLE.replace("\n", "\n\n  \n"), "utf-8"),
    "bare separators": (TABLE + ",,,\n,,,\n", "utf-8"),
    "index": ("".join(f"{at or ''},{line}\n" for at, line in enumerate(TABLE.splitlines())), "utf-8"),
    "empty column": (TABLE.replace("\n", ",\n"), "utf-8"),
    "exponents": (TABLE.replace("50.5", "5.05e1"), "utf-8"),
}


@pytest.mark.parametrize(("text", "encoding"), FORMS.values(), ids=FORMS)
def test_dialects_and_encodings_give_the_same_table(path: Path, text: str, encoding: str) -> None:
    assert read(path, text, encoding) == read(path, TABLE)


REFUSED = {
    "a word among numbers": (TABLE.replace("81.25", "about 81"), "'area' has numbers, but 'about 81' in line 4"),
    "a comma of two meanings": ("a;b\n1;1,200\n2;2,400\n", "'b' has '1,200' in line 2: is its comma"),
    "short line": (TABLE.replace("33,1,", "33,"), "line 5 has 3 cells, the first line of the table has 4"),
    "long line": (TABLE.replace("33,1,", "33,1,1,"), "line 5 has 5 cells"),
    "empty": ("\n\n", "is empty"),
    "header only": ("a,b\n", "no examples"),
    "open quote": ('a,b\n1,"2\n' + "3,4\n" * 50_000, "line 2 cannot be read"),
    "prose": ("a,b\n" + f"1,{'word ' * 60}\n2,x\n3,y\n", "'b' holds texts, not classes"),
}


@pytest.mark.parametrize(("text", "message"), REFUSED.values(), ids=REFUSED)
def test_refusals_name_file_column_and_line(path: Path, text: str, message: str) -> None:
    with pytest.raises(LocalError, match=message) as caught:
        read(path, text)
    assert caught.value.field == str(path)
    assert caught.value.fix


def test_missing_numbers_are_found_when_they_are_used(path: Path) -> None:
    columns = read(path, TABLE.replace("70,3", "n/a,"))
    assert math.isnan(columns["area"][1])
    assert columns["rooms"].dtype == np.float32
    with pytest.raises(LocalError, match="'area' has a missing value in line 3"):
        blob(columns)
    assert load(path, target="price", inputs=["town"])["x"].shape == (4, 1)


def test_a_point_begins_the_decimals(path: Path) -> None:
    columns = read(path, "a\tb\n950\t1.200\n1.234\t2.500\n2.501\t3.125\n")
    assert (columns["a"][1], columns["b"][0]) == (np.float32(1.234), np.float32(1.2))
    assert read(path, "a,b\n9,1\n1.234,0.125\n2.125,2.500\n0.5,1\n").notes == ()


def test_dates_with_points_are_not_malformed_numbers(path: Path) -> None:
    with pytest.warns(UserWarning, match="'day' has dates"):
        assert read(path, "day;b\n04.03.2024;1\n05.03.2024;2\n").rows == 2


def test_class_names_are_unicode_normalised(path: Path) -> None:
    text = TABLE.replace("Ulm", "Köln", 1).replace("Ulm", "Ko\u0308ln")
    assert read(path, text).classes == {"town": ("Bonn", "Köln", "Trier")}


def test_integers_beyond_64_bits_are_codes(path: Path) -> None:
    assert read(path, "a,b\n12345678901234567890,-3\n1,+4\n").classes == {"a": ("1", "12345678901234567890")}
    assert load(path)["b"].tolist() == [-3, 4]


def test_codes_are_not_numbers(path: Path) -> None:
    assert read(path, "code,y\n1_2,0\n12,1\n1_3,0\n").classes == {"code": ("12", "1_2", "1_3")}


def test_a_header_can_be_missing(path: Path) -> None:
    columns = read(path, "5,0.5\n7,1.5\n")
    assert (list(columns), columns["column_1"].tolist()) == (["column_1", "column_2"], [5, 7])


def test_unknown_columns_are_answered_with_those_that_exist(path: Path) -> None:
    read(path, TABLE)
    for choice in ({"target": "cost"}, {"target": "price", "inputs": ["cost"]}):
        with pytest.raises(LocalError, match=r"no column 'cost' \(fix: it has area, rooms, town"):
            load(path, **choice)


def test_large_files_come_in_pieces_that_agree(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = read(path, TABLE)
    monkeypatch.setattr(blocks, "_BLOCK_CELLS", 4)
    monkeypatch.setattr(body, "TAIL_ROWS", 1)
    parts = list(pieces(path))
    assert [part.rows for part in parts] == [1] * 4
    assert {part.classes["town"] for part in parts} == {whole.classes["town"]}
    assert load(path) == whole


def test_an_overflowing_number_is_reported_with_its_line(path: Path) -> None:
    with pytest.raises(LocalError, match="'b' has a number that is infinite or too large for float32 in line 3"):
        blob(read(path, "a,b\n1,1.5\n1,1e300\n"))


def test_an_oversized_header_is_refused(path: Path) -> None:
    csv.field_size_limit(131_072)  # Python's default. A reader that an earlier test left unfinished has raised it.
    with pytest.raises(LocalError, match="line 1 cannot be read: field larger"):
        read(path, "a" * 200_000 + "\n1\n")
    with pytest.raises(LocalError, match="has 100000 columns"):
        read(path, ",".join(f"gene{number}" for number in range(100_000)) + "\n")


@given(
    st.lists(
        st.tuples(st.integers(-(10**16), 10**16), st.floats(width=32, allow_nan=False, allow_infinity=False)),
        min_size=1,
    )
)
def test_numbers_survive(tmp_path_factory: pytest.TempPathFactory, rows: list[tuple[int, float]]) -> None:
    text = io.StringIO()
    csv.writer(text).writerows([("whole", "real"), *((whole, f"{real!r}") for whole, real in rows)])
    columns = read(tmp_path_factory.getbasetemp() / "numbers.csv", text.getvalue())
    assert columns["whole"].tolist() == [whole for whole, _ in rows]
    assert columns["real"].tolist() == [real for _, real in rows]
