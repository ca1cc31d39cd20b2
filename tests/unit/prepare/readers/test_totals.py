"""Tests that a row is a total only if its numbers are sums, wherever it stands and however long its table is."""

import random
import re

import pytest

from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.rows import sums, text_rows
from cyxnode.protocol.errors import LocalError
from support.training.table_rows import read_rows

HEADER = ["area", "year", "people", "homes"]


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(text_rows, "_BLOCK_CHARS", 5_000)
    monkeypatch.setattr(sums, "_WINDOW_NUMBERS", 300)


def districts(count, first=0):
    return [[f"District {n}", 2020, 200 + n * 61 % 797, 50 + n * 37 % 311] for n in range(first, first + count)]


def total(label, rows):
    return [label, 2020, sum(row[2] for row in rows), sum(row[3] for row in rows)]


def save(folder, rows, separator=","):
    (path := folder / "table.csv").write_text("".join(separator.join(map(str, cells)) + "\n" for cells in rows))
    return path


def as_text(rows):
    return [list(map(str, cells)) for cells in rows]


@pytest.mark.parametrize("count", [5, 100, 3_000])
@pytest.mark.parametrize("position", [0, 0.5, 1])
@pytest.mark.parametrize("label", ["Total", "All areas, total".replace(",", ":"), ""])
def test_a_marked_sum_is_left_out(tmp_path, count, position, label):
    rows = districts(count)
    index = int(position * count)
    table, (note,) = read_rows(save(tmp_path, [HEADER, *rows[:index], total(label, rows), *rows[index:]]))
    assert table == as_text([HEADER, *rows]) and f"the totals in line {index + 2} " in note


@pytest.mark.parametrize("count", [5, 100, 3_000])
@pytest.mark.parametrize("position", [0, 0.5, 1])
def test_an_unmarked_sum_has_two_readings(tmp_path, count, position):
    rows = districts(count)
    index = int(position * count)
    all_rows = [HEADER, *rows[:index], total("Velmoria", rows), *rows[index:]]
    path = save(tmp_path, all_rows)
    for read in (read_rows, lambda path: list(read_records(path))):
        with pytest.raises(LocalError, match=rf"line {index + 2} \('Velmoria'\) .* a total or an example") as refusal:
            read(path)
    as_total, as_example = re.findall(r"\?rows=[-\d,]*\d", refusal.value.fix)
    assert read_rows(f"{path}{as_total}") == (as_text([HEADER, *rows]), ())
    assert read_rows(f"{path}{as_example}") == (as_text(all_rows), ())


def test_the_options_of_both_readings_leave_out_what_surrounds_the_table(tmp_path):
    north, south = districts(6), districts(7, 6)
    rows = [*north, total("North", north), HEADER, *south, total("South", south)]
    with pytest.raises(LocalError, match=r"add \?rows=3-8,11-17 .* a total, or \?rows=3-9,11-18 if not"):
        read_rows(save(tmp_path, [["Census"], HEADER, *rows, ["Source: us"]]))


@pytest.mark.parametrize("order", [1, -1])
def test_subtotals_of_several_levels_are_left_out_below_or_above_their_rows(tmp_path, order):
    rows, lines = [], []
    for _ in range(3):
        start = len(rows)
        for size in (4, 1, 90, 2):
            group = districts(size, len(rows))
            rows += group
            lines += [*group, total("Subtotal", group)]
        lines.append(total("Region total", rows[start:]))
    lines.append(total("Grand total", rows))
    assert read_rows(save(tmp_path, [HEADER, *lines[::order]]))[0] == as_text([HEADER, *rows[::order]])


@pytest.mark.parametrize(
    "cells",
    [
        ["1.200,50 €", "950,25 €", "13,00 €", "2.163,75 €"],
        ["1.200", "950", "2.345", "4.495"],
        ["$1,200.50", "($35.50)", "$7.25", "$1,172.25"],
        ["12.5", "n/a", "1e2", "7.25", "119.75"],
        ["33.3%", "33.3%", "33.3%", "100.0%"],
    ],
)
def test_displayed_numbers_are_added_up(tmp_path, cells):
    rows = [["item", "amount"], *zip("abcd", cells[:-1], strict=False)]
    assert read_rows(save(tmp_path, [*rows, ["Total", cells[-1]]], ";"))[0] == as_text(rows)


def test_a_mean_is_left_out_only_if_its_label_does_not_fit_its_column(tmp_path):
    rows = [["year", "kind", "price"], *([2001 + n, "ab"[n % 2], 10 + n] for n in range(9))]
    assert read_rows(save(tmp_path, [*rows, ["Mean", "", 14]]))[0] == as_text(rows)
    table, (note,) = read_rows(save(tmp_path, [*rows, ["", "Mean", 14]]))
    assert len(table) == 11 and "?rows=2-10" in note


def fibonacci(count):
    numbers = [1, 1]
    while len(numbers) < count:
        numbers.append(sum(numbers[-2:]))
    return numbers


def random_walk(seed):
    draw = random.Random(seed)
    return [round(draw.gauss(0, 300), 2) for _ in range(20_000)]


SERIES = {
    "counting": [1, 2, 3],
    "counting on": list(range(1, 300)),
    "Fibonacci": fibonacci(40),
    "powers of two": [2**n for n in range(40)],
    "doubling from two ones": [1, *(2**n for n in range(40))],
    "halves": [0.5**n for n in range(1, 40)],
    "years": [2020] * 50,
    "zeros": [0] * 50,
    "one large number twice": [1_234_567, 1, 2, 0, 1_234_570],
    "both signs": random_walk(1),
}


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("numbers", SERIES.values(), ids=SERIES)
def test_numbers_that_add_up_by_chance_are_examples(tmp_path, numbers, order):
    rows = [["name", "number"], *([f"n{'abc'[n % 3]}", number] for n, number in enumerate(numbers[::order]))]
    assert read_rows(save(tmp_path, rows)) == (as_text(rows), ())


@pytest.mark.parametrize("label", ["Total", "Ensemble", "Mean", ""])
def test_a_label_that_recurs_is_a_category(tmp_path, label):
    rows = [[name, n, 120, (n * 5 + k * 3) % 17 / 100] for n in range(1, 400) for k, name in enumerate(("One", label))]
    rows.insert(0, ["method", "seed", "epochs", "score"])
    assert read_rows(save(tmp_path, rows)) == (as_text(rows), ())


def test_a_label_whose_rows_are_mostly_no_sums_is_a_category(tmp_path):
    rows = [HEADER]
    for month in range(9):
        group = districts(6, 6 * month)
        rows += [*group, total("Total", group if month < 3 else group[:3])]
    assert read_rows(save(tmp_path, rows))[0] == as_text(rows)
