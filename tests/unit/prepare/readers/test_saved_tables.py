"""Writes tables as people and spreadsheets save them, and compares what every reader gives with what was written.

No layout may be refused. For an amount with two readings, a reader may name the cell in a refusal or a note instead.
"""

import csv
import io
import re
from dataclasses import dataclass
from datetime import date, timedelta

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from openpyxl import Workbook

from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
HEADER = ["amount", "remark (short, long)", "day", "kind"]
AMOUNT_FORMS = {
    "plain": lambda amount: f"{amount:.2f}",
    "decimal comma": lambda amount: f"{amount:.2f}".replace(".", ","),
    "thousands": lambda amount: f"{amount:,.2f}",
    "german": lambda amount: f"{amount:,.2f}".translate(str.maketrans(",.", ".,")),
    "whole german": lambda amount: f"{amount:,.0f}".replace(",", "."),
    "percent": lambda amount: f"{amount * 100:.0f} %",
    "dollars": lambda amount: f"${amount:.2f}",
    "accounting": lambda amount: f"({-amount:.2f})" if amount < 0 else f"{amount:.2f}",
}
REMARKS = ["fine", "late, but fine", "a;b", "café", '5" disk', '"Great" she said', '"check this', "two\nlines"]
ROWS = st.lists(
    st.tuples(
        st.integers(-3_000, 3_000).map(float) | st.none(),
        st.sampled_from(REMARKS),
        st.integers(0, 400).map(lambda days: date(2024, 1, 1) + timedelta(days)),
        st.sampled_from(["Yes", "No"] * 4 + ["yes", "NO", " no"]),
    ),
    min_size=4,
    max_size=8,
).map(lambda rows: [(1200.0, "fine", date(2024, 3, 4), "Yes"), (-3.0, "fine", date(2024, 3, 5), "No"), *rows])
TOPS = [
    [],
    [[], [""] * 4],
    [["Sales in 2024"], []],
    [["Sales, by day; provisional"]],
    [["Source", "Our accounts"], [], ["Updated", "2024-05-01"], []],
    [["Account:", "12345"], ["Balance:", "5.50"]],
    [["# exported today"], ["# by a tool"]],
    [["Figures", "Details"]],
]
BOTTOMS = [[], [[""] * 4, []], [["Source: our accounts"]], [[], ["Notes"], ["1)", "Before tax"]], [["* provisional"]]]
SEEDED = settings(derandomize=True, phases=[Phase.generate])


@dataclass
class SavedTable:
    source: str
    rows: list[tuple]  # The values that were meant.
    shown_rows: list[list[str]]  # The texts that a person sees.
    has_surroundings: bool  # Whether a note must say what was left out.
    amount_causes: list[str]  # Patterns for the refusals or notes of readers that convert the amounts to numbers.


def read_or_none(read, causes):
    try:
        return read()
    except LocalError as error:
        assert error.fix and any(re.search(cause, error.message) for cause in causes), str(error)
        return None


def check_columns(columns, table):
    amounts, remarks, _, _ = zip(*table.rows, strict=True)
    if not any(re.search(cause, note) for cause in table.amount_causes for note in columns.notes):
        assert [None if amount != amount else amount for amount in columns["amount"].tolist()] == list(amounts)
    assert columns.named(HEADER[1], columns[HEADER[1]]).tolist() == list(remarks)


def check_readers(table):
    causes = table.amount_causes
    records = list(read_records(table.source))
    assert [record.value for record in records] == [dict(zip(HEADER, row, strict=True)) for row in table.shown_rows]
    assert sum("left out: the " in note for note in records[-1].source_notes) == table.has_surroundings

    if (columns := read_or_none(lambda: load(table.source), causes)) is not None:
        check_columns(columns, table)
        kinds = [kind.strip() for *_, kind in table.rows]
        assert columns.named("kind", columns["kind"]).tolist() == kinds
        assert columns.named("day", columns["day"]).tolist() == [row[2] for row in table.shown_rows]
        assert any("'day' has dates" in note for note in columns.notes)
        spelling_notes = "".join(note for note in columns.notes if "spell them alike" in note)
        assert all(repr(kind) in spelling_notes for kind in set(kinds) - {"Yes", "No"})

        amount = ColumnEncoding("amount", number=columns.number_formats.get("amount"))
        inputs = (amount, ColumnEncoding(HEADER[1], ("fine",)))
        check_columns(load_raw(table.source, Preprocessing(target=ColumnEncoding("kind"), columns=inputs)), table)

    report = describe_data(GraphSpec(dataset_uri=table.source, target="kind", inputs=HEADER[:2], validation=0))
    if report.problem:
        assert any(re.search(cause, report.problem) for cause in causes), report.problem
    else:
        assert (report.columns, report.examples) == (HEADER, len(table.rows))
        assert [row[1:] for row in report.rows] == [[cell.strip() for cell in row[1:]] for row in table.shown_rows[:5]]


@st.composite
def surrounded(draw, rows, amounts, show_amount):
    """Draw what lies around and between some rows. Return all rows of the file, and whether any are not examples."""
    top = draw(st.sampled_from(TOPS))
    units = draw(st.sampled_from([[], [], [["EUR", "", "", ""]], [["(EUR)", "(text)", "(date)", "(yes/no)"]]]))
    between = draw(st.sampled_from([[], [], [[""] * 4, HEADER], [HEADER], [[], *top, HEADER, *units]]))
    label = draw(st.sampled_from([None, None, "Total", "Summe:", "Total général", "Grand Total"]))
    amount_sum = sum(filter(None, amounts))
    totals = [] if label is None else [*draw(st.sampled_from([[], [[]]])), [show_amount(amount_sum), label, "", ""]]
    bottom = draw(st.sampled_from(BOTTOMS))
    lines = [*top, HEADER, *units, *rows[:2], *between, *rows[2:], *totals, *bottom]
    margin = [""] * draw(st.sampled_from([0, 0, 2]))
    return [[*margin, *cells] for cells in lines], sum(map(any, lines)) > len(rows) + 1


@st.composite
def text_files(draw):
    """Draw a table, and return the bytes of its file and a `SavedTable` that lacks the source."""
    rows = draw(ROWS)
    delimiter = draw(st.sampled_from(",;\t|"))
    quoting = draw(st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONE]))
    form = draw(st.sampled_from(["plain"] * 5 + list(AMOUNT_FORMS)))
    gap = draw(st.sampled_from(["", "NA", "<NA>", "#N/A", "\\N", "-"]))
    date_format = draw(st.sampled_from(["%Y-%m-%d", "%d.%m.%Y", "%m/%d/%y"]))
    line_end = draw(st.sampled_from(["\n", "\r\n", "\r"]))
    if quoting == csv.QUOTE_NONE:
        delimiter = delimiter if delimiter in "\t|" else "\t"
        rows = [row for row in rows if "\n" not in row[1]]
    shown_rows = [
        [gap if amount is None else AMOUNT_FORMS[form](amount), remark, day.strftime(date_format), kind]
        for amount, remark, day, kind in rows
    ]
    lines, has_surroundings = draw(surrounded(shown_rows, [row[0] for row in rows], AMOUNT_FORMS[form]))
    # A quote that is never closed has two readings if shorter lines follow, since they may belong to its cell.
    has_open_quote = quoting == csv.QUOTE_NONE and any(row[1] == '"check this' for row in rows)
    if has_open_quote or draw(st.booleans()):
        width = max(map(len, lines)) + draw(st.integers(0, 1))
        lines = [cells + [""] * (width - len(cells)) for cells in lines]  # Spreadsheets fill up short rows.
    text = io.StringIO()
    text.write(draw(st.sampled_from(["", "", f"sep={delimiter}{line_end}"])))
    if quoting == csv.QUOTE_NONE:
        text.writelines(delimiter.join(cells) + line_end for cells in lines)
    else:
        for cells in lines:  # Python 3.11 quotes only the line breaks that are in its terminator.
            csv.writer(line := io.StringIO(), delimiter=delimiter, quoting=quoting).writerow(cells)
            text.write(line.getvalue().removesuffix("\r\n") + line_end)
    content = text.getvalue().encode(draw(st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "cp1252"])))
    is_plain = form == "plain" or (form == "decimal comma" and delimiter != ",")
    amount_causes = [] if is_plain else [r"column 'amount' has .* in line \d+"]
    return content, SavedTable("", rows, shown_rows, has_surroundings, amount_causes)


@pytest.mark.slow
@settings(SEEDED, max_examples=150)
@given(text_files(), st.sampled_from(["sales.csv", "sales.csv", "sales.data", "sales.txt", "sales"]))
def test_every_reader_gives_what_a_text_file_holds(tmp_path_factory, saved_file, name):
    content, table = saved_file
    (path := tmp_path_factory.mktemp("table") / name).write_bytes(content)
    table.source = str(path)
    check_readers(table)


SHOWN_AMOUNTS = {
    "General": "{:.0f}",
    "0.00": "{:.2f}",
    "0%": "{:.0%}",
    "#,##0.00": "{:.0f}",  # Separators and currencies are not part of the value.
    '"$"#,##0.00;("$"#,##0.00)': "{:.0f}",
}


@pytest.mark.slow
@settings(SEEDED, max_examples=25)
@given(ROWS, st.sampled_from(list(SHOWN_AMOUNTS)), st.data(), st.sampled_from(["alone", "first", "second", "notes"]))
def test_every_reader_gives_what_a_workbook_holds(tmp_path_factory, rows, number_format, data, position):
    workbook = Workbook()
    sheet = workbook.active
    lines, has_surroundings = data.draw(surrounded(rows, [row[0] for row in rows], float))
    for row in lines:
        sheet.append(row)
    for cell in (cell for row in sheet.iter_rows() for cell in row if isinstance(cell.value, float)):
        cell.number_format = number_format
    if position == "notes":
        notes = workbook.create_sheet("Summary", 0)
        for row in (["Column", "Meaning"], *([name, "What it says"] for name in HEADER)):
            notes.append(row)
    elif position != "alone":
        summary = workbook.create_sheet("Summary", int(position == "first"))
        summary.append(["year", "total"])
        summary.append([2024, 7])
    workbook.save(path := tmp_path_factory.mktemp("table") / "sales.xlsx")
    shown_rows = [
        ["" if amount is None else SHOWN_AMOUNTS[number_format].format(amount), remark, str(day), kind]
        for amount, remark, day, kind in rows
    ]
    source = f"{path}?sheet=Sheet" if position == "second" else str(path)
    check_readers(SavedTable(source, rows, shown_rows, has_surroundings, []))
    if position != "alone":
        note = f"left out: {'Sheet' if position == 'second' else 'Summary'!r}"
        assert note in load(path).notes[0] and note in next(read_records(path)).source_notes[0]
