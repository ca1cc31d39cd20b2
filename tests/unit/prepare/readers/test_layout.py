"""Tests that a table is found among what people save around it, and that no real row is lost on the way."""

import csv
import gzip
import io
import zipfile

import pytest
from openpyxl import Workbook

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.data_file import parse_file
from cyxnode.prepare.readers.load import load
from cyxnode.prepare.readers.text_formats import format_of
from cyxnode.protocol.errors import LocalError
from support.training.table_rows import read_rows

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
HEADER = ["shop", "staff", "sales"]


def shops(count):
    return [[f"shop {n}", str(2 + n * 7 % 29), f"{90.5 + n * 61 % 797:.2f}"] for n in range(count)]


def total(rows, label="Total"):
    return [label, str(sum(int(row[1]) for row in rows)), f"{sum(float(row[2]) for row in rows):.2f}"]


ROWS = shops(12)
CHATS = [[f"What is item {n}?", f"It is a part, with the number {n}."] for n in range(8)]


def save(folder, rows, kind=","):
    if kind == "xlsx":
        return save_book(folder, Sheet=rows)
    text = io.StringIO()
    width = max(map(len, rows)) if kind == "padded" else 0
    csv.writer(text, delimiter=";" if width else kind).writerows(row + [""] * (width - len(row)) for row in rows)
    return write(folder, text.getvalue())


def save_book(folder, **sheets):
    workbook = Workbook()
    workbook.remove(workbook.active)
    for title, rows in sheets.items():
        sheet = workbook.create_sheet(title)
        for row in rows:
            sheet.append(row)
    workbook.save(path := folder / "table.xlsx")
    return path


def write(folder, text, name="table.csv"):
    (path := folder / name).write_bytes(text.encode())
    return path


def read(path, options=""):
    """Return the header and the rows that both the reader of tables and that of records give, and the notes."""
    (names, *rows), notes = read_rows(f"{path}{options}")
    records = list(read_records(f"{path}{options}"))
    assert [[cell.strip() for cell in record.value.values()] for record in records] == rows
    assert records[-1].source_notes == notes
    return [names, *rows], " | ".join(notes).replace("row ", "line ").replace("rows ", "lines ")


SURROUNDINGS = {
    "title": ([["Sales"], [], HEADER, *ROWS], "line 3 is read as the header; left out: the text above"),
    "title with a comma": ([["Sales, by shop; 2024"], HEADER, *ROWS], "line 2 is read as the header"),
    "metadata": ([["Source", "Us"], [], ["Updated", "2024-05-01"], [], HEADER, *ROWS], "lines 1-3 ('Source')"),
    "wide metadata": ([["Account", "123", "EUR"], ["Balance", "5.50", "EUR"], [], HEADER, *ROWS], "lines 1-2"),
    "long metadata": ([*([f"Key {n}:", "x"] for n in range(30)), HEADER, *ROWS], "line 31 is read as the header"),
    "summary above": ([["Owner", "Bank"], ["Ann", "ABC"], [], HEADER, *ROWS], "line 4 is read as the header"),
    "comments": ([["# made by", "a", "tool"], ["# v2"], HEADER, *ROWS], "line 3 is read as the header"),
    "code fence": ([["```csv"], HEADER, *ROWS, ["```"]], "below the table in line 15"),
    "groups": ([["Details", "Values"], HEADER, *ROWS], "above the table in line 1"),
    "margins": ([[], ["", "Sales"], *(["", "", *row] for row in [HEADER, *ROWS])], "line 3 is read as the header"),
    "empty column": ([[row[0], "", *row[1:]] for row in [HEADER, *ROWS]], ""),
    "units": ([HEADER, ["", "people", "EUR"], *ROWS], "the units or descriptions in line 2"),
    "units in brackets": ([HEADER, ["(name)", "(count)", "(€)"], *ROWS], "units or descriptions in line 2"),
    "signs for units": ([HEADER, ["", "-", "$"], *ROWS], "units or descriptions in line 2"),
    "a percent sign for a unit": ([HEADER, ["", "%", "€"], *ROWS], "units or descriptions in line 2"),
    "a rule": ([HEADER, ["---", "---", "---"], *ROWS], "units or descriptions in line 2"),
    "pages": ([["Sales"], HEADER, *ROWS[:5], [], ["Sales"], HEADER, *ROWS[5:]], "repeated header in lines 9-10"),
    "total": ([HEADER, *ROWS, total(ROWS)], "left out: the totals in line 14 ('Total')"),
    "total after a gap": ([HEADER, *ROWS, [], total(ROWS, "Summe:")], "totals in line 15"),
    "total in Chinese": ([HEADER, *ROWS, total(ROWS, "合计")], "totals in line 14"),
    "total of one column": ([HEADER, *ROWS, ["Итого", "", total(ROWS)[2]]], "totals in line 14"),
    "total without a label": ([HEADER, *ROWS, total(ROWS, "")], "totals in line 14"),
    "total first": ([HEADER, total(ROWS, "Insgesamt"), *ROWS], "totals in line 2"),
    "total and mean": ([HEADER, *ROWS, total(ROWS), ["Average", "16.33", "426"]], "totals in lines 14-15"),
    "subtotals": (
        [HEADER, *ROWS[:1], total(ROWS[:1], "A Total"), *ROWS[1:], total(ROWS[1:], "B Total"), total(ROWS)],
        "totals in lines 3, 15-16",
    ),
    "subtotals without labels": ([HEADER, *ROWS[:5], total(ROWS[:5], ""), *ROWS[5:], total(ROWS[5:], "")], "7, 15"),
    "footnotes": ([HEADER, *ROWS, total(ROWS), [], ["Provisional"], ["1)", "Net"]], "below the table in lines 16-17"),
    "second table": ([HEADER, *ROWS, [], ["town", "rent", "tax"], ["Ulm", "5", "6"]], "below the table in lines 15-16"),
}


@pytest.mark.parametrize("kind", [",", "\t", "padded", "xlsx"])
@pytest.mark.parametrize(("rows", "note"), SURROUNDINGS.values(), ids=SURROUNDINGS)
def test_what_surrounds_a_table_is_left_out_in_one_note(tmp_path, rows, note, kind):
    table, notes = read(save(tmp_path, rows, kind))
    assert table == [HEADER, *ROWS]
    assert note in notes and "|" not in notes and bool(notes) == bool(note)


@pytest.mark.parametrize("kind", [",", "\t", "padded", "xlsx"])
@pytest.mark.parametrize("text", ["Source: our accounts", "All amounts are given before any tax"])
def test_a_text_directly_below_the_table_is_a_note_only_if_its_row_is_narrower(tmp_path, text, kind):
    table, notes = read(save(tmp_path, [HEADER, *ROWS, [text]], kind))
    if kind in ",\t":
        assert table == [HEADER, *ROWS] and "below the table in line 14" in notes
    else:
        assert table == [HEADER, *ROWS, [text, "", ""]] and "if it is none, add ?rows=2-13" in notes


WHOLE_TABLES = {
    "dashes at the top": [HEADER, ["", "-", "-"], *ROWS],
    "years at the top": [HEADER, ["", "2021", "2021"], *ROWS],
    "a company called Total": [HEADER, *ROWS[:6], ["Total", "900", "99999.00"], *ROWS[6:]],
    "a product with that word": [HEADER, *ROWS, ["Total Care", "3", "20.00"]],
    "a prompt that is Sum": [["prompt", "completion"], *CHATS, ["Sum", "The result of an addition."]],
    "a sum by chance": [["name", "a", "b"], ["x", "1", "0"], ["y", "1", "1"], ["z", "0", "1"], ["w", "2", "2"]],
    "gaps at the top": [HEADER, ["shop x", "n/a", "n/a"], *ROWS],
    "gaps at the end": [HEADER, *ROWS, ["shop x", "", ""]],
    "gaps in the middle": [HEADER, *ROWS[:3], ["shop x", "", ""], ["", "4", "5.00"], *ROWS[3:]],
    "a word among numbers": [["name", "size"], ["x", "unknown"], *(row[:2] for row in ROWS)],
    "numbered by a sign": [["#", "name"], *([f"# {n}", f"item {n}"] for n in range(9))],
    "a class called like its column": [["smoker", "name"], *([("smoker", "no")[n % 2], "abcdef"[n]] for n in range(6))],
    "dates as names": [["land", "2020-01", "2020-02"], *ROWS],
    "years as names": [["land", "1990", "2000", "2020"], *([*row, "7"] for row in ROWS)],
    "counted rows": [["id", "kind"], *([str(n), ("Total Care", "soap")[n % 3 > 0]] for n in range(1, 9))],
    "a rating": [["rating", "year"], *([("Average", "Good")[n % 2], str(2000 + n % 3)] for n in range(9))],
    "aligned numbers in cells": [["q", "a"], *([f"{n}  2  3", "4"] for n in range(9))],
    "aligned tables in cells": [["q", "a"], *(["1  2  3\n" * 90 + str(n), "up"] for n in range(3))],
    "codes among numbers": [
        ["ticket", "a", "b"],
        *([f"PC {n}", "", ""] if n % 9 == 8 else [str(n), "1", "2"] for n in range(30)),
    ],
    "lists in cells": [["q", "a"], *([f'["{n}"]', f"[{n}, 'x']"] for n in range(5))],
    "one column": [["text"], ["Source: a book"], ["a; b"], ["c; d"], ["e; f"], ["Total"]],
}


@pytest.mark.parametrize("kind", [",", "xlsx"])
@pytest.mark.parametrize("rows", WHOLE_TABLES.values(), ids=WHOLE_TABLES)
def test_a_real_row_is_never_left_out(tmp_path, rows, kind):
    path = save(tmp_path, rows, kind)
    records = list(read_records(path))
    assert [list(records[0].value), *(list(record.value.values()) for record in records)] == rows
    assert records[-1].source_notes == ()


def test_a_block_that_describes_each_column_is_left_out(tmp_path):
    block = [["Code", "A1", "B2"], ["Multiplier", "1", "1"], ["Unit", "people", "EUR"], ["Remarks", "", ""]]
    table, notes = read(save(tmp_path, [HEADER, *block, *shops(40)]))
    assert table == [HEADER, *shops(40)] and "descriptions in lines 2-5" in notes


def test_years_without_a_name_are_no_index(tmp_path):
    path = save(tmp_path, [["Prices"], ["", "level", "change"], *([str(2000 + n), "5", "6"] for n in range(9))])
    assert load(path)["Unnamed: 0"].tolist() == list(range(2000, 2009))


def test_a_last_row_called_total_that_is_no_sum_is_kept_with_a_note(tmp_path):
    rows = [HEADER, *ROWS, ["Total", "900", "99999.00"]]
    table, notes = read(save(tmp_path, rows))
    assert table == rows and "line 14 ('Total') is read as an example" in notes


@pytest.mark.parametrize("label", ["Total", ""])
def test_totals_are_found_far_beyond_the_rows_that_are_kept_in_memory(tmp_path, label):
    rows = shops(9_000)
    lines = [HEADER, *rows[:700], total(rows[:700], label), *rows[700:], total(rows[700:], label), total(rows, label)]
    table, notes = read(save(tmp_path, [*lines, ["Source: us"]]))
    assert table == [HEADER, *rows] and "totals in lines 702, 9003-9004" in notes


NAMES = {
    "repeated": ([["a", "b", "a", "a.1"]], ["a", "b", "a.2", "a.1"]),
    "empty": ([["shop", "", "sales", ""]], ["shop", "Unnamed: 1", "sales", "Unnamed: 3"]),
    "an empty corner": ([["", "a", "b", "c"]], ["Unnamed: 0", "a", "b", "c"]),
    "merged above": (
        [["", "2023", "", "2024"], ["shop", "in", "out", "in"]],
        ["shop", "2023 in", "2023 out", "2024 in"],
    ),
    "merged down": (
        [["shop", "staff", "sales", ""], ["", "", "net", "tax"]],
        ["shop", "staff", "sales net", "sales tax"],
    ),
    "years below": ([["shop", "sales"], ["", "2021", "2022", "2023"]], ["shop", *(f"sales 202{n}" for n in (1, 2, 3))]),
}


@pytest.mark.parametrize("kind", ["padded", "xlsx"])
@pytest.mark.parametrize(("header", "names"), NAMES.values(), ids=NAMES)
def test_every_column_gets_a_name_of_its_own(tmp_path, header, names, kind):
    rows = [[*row, "7"] for row in ROWS]
    table, notes = read(save(tmp_path, [*header, *rows], kind))
    assert table == [names, *rows] and notes


HEADERLESS = {
    "words": [[("low", "mid")[n % 2], ("low", "big", "huge")[n % 3], ("keep", "sell")[n // 4]] for n in range(8)],
    "messages": [[("fine", "junk")[n % 2], f"See you at the gate {'abcdefgh'[n]}"] for n in range(8)],
    "dates and amounts": [[f"0{n + 1}/02/2024", f"${n}.50", "abcdefgh"[n]] for n in range(8)],
    "gaps first": [["1", "", "", ""], *([str(n), "2", "3", "4"] for n in range(8))],
}


@pytest.mark.parametrize("title", [[], [["Our data"], []]])
@pytest.mark.parametrize("rows", HEADERLESS.values(), ids=HEADERLESS)
def test_a_table_without_a_header_keeps_its_first_row(tmp_path, rows, title):
    table, _ = read(save(tmp_path, [*title, *rows], "\t"))
    assert table == [[f"column_{n + 1}" for n in range(len(rows[0]))], *rows]


@pytest.mark.parametrize("kind", [",", ";", "xlsx"])
@pytest.mark.parametrize("top", [[["Chats"], []], [["Support chats"]], [["Source:", "us"]], [["By", "Ann"], []]])
def test_chats_are_found_below_a_title(tmp_path, top, kind):
    records = read_records(save(tmp_path, [*top, ["prompt", "completion"], *CHATS, [], ["Exported today"]], kind))
    assert [record.value for record in records] == [{"prompt": prompt, "completion": text} for prompt, text in CHATS]


def test_decimal_commas_and_a_title_with_a_comma_do_not_make_it_the_separator(tmp_path):
    rows = [[name, staff, sales.replace(".", ",")] for name, staff, sales in ROWS]
    header = ["shop", "staff", "sales, net"]
    assert read(save(tmp_path, [["Sales, by shop"], header, *rows, ["x", "1", "2"], *rows], "|"))[0][0] == header


def test_short_rows_are_filled_unless_their_cells_have_moved(tmp_path):
    table, notes = read(save(tmp_path, [HEADER, *ROWS, ["shop x", "4"]]))
    assert table[-1] == ["shop x", "4", ""] and "missing at the end of line 14" in notes
    with pytest.raises(LocalError, match="line 14 has 2 cells"):
        load(save(tmp_path, [HEADER, *ROWS, ["4", "5.00"]]))


def test_a_header_that_is_too_narrow_is_not_taken_for_a_title(tmp_path):
    with pytest.raises(LocalError, match="line 2 has 5 cells"):
        load(write(tmp_path, "a,b\n" + "1,5,2,5,3\n" * 9))
    with pytest.raises(LocalError, match="column 3 has no name in line 1"):
        load(write(tmp_path, "a,b,,,\n" + "1,5,2,5,3\n" * 9))
    assert load(write(tmp_path, "price\n1,5\n2,25\n3,5\n"))["price"].tolist() == [1.5, 2.25, 3.5]


SPACED = {
    "aligned": "".join(f"{n:<5}{n * 2:>6}   x{n}\n" for n in range(3, 9)),
    "single spaces": "".join(f"{n} {n * 2} x{n}\n" for n in range(3, 9)),
    "a tab before a quoted text": "".join(f'{n}   {n * 2}\t"x {n}"\n' for n in range(3, 9)),
    "spaces within a text": "".join(f"{n}   {n * 2}   x {'y ' * (n % 3)}z\n" for n in range(3, 9)),
    "commas and spaces": "".join(f"{n}, {n * 2}, x{n}\n" for n in range(3, 9)),
    "doubled tabs": "".join(f"{n}\t{n * 2}{chr(9) * (1 + (n == 5))}x{n}\n" for n in range(3, 9)),
    "comments": "# made by a tool\n# today\n" + "".join(f"{n} {n * 2} x{n}\n" for n in range(3, 9)),
}


@pytest.mark.parametrize("name", ["a.csv", "a.txt", "a.data", "a.dat", "a", "a.data.gz"])
@pytest.mark.parametrize("text", SPACED.values(), ids=SPACED)
def test_the_content_shows_a_table_and_its_separator(tmp_path, text, name):
    (path := tmp_path / name).write_bytes(gzip.compress(text.encode()) if name.endswith("gz") else text.encode())
    columns = load(path)
    assert (len(columns), columns["column_2"].tolist()) == (3, [6, 8, 10, 12, 14, 16])


PROSE = {
    "verses": "Roses are red, violets blue\nSugar is sweet, so are you\n" * 20,
    "a list": "one, two, three\nfour, five, six\n" * 20,
    "a play": "HAMLET\tTo be, or not to be, that is the question.\nOPHELIA\tGood my lord, how are you?\n" * 20,
    "numbered verses": "".join(f"{n}\tAnd there was evening, and there was morning.\n" for n in range(40)),
    "indented": "\tIt was a dark night\n\tand the rain fell\n" * 20,
    "sums": "".join(f"{n} + 2 = {n + 2}\n" for n in range(40)),
    "code": "x = f(a, b);\ny = g(c, d);\n" * 20,
    "a log": "".join(f"2024-01-02 10:00:{n:02},120 INFO the server has started again\n" for n in range(40)),
    "names": "Ann\nBob\nCy\n" * 20,
}


@pytest.mark.parametrize("text", PROSE.values(), ids=PROSE)
def test_prose_stays_text(tmp_path, text):
    assert load(write(tmp_path, text, "a.txt"))["x"].shape[1] == 64


def test_chats_in_a_txt_file_are_a_table_unless_the_user_says_otherwise(tmp_path):
    path = save(tmp_path, [["prompt", "completion"], *CHATS], "\t").rename(tmp_path / "chats.txt")
    assert [list(record.value.values()) for record in read_records(path)] == CHATS
    assert [list(record.value) for record in read_records(f"{path}?format=text")] == [["text"]]
    assert format_of(parse_file(f"{write(tmp_path, PROSE['a play'], 'play.txt')}?format=table")) == ".csv"


OPTIONS = {
    "?header=1": ([["1", "2"], ["3", "4"]], [["1", "2"], ["3", "4"]]),
    "?header=2": ([["x", "y", "z"], HEADER, *ROWS], [HEADER, *ROWS]),
    "?header=1-2": ([["a", "b"], ["x", "y"], ["1", "2"]], [["a x", "b y"], ["1", "2"]]),
    "?header=none": ([["a", "b"], ["c", "d"]], [["column_1", "column_2"], ["a", "b"], ["c", "d"]]),
    "?rows=2-": ([HEADER, *ROWS, total(ROWS)], [HEADER, *ROWS, total(ROWS)]),
    "?rows=3-4,7": ([HEADER, *ROWS], [HEADER, *ROWS[1:3], ROWS[5]]),
    "?columns=B-C&header=1": ([[*row, "x"] for row in [HEADER, *ROWS]], [row[1:] for row in [HEADER, *ROWS]]),
    "?columns=a-b": ([HEADER, *ROWS], [row[:2] for row in [HEADER, *ROWS]]),
}


@pytest.mark.parametrize("kind", [",", "xlsx"])
@pytest.mark.parametrize("options", OPTIONS)
def test_an_option_overrules_each_guess(tmp_path, options, kind):
    rows, expected_rows = OPTIONS[options]
    assert read(save(tmp_path, rows, kind), options)[0] == expected_rows


def test_options_name_the_separator_the_encoding_and_the_locale(tmp_path):
    with zipfile.ZipFile(archive := tmp_path / "a.zip", "w") as file:
        file.writestr("a.csv", "a,b&town\n1.200&Plzeň\n".encode("cp1250"))
    columns = load(f"{archive}?separator=&&encoding=cp1250&locale=de")
    assert (columns["a,b"].tolist(), columns.classes["town"]) == ([1200], ("Plzeň",))


@pytest.mark.parametrize(
    "option", ["header=0", "header=99", "rows=9-3", "columns=C-A", "separator=ab", "encoding=hex", "header=1&row=2"]
)
def test_a_wrong_option_is_refused_with_a_fix(tmp_path, option):
    with pytest.raises(LocalError, match=r"has (the option|no header in line 99).*fix: "):
        load(f"{save(tmp_path, [HEADER, *ROWS])}?{option}")


FIRST_SHEETS = {
    "Sheet1": [["Column", "Meaning"], ["staff", "How many work there"], ["sales", "What came in"]],
    "Read me": [["Version", "2"], ["Year", "2024"], ["Edition", "3"]],
    "Start": [["Our shops"], ["Author", "Ann"], ["Contact", "Bob"], ["Ask us for more."]],
}


@pytest.mark.parametrize("title", FIRST_SHEETS)
def test_a_sheet_of_notes_gives_way_to_the_table(tmp_path, title):
    path = save_book(tmp_path, **{title: FIRST_SHEETS[title]}, Figures=[HEADER, *ROWS])
    table, notes = read_rows(path)
    assert table[0] == HEADER and "'Figures' is read" in notes[0]


def test_a_small_table_comes_before_a_larger_one_and_any_sheet_can_be_named(tmp_path):
    path = save_book(tmp_path, Chats=[["q", "a"], *CHATS[:3]], **{"R&D&more=2": [HEADER, *ROWS], "R&D": ROWS})
    assert len(list(read_records(path))) == 3
    assert read(path, "?sheet=R&D&more=2")[0] == [HEADER, *ROWS]
    assert read(path, "?sheet=R&D&header=3")[0] == ROWS[2:]
