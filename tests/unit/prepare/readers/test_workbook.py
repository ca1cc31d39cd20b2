"""A workbook's cells, compared with openpyxl, and what only a workbook has: hidden rows, formulas and formats."""

import random
import re
import zipfile
from datetime import date, datetime, time, timedelta
from unittest.mock import Mock

import pytest
from openpyxl import Workbook, load_workbook
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont
from openpyxl.styles import Font
from openpyxl.utils.datetime import CALENDAR_MAC_1904

from cyxnode.prepare.datasets.cell_values import category_index
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.rows.sheet_cells import SheetCells
from cyxnode.prepare.readers.rows.workbook import open_sheet
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
COSTS = [["staff", "ads", "cost"], *([n, 7 * n % 11, n + 7 * n % 11] for n in range(1, 9))]


def book_of(rows):
    book = Workbook()
    for row in rows:
        book.active.append(row)
    return book


def saved(book, tmp_path, edit=lambda xml: xml):
    """Save a workbook, with an edit to the XML of each part."""
    book.save(plain := tmp_path / "plain.xlsx")
    with zipfile.ZipFile(plain) as old, zipfile.ZipFile(path := tmp_path / "book.xlsx", "w") as new:
        for name in old.namelist():
            new.writestr(name, edit(old.read(name).decode()))
    return path


def cells_of(source, *, is_text=False):
    with open_sheet(parse_file(source), is_text=is_text) as sheet:
        return [cells for _, cells, _ in sheet.rows]


@pytest.mark.parametrize(
    "edit",
    [lambda xml: xml, lambda xml: re.sub(r' r="\w+"', "", xml), lambda xml: xml.replace("><", ">\n<")],
    ids=["as saved", "without references", "indented"],
)
@pytest.mark.parametrize("is_mac", [False, True])
def test_cells_have_the_values_that_openpyxl_reads(tmp_path, edit, is_mac):
    rng = random.Random(0)
    rows = [
        [
            n - 5,
            rng.gauss(0, 1) * 10 ** rng.randint(-20, 20),
            f"a<{n}>é",
            n % 2 == 0,
            date(2020, 1, 1 + n % 28),
            datetime(2021, 3, 4, n % 23 + 1, 5, 6),
            time(n % 24, 30),
            CellRichText("a ", TextBlock(InlineFont(), "b")),
        ]
        for n in range(600)
    ]
    book = book_of(rows)
    book.epoch = CALENDAR_MAC_1904 if is_mac else book.epoch
    path = saved(book, tmp_path, edit)
    expected = [
        [
            str(n),
            format(number, "d" if isinstance(number, int) else ".15g"),
            text,
            str(flag).upper(),
            str(day.date()),
            *map(str, rest),
        ]
        for n, number, text, flag, day, *rest in load_workbook(path).active.values
    ]
    assert cells_of(path) == expected


@pytest.mark.parametrize(
    ("value", "number_format", "text"),
    [
        (0.15, "0%", "15%"),
        (0.123456, "0.0%", "12.3456%"),
        (-3, "#,##0.00%;[Red]-#,##0.00%", "-300%"),
        (15, '0"%"', "15"),
        (15, "0\\%", "15"),
        (35, "000000", "000035"),
        (3.5, "00", "3.5"),
        (5877.523, '"$"#,##0.00', "5877.523"),
        (0.1 + 0.2, "General", "0.3"),
        (timedelta(hours=29, minutes=24), "[h]:mm", "29.4"),
        (timedelta(seconds=90), "[mm]:ss", "0.025"),
    ],
)
def test_a_table_gets_all_digits_with_the_format_that_changes_their_meaning(tmp_path, value, number_format, text):
    book = book_of([[value]])
    book.active["A1"].number_format = number_format
    assert cells_of(saved(book, tmp_path)) == [[text]]


@pytest.mark.parametrize(
    ("cell", "index"), [("00501", 0), ("15%", 1), ("100%", 2), ("007", 3), ("7", 4), ("07", 4), ("0502", -1)]
)
def test_a_model_finds_the_stored_numbers_of_its_categories_as_a_workbook_shows_them(cell, index):
    assert category_index(cell, ["501", "0.15", "1", "007", "7"]) == index


def test_durations_are_hours_with_a_note_and_are_shown_to_a_language_model(tmp_path):
    path = saved(book_of([["parts", "work"], *([n, timedelta(minutes=n * 294)] for n in (2, 6, 9))]), tmp_path)
    columns = load(path)
    assert columns["work"].tolist() == pytest.approx([9.8, 29.4, 44.1])
    assert "the durations in column B are read as numbers of hours" in columns.notes
    assert [cells[1] for cells in cells_of(path, is_text=True)] == ["work", "9:48:00", "29:24:00", "44:06:00"]


@pytest.mark.parametrize(
    ("number_format", "order"), [("mm/dd/yyyy", "mdy"), ("d\\.m\\.yy", "dmy"), ("yyyy-mm-dd", None), ("mm-dd-yy", None)]
)
def test_a_sheet_tells_the_order_in_which_it_shows_dates(tmp_path, number_format, order):
    book = book_of([[date(2023, 5, 6)]])
    book.active["A1"].number_format = number_format
    with open_sheet(parse_file(saved(book, tmp_path)), is_text=False) as sheet:
        assert [cells for _, cells, _ in sheet.rows] == [["2023-05-06"]] and sheet.date_orders.get(0) == order


def test_hidden_rows_have_two_readings(tmp_path):
    book = book_of(COSTS)
    for number in (3, 4, 7, 20):
        book.active.row_dimensions[number].hidden = True
    path = saved(book, tmp_path)
    for read in (load, lambda source: list(read_records(source))):
        with pytest.raises(LocalError, match=r"row 3 is hidden.*\?hidden=exclude.*\?hidden=include"):
            read(path)
    assert load(f"{path}?hidden=exclude")["staff"].tolist() == [1, 4, 5, 7, 8]
    assert load(f"{path}?hidden=include")["staff"].tolist() == list(range(1, 9))
    assert load(f"{path}?rows=2,5-6,8-")["staff"].tolist() == [1, 4, 5, 7, 8]


def test_an_empty_hidden_row_is_no_question(tmp_path):
    book = book_of(COSTS)
    book.active.row_dimensions[12].hidden = True
    assert load(saved(book, tmp_path)).rows == 8


def test_a_merged_cell_that_begins_in_a_hidden_row_keeps_its_value(tmp_path):
    book = book_of([["town", "size"], ["Osk", 11], [None, 25], [None, 17], ["Vael", 4], [None, 9]])
    book.active.merge_cells("A2:A4")
    book.active.merge_cells("A5:A6")
    book.active.row_dimensions[2].hidden = True
    columns = load(f"{saved(book, tmp_path)}?hidden=exclude")
    assert [columns.classes["town"][code] for code in columns["town"]] == ["Osk", "Osk", "Vael", "Vael"]


def with_formula(tmp_path, cell_xml, *, awaits_calculation):
    book = book_of(COSTS)
    book.calculation.fullCalcOnLoad = awaits_calculation
    return saved(book, tmp_path, lambda xml: re.sub(r'<c r="C3".*?</c>', cell_xml, xml))


@pytest.mark.parametrize(("value", "awaits_calculation"), [("<v>0</v>", True), ("<v/>", True), ("", None)])
def test_a_formula_that_was_never_computed_is_refused(tmp_path, value, awaits_calculation):
    path = with_formula(tmp_path, f'<c r="C3"><f>A3+B3</f>{value}</c>', awaits_calculation=awaits_calculation)
    with pytest.raises(LocalError, match=r"cell C3 has a formula that was never computed.*open and save"):
        load(path)
    assert (load(f"{path}?rows=2,4-").rows, load(f"{path}?columns=A-B").rows) == (7, 8)


@pytest.mark.parametrize(
    ("kind", "value", "awaits_calculation", "cells"),
    [("n", "0", None, ["0"]), ("n", "5", True, ["5"]), ("str", "", None, []), ("e", "#DIV/0!", None, [])],
)
def test_a_computed_formula_gives_its_saved_value(tmp_path, kind, value, awaits_calculation, cells):
    cell_xml = f'<c r="C3" t="{kind}"><f>A3+B3</f><v>{value}</v></c>'
    assert cells_of(with_formula(tmp_path, cell_xml, awaits_calculation=awaits_calculation))[2][2:] == cells


def test_a_sheet_is_parsed_once_and_only_its_filled_cells_are_converted(tmp_path, monkeypatch):
    book = book_of(COSTS)
    for place in ("XFD2", "A1048576"):
        book.active[place].font = Font(bold=True)
    spy = Mock(wraps=SheetCells._text)
    monkeypatch.setattr(SheetCells, "_text", lambda *arguments: spy(*arguments))
    assert load(saved(book, tmp_path)).rows == 8 and spy.call_count == 27


def test_a_sheet_that_is_cut_short_is_refused(tmp_path):
    path = saved(book_of(COSTS), tmp_path, lambda xml: xml.partition('<row r="7"')[0])
    with pytest.raises(LocalError, match="cannot be read as an Excel file"):
        load(path)


@pytest.mark.parametrize(("cell", "index"), [("417", 0), ("0", 1), ("0417", -1), ("6", -1), ("41", -1), ("12", 5)])
def test_a_code_is_found_without_its_leading_zeros_if_only_one_fits(cell, index):
    assert category_index(cell, ["00417", "00000", "06", "006", "012", "12"]) == index
