"""Writes tables as people and spreadsheets save them, and compares what every reader gives with what was written.

A reader must give the written values, or name the cause in a refusal or a note.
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
SEEDED = settings(derandomize=True, phases=[Phase.generate])


@dataclass
class SavedTable:
    source: str
    rows: list[tuple]  # The values that were meant.
    shown_rows: list[list[str]]  # The texts that a person sees.
    causes: list[str]  # Patterns for the refusals that this file justifies.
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
    causes = table.causes + table.amount_causes
    if (records := read_or_none(lambda: list(read_records(table.source)), table.causes)) is not None:
        assert [record.value for record in records] == [dict(zip(HEADER, row, strict=True)) for row in table.shown_rows]

    if (columns := read_or_none(lambda: load(table.source), causes)) is not None:
        check_columns(columns, table)
        kinds = [kind.strip() for *_, kind in table.rows]
        assert columns.named("kind", columns["kind"]).tolist() == kinds
        assert columns.named("day", columns["day"]).tolist() == [row[2] for row in table.shown_rows]
        assert any("'day' has dates" in note for note in columns.notes)
        spelling_notes = "".join(note for note in columns.notes if "spell them alike" in note)
        assert all(repr(kind) in spelling_notes for kind in set(kinds) - {"Yes", "No"})

    inputs = (ColumnEncoding("amount"), ColumnEncoding(HEADER[1], ("fine",)))
    preprocessing = Preprocessing(target=ColumnEncoding("kind"), columns=inputs)
    if (columns := read_or_none(lambda: load_raw(table.source, preprocessing), causes)) is not None:
        check_columns(columns, table)

    report = describe_data(GraphSpec(dataset_uri=table.source, target="kind", inputs=HEADER[:2], validation=0))
    if report.problem:
        assert any(re.search(cause, report.problem) for cause in causes), report.problem
    else:
        assert (report.columns, report.examples) == (HEADER, len(table.rows))
        assert [row[1:] for row in report.rows] == [[cell.strip() for cell in row[1:]] for row in table.shown_rows[:5]]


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
    layout = draw(st.sampled_from(["plain"] * 4 + ["title", "repeated header", "blank rows", "hint"]))
    if quoting == csv.QUOTE_NONE:
        delimiter = delimiter if delimiter in "\t|" else "\t"
        rows = [row for row in rows if "\n" not in row[1]]
    shown_rows = [
        [gap if amount is None else AMOUNT_FORMS[form](amount), remark, day.strftime(date_format), kind]
        for amount, remark, day, kind in rows
    ]
    lines = {
        "title": [["Sales in 2024"], [], HEADER, *shown_rows],
        "repeated header": [HEADER, *shown_rows[:2], HEADER, *shown_rows[2:]],
        "blank rows": [[], HEADER, [""] * 4, *shown_rows, [""] * 4, []],
    }.get(layout, [HEADER, *shown_rows])
    text = io.StringIO()
    text.write(f"sep={delimiter}{line_end}" if layout == "hint" else "")
    if quoting == csv.QUOTE_NONE:
        text.writelines(delimiter.join(cells) + line_end for cells in lines)
    else:
        for cells in lines:  # Python 3.11 quotes only the line breaks that are in its terminator.
            csv.writer(line := io.StringIO(), delimiter=delimiter, quoting=quoting).writerow(cells)
            text.write(line.getvalue().removesuffix("\r\n") + line_end)
    content = text.getvalue().encode(draw(st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "cp1252"])))
    causes = {"title": [r"line \d+ .*(cells|quote)"], "repeated header": [r"line \d+ repeats the header"]}
    is_plain = form == "plain" or (form == "decimal comma" and delimiter != ",")
    amount_causes = [] if is_plain else [r"column 'amount' has .* in line \d+"]
    return content, SavedTable("", rows, shown_rows, causes.get(layout, []), amount_causes)


@pytest.mark.slow
@settings(SEEDED, max_examples=150)
@given(text_files())
def test_every_reader_gives_what_a_text_file_holds(tmp_path_factory, saved_file):
    content, table = saved_file
    (path := tmp_path_factory.mktemp("table") / "sales.csv").write_bytes(content)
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
@settings(SEEDED, max_examples=12)
@given(ROWS, st.sampled_from(list(SHOWN_AMOUNTS)), st.booleans(), st.sampled_from(["alone", "first", "second"]))
def test_every_reader_gives_what_a_workbook_holds(tmp_path_factory, rows, number_format, has_title, position):
    workbook = Workbook()
    sheet = workbook.active
    for row in ([["Sales in 2024"], []] if has_title else []) + [HEADER, *rows]:
        sheet.append(row)
        sheet.cell(sheet.max_row, 1).number_format = number_format
    if position != "alone":
        summary = workbook.create_sheet("Summary", int(position == "first"))
        summary.append(["year", "total"])
        summary.append([2024, 7])
    workbook.save(path := tmp_path_factory.mktemp("table") / "sales.xlsx")
    shown_rows = [
        ["" if amount is None else SHOWN_AMOUNTS[number_format].format(amount), remark, str(day), kind]
        for amount, remark, day, kind in rows
    ]
    check_readers(SavedTable(f"{path}?sheet=Sheet" if position == "second" else str(path), rows, shown_rows, [], []))
    if position != "alone":
        note = f"left out: {'Summary' if position == 'first' else 'Sheet'!r}"
        assert note in load(path).notes[0] and note in next(read_records(path)).source_notes[0]
