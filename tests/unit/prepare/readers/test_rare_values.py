"""Values that are rare, or that stand late in a file, change no other row and stay different."""

import json

import pytest

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")


def saved(tmp_path, lines, name="a.csv"):
    (path := tmp_path / name).write_text("".join(f"{line}\n" for line in lines))
    return path


def cells_of(columns, name):
    names = columns.classes.get(name)
    return [names[cell] if names else str(cell) for cell in columns[name].tolist()]


@pytest.mark.parametrize("blank_row", [99, 450, 499, 501])
def test_no_row_is_lost_where_pyarrow_takes_over_behind_stray_quotes(tmp_path, blank_row):
    lines = ['"' * (n in (100, 500)) + f"w{n % 5}\t{n % 2}" + "\n" * (n == blank_row) for n in range(1_000)]
    path = saved(tmp_path, ["text\ty", *lines], "a.tsv")
    assert load(path).rows == len(list(read_records(path))) == 1_000


@pytest.mark.parametrize("code", ["ALT-{}", "SUM_{}", "total/{}", "AVG.{}"])
def test_codes_below_numbers_are_no_totals(tmp_path, code):
    skus = [*map(str, range(1_000, 1_500)), *map(code.format, range(500, 1_000))]
    columns = load(saved(tmp_path, ["sku,qty", *(f"{sku},{n * 7 % 23}" for n, sku in enumerate(skus))]))
    assert cells_of(columns, "sku") == skus


@pytest.mark.parametrize("mark", "|;")
@pytest.mark.parametrize("last_rows", [[], ["Drama"]])
def test_one_column_of_tags_is_not_split(tmp_path, mark, last_rows):
    tags = [*"Action|Drama Comedy|Drama Action|War War|Drama".replace("|", mark).split(), *last_rows]
    assert cells_of(load(saved(tmp_path, ["tags", *tags])), "tags") == tags


@pytest.mark.parametrize(
    "cells",
    [
        "-9123456789012345678 1234567890123456789 1234567890123456788",
        "9223372036854775807 9223372036854775806 1",
        "-9223372036854775809 -9223372036854775810 1",
        "1 2- 2 3- 3 1- " * 3,
    ],
)
def test_cells_that_differ_stay_as_they_are_written(tmp_path, cells):
    lines = ["n,value", *(f"{n % 2},{cell}" for n, cell in enumerate(cells.split()))]
    assert cells_of(load(saved(tmp_path, lines)), "value") == cells.split()


def test_an_amount_with_a_final_minus_is_negative(tmp_path):
    assert load(saved(tmp_path, ["n,value", *["1,35-", "2,12", "3,5-"] * 4]))["value"].tolist() == [-35, 12, -5] * 4


@pytest.mark.parametrize("mark", "²⁴⁹₂")
def test_the_number_of_a_footnote_is_no_digit(tmp_path, mark):
    with pytest.raises(LocalError, match=f"'135{mark}' in line 3"):
        load(saved(tmp_path, ["n,value", "1,120", f"2,135{mark}", "3,99"]))


def test_a_late_fraction_makes_floats_of_a_json_column(tmp_path):
    rows = [{"a": n if n < 600 else 0.5, "b": "xy"[n % 2]} for n in range(700)]
    columns = load(saved(tmp_path, map(json.dumps, rows), "a.jsonl"))
    assert columns["a"].tolist() == [row["a"] for row in rows]


def test_a_huge_integer_above_fractions_is_refused_in_one_line(tmp_path):
    rows = [*[{"a": 2**60 + 1}] * 256, {"a": 0.5}]
    with pytest.raises(LocalError, match="do not fit their column's type"):
        load(saved(tmp_path, map(json.dumps, rows), "a.jsonl"))


@pytest.mark.parametrize("place", [20, 70])
def test_a_stray_line_takes_no_rows_with_it_from_a_statement_without_a_header(tmp_path, place):
    lines = [f"{13 + n % 15}.09.2017;Shop {n % 9};-{n * 7 % 90},87;EUR;;" for n in range(73)]
    assert load(saved(tmp_path, [*lines[:place], "A line of text;;", *lines[place:]])).rows == 73


@pytest.mark.parametrize("last_year", ["2015**", "2015 p", "2015†", "2015 (e)", "2015"])
def test_years_with_the_marks_of_footnotes_are_a_header(tmp_path, last_year):
    lines = [f"{chr(65 + n) * 2},{n * 37 % 91}.5,{n * 53 % 83}.25,{n * 11 % 71}" for n in range(20)]
    columns = load(saved(tmp_path, [f"STATE,2013,2014,{last_year}", *lines]))
    assert (list(columns), columns.rows) == (["STATE", "2013", "2014", last_year], 20)


@pytest.mark.parametrize("cells", ["249.000 315.000 99.000", "1.200 3.500 12.750", "-4.000 8.250", "1.200 - 2.400"])
def test_round_numbers_with_a_point_between_semicolons_have_two_readings(tmp_path, cells):
    path = saved(tmp_path, ["n;price", *(f"{n % 2};{cell}" for n, cell in enumerate(cells.split()))])
    with pytest.raises(LocalError, match=r"locale=en .*locale=de"):
        load(path)
    english, german = (load(f"{path}?locale={locale}")["price"][0] for locale in ("en", "de"))
    first = float(cells.split()[0])
    assert (english, german) == pytest.approx((first, 1_000 * first))


@pytest.mark.parametrize(
    ("separator", "cells"),
    [(";", "1.734 1.650"), (";", "0.250 1.250"), (";", "1.25 2.500"), *((mark, "1.500 2.000") for mark in ",\t|")],
)
def test_other_decimals_are_read_as_they_are_written(tmp_path, separator, cells):
    lines = [f"{n}{separator}{cell}" for n, cell in enumerate(["size", *cells.split()])]
    columns = load(saved(tmp_path, ["n" + lines[0][1:], *lines[1:]]))
    assert columns["size"].tolist() == pytest.approx(list(map(float, cells.split())))
