"""Tests that a clean table keeps its header, its rows and its cells, whatever its values."""

import csv
import io
import random

import pytest

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.rows import cell_table, text_rows
from cyxnode.prepare.readers.rows.cell_table import read_cells
from cyxnode.protocol.errors import LocalError
from support.training.table_rows import read_rows

TEXTS = [
    *("Total", "Ensemble", "Mean", "Average", "Grand total:", "Summe", "kg", "EUR", "(count)", "%", "#", "# one"),
    *("Source: our accounts", "* provisional", "1) Net", "a) yes", "Account:", "The Long Way Round the Old Hill"),
    *('5" disk', '"Great" she said', "late, but fine", "a;b", "a|b", "a\tb", "two\nlines", "one\r\n\r\ntwo", "Zürich"),
    *("smoker", "single", "sep=;", "NA", "x"),
]
TEXT_NAMES = ["name", "Total", "smoker", "#", "# of kind", "kg", "Source:", "x", "remark (short, long)", "Größe"]
NUMBER_NAMES = ["sales", "Mean", "EUR", "(count)", "y", "%", "2019", "2020", "2024", "1990"]
NUMBERS = [
    lambda draw, row: str(draw.randrange(4)),
    lambda draw, row: str(draw.randrange(-900, 900)),
    lambda draw, row: f"{draw.uniform(0, 500):.2f}",
    lambda draw, row: str(row + 1),
    lambda draw, row: str(2**row),
    lambda draw, row: "120",
    lambda draw, row: "0",
]


def clean_table(draw):
    """Draw a header and its rows. The first or the last row may have gaps, but no row is empty."""
    count = draw.choice([1, 2, 3, 5, 12, 40])
    text_count, number_count = draw.choice([(1, 0), (2, 0), (4, 0), (0, 1), (0, 2), (1, 1), (1, 2), (2, 3), (1, 4)])
    columns = []
    for name in draw.sample(TEXT_NAMES, text_count):
        texts = draw.sample([text for text in TEXTS if text != name or text_count > 2], draw.choice([2, 5, 20]))
        columns.append([name, *draw.choices(texts, k=count)])
    for name in draw.sample(NUMBER_NAMES, number_count):
        number = draw.choice(NUMBERS)
        columns.append([name, *(number(draw, row) for row in range(count))])
    draw.shuffle(columns)
    rows = [list(cells) for cells in zip(*columns, strict=True)]
    for cells in (rows[1], rows[-1]):
        for place in draw.sample(range(len(cells)), draw.choice([0, draw.randrange(len(cells))])):
            if sum(map(bool, cells)) > 1:
                cells[place] = ""
    return rows


def saved(path, rows, separator=",", line_end="\n", encoding="utf-8", quoting=csv.QUOTE_MINIMAL):
    lines = []
    for cells in rows:  # Python 3.11 quotes only the line breaks that are in its terminator.
        csv.writer(line := io.StringIO(), delimiter=separator, quoting=quoting).writerow(cells)
        lines.append(line.getvalue().removesuffix("\r\n") + line_end)
    path.write_bytes("".join(lines).encode(encoding))
    return path


@pytest.fixture
def small_blocks(monkeypatch):
    """Let pyarrow read all but the first rows, in many blocks."""
    monkeypatch.setattr(cell_table, "_SAMPLED_ROWS", 8)
    monkeypatch.setattr(text_rows, "_BLOCK_CHARS", 50)
    monkeypatch.setattr("cyxnode.prepare.readers.rows.lines._SAMPLED_LINES", 8)


def check_clean_table(path, seed):
    draw = random.Random(seed)
    rows = clean_table(draw)
    separator = draw.choice(",;\t|") if len(rows[0]) > 1 else ","
    encoding = draw.choice(["utf-8", "utf-8-sig", "utf-16", "cp1252"])
    saved(path, rows, separator, draw.choice(["\n", "\r\n", "\r"]), encoding, draw.choice([0, 0, csv.QUOTE_ALL]))
    source = f"{path}?encoding=cp1252" if encoding == "cp1252" else path
    assert read_rows(source)[0] == rows, seed
    assert [list(record.value.values()) for record in read_records(source)] == rows[1:], seed


def test_a_clean_table_is_read_as_it_is_written(tmp_path):
    for seed in range(300):
        check_clean_table(tmp_path / "table.csv", seed)


def test_a_clean_table_is_the_same_in_blocks(tmp_path, small_blocks):
    for seed in range(300, 400):
        check_clean_table(tmp_path / "table.csv", seed)


@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_each_example_has_the_number_of_its_first_line(tmp_path, small_blocks, line_end):
    texts = ["one", '"one\ntwo"', '"a\r\n\r\nb\rc"', '5" disk', "\ufeffmark", ' "a, b"', "nul\0"]
    draw = random.Random(0)
    content = f"text,line{line_end}"
    for _ in range(300):
        content += line_end * draw.choice([0, 0, 0, 1, 2])
        content += f"{draw.choices(texts, [9, 4, 4, 1, 1, 1, 1])[0]},{len(content.splitlines()) + 1}{line_end}"
    (path := tmp_path / "table.csv").write_bytes(content.rstrip().encode())
    with read_cells(parse_file(path)) as table:
        batches = list(table.batches(table.names))
    assert len(table.spool) == 300
    assert all(list(map(str, batch.lines)) == batch.cells["line"].to_pylist() for batch in batches)
    found_texts = {text for batch in batches for text in batch.cells["text"].to_pylist()}
    assert found_texts == {text.strip(' "') for text in texts}


@pytest.mark.parametrize("row", ['n{},"a, ""b""",{}', "n{},,{}\n", 'n{},"one\ntwo",{}'])
def test_python_splits_only_the_first_rows_of_a_regular_file(tmp_path, monkeypatch, row):
    calls = []
    next_rows = text_rows.RecordSplitter.next_rows
    monkeypatch.setattr(text_rows.RecordSplitter, "next_rows", lambda self: calls.append(1) or next_rows(self))
    (path := tmp_path / "table.csv").write_text("a,b,c\n" + "\n".join(row.format(n, n % 7) for n in range(5_000)))
    assert len(read_rows(path)[0]) == 5_001 and len(calls) < 1_000


@pytest.mark.parametrize("closing", ["fine", '"again', 'a 5" disk'])
def test_a_stray_quote_far_below_the_header_is_refused(tmp_path, closing):
    remarks = {900: '"check this', 950: closing}
    (path := tmp_path / "table.csv").write_text(
        "a,b\n" + "".join(f"{n % 7},{remarks.get(n, 'ok')}\n" for n in range(2, 999))
    )
    with pytest.raises(LocalError, match="line 900 cannot be read: a quote opens a cell"):
        read_rows(path)


NAMES = [f"{first}{second}land" for first in "ABCD" for second in "aeiou"]
HEADERS = {
    "a year": [["country", "2020"], *([name, str(3 + n * 17 % 90)] for n, name in enumerate(NAMES))],
    "only years": [["1850", "1860"], *([str(n), "0.5"] for n in range(9))],
    "minutes": [["gene", "0", "15", "30"], *([name, "0.5", f"0.{n}", "0.25"] for n, name in enumerate(NAMES))],
    "doses": [["plant", "0.5", "1.0", "2.0"], *([name, "7", str(n), "9"] for n, name in enumerate(NAMES))],
    "answers": [["smoker", "married"], *[["smoker", "single"], ["no", "married"], ["no", "single"]] * 5],
    "an index and texts": [["", "name"], *([str(n), name] for n, name in enumerate(NAMES))],
}


@pytest.mark.parametrize("rows", HEADERS.values(), ids=HEADERS)
def test_the_first_line_is_the_header(tmp_path, rows):
    assert read_rows(saved(tmp_path / "table.csv", rows))[0] == rows


@pytest.mark.parametrize("cells", [["65+", "1410", "31.5", ""], ["65+", "", "", ""], ["<1", "12", "", "4"]])
@pytest.mark.parametrize("index", [1, 10, 21])
def test_a_group_among_single_ages_is_an_example_wherever_it_stands(tmp_path, cells, index):
    rows = [["age", "asked", "share", "days"], *([str(45 + n), str(900 + n * 61 % 797), "2.5", "3"] for n in range(20))]
    rows.insert(index, cells)
    assert read_rows(saved(tmp_path / "table.csv", rows))[0] == rows


def test_details_below_the_header_are_left_out(tmp_path):
    details = [["Numéro", "004711023", ""], ["Modifié le", "14/06/2023 09:30", ""], ["Mois", "", ""]]
    rows = [
        ["Titre", "Indice", "Etat"],
        *([f"{2022 - n // 12}-{12 - n % 12:02}", f"9{n % 7}.5", "A"] for n in range(36)),
    ]
    table, (note,) = read_rows(saved(tmp_path / "table.csv", [rows[0], *details, *rows[1:]], ";"))
    assert table == rows and "descriptions in lines 2-4" in note


def test_instructions_with_an_empty_input_are_kept(tmp_path):
    sums = [[f"What is {n} times 7?", "", str(7 * n)] for n in range(30)]
    rows = [["Give the symbol for kilogram.", "", "kg"], *sums, ["a) Is 7 a prime number?", "", "yes"]]
    for header in (["instruction", "input", "output"], ["Aufgabe", "Eingabe", "Ausgabe"]):
        records = read_records(saved(tmp_path / "table.csv", [header, *rows]))
        assert [list(record.value.values()) for record in records] == rows
