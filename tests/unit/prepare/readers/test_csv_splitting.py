"""Tests that quotes never swallow rows silently, and that tables and records are split alike."""

import csv
import io
import os
import threading

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.rows import text_rows
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
STRAY_QUOTES = {
    "never closed": {10: '"check this'},
    "closed by the start of a cell": {10: '"check this', 60: '"and this'},
    "closed within a cell": {10: '"check this', 11: 'a 5" disk', 12: '"again'},
}


def write_table(path, delimiter, remarks, place=2):
    rows = [["size", "kind"], *([str(line), "ab"[line % 2]] for line in range(2, 102))]
    for line, cells in enumerate(rows, 1):
        cells.insert(place, remarks.get(line, "fine" if line > 1 else "remark"))
    path.write_text("".join(delimiter.join(cells) + "\n" for cells in rows))
    return path


def split(tmp_path, text, name="table.csv"):
    (path := tmp_path / name).write_bytes(text.encode())
    return rows_of(path)


def rows_of(path, is_text=True):
    """Return a file's rows. Python and pyarrow must give the same ones below the header."""
    with text_rows.open_text_rows(parse_file(path), is_text, lambda rows: 0) as table:
        rows = list(table.rows())
    with text_rows.open_text_rows(parse_file(path), is_text, lambda rows: 0) as table:
        header = next(table.rows())
        blocks = list(table.blocks(len(header[1])))
    assert [header, *(row for block in blocks for row in block.rows(np.arange(len(block))))] == rows
    return rows


@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("remarks", STRAY_QUOTES.values(), ids=STRAY_QUOTES)
def test_stray_quotes_are_text_in_a_tsv_file_and_refused_in_a_csv_file(tmp_path, remarks, place):
    path = write_table(tmp_path / "table.tsv", "\t", remarks, place)
    columns = load(path, inputs=["size"])
    assert columns["size"].tolist() == list(range(2, 102))
    assert columns.notes[0].startswith("line 10") and "a quote does not enclose its cell" in columns.notes[0]
    records = list(read_records(path))
    assert {record.number: record.value["remark"] for record in records if record.value["remark"] != "fine"} == remarks
    assert len(records) == 100 and records[8].notes
    path = write_table(tmp_path / "table.csv", ",", remarks, place)
    for read in (load, lambda path: list(read_records(path))):
        with pytest.raises(LocalError, match=r"line 10 cannot be read: a quote opens a cell.*remove the quote"):
            read(path)


def test_an_open_quote_is_found_beyond_the_length_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(text_rows, "CSV_RECORD_MAX_CHARS", 100)
    assert load(write_table(tmp_path / "a.tsv", "\t", {10: '"open'}))["size"].tolist() == list(range(2, 102))
    with pytest.raises(LocalError, match="line 10 cannot be read: a quote opens a cell, and is not closed in time"):
        load(write_table(tmp_path / "a.csv", ",", {10: '"open'}))


@pytest.mark.parametrize("delimiter", [",", "\t"])
@pytest.mark.parametrize("place", [0, 1, 2])
@pytest.mark.parametrize("last_line", [12, 60])
def test_a_quoted_cell_whose_lines_look_like_rows_stays_one_cell_with_a_note(tmp_path, delimiter, place, last_line):
    path = write_table(tmp_path / "table.csv", delimiter, {10: '"check this', last_line: 'a disk of 5"'}, place)
    columns = load(path, inputs=["size"])
    assert columns.rows == 110 - last_line and columns.notes[0].startswith("line 10: quotes join several lines")


@pytest.mark.parametrize(
    ("line", "cells", "has_note"),
    [
        ('5" disk,x', ['5" disk', "x"], False),
        ('"Great" she said,x', ['"Great" she said', "x"], True),
        ('"Smith, J" Jr,"a, ""b"""', ['"Smith, J" Jr', 'a, "b"'], True),
        ('"one\nand "two" too",x', ['"one\nand "two" too"', "x"], True),
        ('"a" ,"b"  ', ["a", "b"], False),
        (
            'a,"Roses are red,\nviolets, blue,\nand so, you"',
            ["a", "Roses are red,\nviolets, blue,\nand so, you"],
            False,
        ),
        ('a,"last', ["a", '"last'], True),
    ],
)
def test_quotes_within_one_row_are_kept(tmp_path, line, cells, has_note):
    _, (number, found_cells, note) = split(tmp_path, f"q,a\n{line}\n")
    assert (number, found_cells, bool(note)) == (2, cells, has_note)


def test_quotes_in_two_cells_of_a_tsv_file_do_not_join_them(tmp_path):
    rows = split(tmp_path, 'q\ta\n"Hi\tthere"\n"x\ty\nz\tw"\n1\t"two\nlines"\n')
    assert [cells for _, cells, _ in rows[1:]] == [['"Hi', 'there"'], ['"x', "y"], ["z", 'w"'], ["1", "two\nlines"]]


@pytest.mark.parametrize("text", ['q,a\n1,"one\ntwo\n2,"three"\n', 'text\n"one\ntwo\n"three\n', 'q\ta\n1\t"one\ntwo\n'])
def test_a_cell_of_several_lines_without_its_closing_quote_is_refused(tmp_path, text):
    with pytest.raises(LocalError, match="line 2 cannot be read: a quote opens a cell"):
        split(tmp_path, text)


@pytest.mark.parametrize(
    ("text", "row"),
    [
        ('"Question (short, long)";answer\nWhy?; So\n', {"Question (short, long)": "Why?", "answer": " So"}),
        ('"Price\n(net, EUR)";answer\n1,5;a\n', {"Price\n(net, EUR)": "1,5", "answer": "a"}),
        ("SEP=|\nq,r|a\n1,2|3\n", {"q,r": "1,2", "a": "3"}),
        ('q, a\n1, "2, 3"\n', {"q": "1", "a": "2, 3"}),
        ("text\n<|user|>a;b\n", {"text": "<|user|>a;b"}),
    ],
)
def test_the_delimiter_of_records_is_found_outside_quotes(tmp_path, text, row):
    (path := tmp_path / "table.csv").write_text(text)
    assert [record.value for record in read_records(path)] == [row]


def test_a_header_that_recurs_in_another_order_is_a_bad_line(tmp_path):
    (path := tmp_path / "table.csv").write_text("q,a\n1,2\na,q\n3,4\n")
    errors = []
    assert [record.number for record in read_records(path, errors.append)] == [2, 4]
    assert [error.message for error in errors] == ["line 3 repeats the header in another order"]


def test_records_can_come_from_a_pipe(tmp_path):
    os.mkfifo(path := tmp_path / "table.csv")
    writer = threading.Thread(target=path.write_text, args=["q;a\n1;2\n"], daemon=True)
    writer.start()
    assert [record.value for record in read_records(path)] == [{"q": "1", "a": "2"}]
    writer.join()


@settings(max_examples=200, derandomize=True)
@given(
    st.lists(st.lists(st.text('a ",;\t\n\r', max_size=8), min_size=3, max_size=3), max_size=4), st.sampled_from(",;\t")
)
def test_what_the_csv_module_writes_is_read_unchanged(tmp_path_factory, rows, delimiter):
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter).writerows([["x", "y", "z"], *rows])
    found_rows = split(tmp_path_factory.getbasetemp(), text.getvalue())
    assert [cells for _, cells, _ in found_rows[1:]] == [cells for cells in rows if "".join(cells).strip()]


@pytest.mark.parametrize("delimiter", ",;\t|")
@pytest.mark.parametrize("place", [0, 1])
@pytest.mark.parametrize("line", ["2000{}17", "{}step()", 'say "a"{}b'])
def test_a_table_in_a_cell_stays_whole(tmp_path, delimiter, place, line):
    row = ["rising"]
    row.insert(place, "\n".join([line.format(delimiter)] * 300))
    rows = [["q", "a"], row, ["plain", "row"], row]
    text = io.StringIO()
    csv.writer(text, delimiter=delimiter).writerows(rows)
    assert [cells for _, cells, _ in split(tmp_path, text.getvalue())] == rows


def test_two_stray_quotes_in_one_column_get_a_note_and_documents_do_not(tmp_path):
    for before, between in ((1, 20), (20, 1)):
        rows = split(tmp_path, "text\n" + "fine\n" * before + '"check\n' + "fine\n" * between + 'a disk of 5"\nfine\n')
        assert [number for number, _, note in rows if "quotes join several lines" in note] == [before + 2]
    assert not any(note for _, _, note in split(tmp_path, 'text\nfine\n"one\ntwo"\n'))
    assert not any(note for _, _, note in split(tmp_path, "text\n" + '"one\ntwo\nthree"\n' * 3))
    assert not any(note for _, _, note in split(tmp_path, 'text\nfine\n"one\n\n' + "two\n" * 20 + 'three"\n'))


@pytest.mark.parametrize(
    "cells",
    [
        ["x, dtype=x", "[array(['a', 'b'], dtype=object)\n array(['c', 'd'], dtype=object)]", "xaa\r\n", ""],
        ["7", "Dear Ann, thanks\nBest, Bob", "sent"],
        ["7", "Flat 2, Mill Lane\r\nLeeds, LS1 4AP", "UK"],
        ["7", "en", "Eggs, milk\nMix, bake, serve", "easy"],
        ["7", "f(a, b)\ng(c, d)", "ok"],
        ["x,y\r\n", "[array(['a', 'b'], dtype=object)\n array(['c', 'd'], dtype=object)]", "x, dtype=x", ""],
    ],
)
def test_commas_of_prose_in_a_cell_of_several_lines_give_no_note(tmp_path, cells):
    """Split at every comma, each line has as many parts as the header has columns, but only by chance."""
    header = [f"column{number}" for number in range(len(cells))]
    path = tmp_path / "table.csv"
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([header, cells])
    assert rows_of(path) == [(1, header, ""), (2, cells, "")]


def test_stray_quotes_are_still_found_after_a_cell_with_commas_of_prose(tmp_path):
    path = tmp_path / "table.csv"
    path.write_text('id,a,b\n7,"Dear Ann, thanks\nBest, Bob",sent\n9,x,"check\n' + "0,y,fine\n" * 40 + '50,z,disk 5"\n')
    assert [number for number, _, note in rows_of(path, is_text=False) if "quotes join several lines" in note] == [4]


def test_stray_quotes_in_different_columns_before_an_empty_cell_get_a_note(tmp_path):
    path = tmp_path / "table.csv"
    path.write_text('name,size,remark\nAnn,1,"check\nBob,5",\n')
    assert rows_of(path, is_text=False)[1][2].startswith("quotes join several lines")
