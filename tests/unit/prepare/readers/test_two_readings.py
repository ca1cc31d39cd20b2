"""Cells such as `1.200`: what decides them, when they are refused, and how later files and options change that."""

import json
from datetime import date

import pytest
from openpyxl import Workbook
from torch import nn

from cyxnode.prepare.datasets.date_columns import date_format, days_in
from cyxnode.prepare.datasets.preprocessed import fit_table
from cyxnode.prepare.jobs.data import load_like, training_data
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.load import load, load_tokens
from cyxnode.protocol.errors import LocalError
from support.training.data_jobs import job_of

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")


def saved(path, cells, delimiter=";"):
    """Write the cells of a text such as "1.200|950" as the column `a`, beside a target."""
    rows = [f"{cell}{delimiter}{row % 2}\n" for row, cell in enumerate(cells.split("|"))]
    path.write_text("".join([f"a{delimiter}y\n", *rows]), encoding="utf-8")
    return str(path)


@pytest.mark.parametrize("delimiter", ";\t|")
@pytest.mark.parametrize(
    ("cells", "numbers"),
    [
        ("1.234|950|2.345", [1.234, 950, 2.345]),
        ("1.125|2.250|0", [1.125, 2.25, 0]),
        ("1.125|2.25|100", [1.125, 2.25, 100]),
        ("1.125|2.375|5", [1.125, 2.375, 5]),
        ("16.585|13.790", [16.585, 13.79]),
        ("1.200|1.200.000|950", [1200, 1_200_000, 950]),
        ("1,200|1,234,567", [1200, 1_234_567]),
        ("950|1,200|12,500", [950, 1200, 12_500]),
        ("$1,200|$2,431", [1200, 2431]),
        ("1,659|1,7", [1.659, 1.7]),
    ],
)
def test_the_cells_of_a_column_decide_its_numbers(tmp_path, delimiter, cells, numbers):
    columns = load(saved(tmp_path / "table.csv", cells, delimiter))
    assert (columns["a"].tolist(), columns.notes) == (pytest.approx(numbers), ())


def test_a_long_integer_shows_that_points_separate_no_thousands(tmp_path):
    assert load(saved(tmp_path / "table.csv", "1.250|12000", ","))["a"].tolist() == [1.25, 12000]


@pytest.mark.parametrize("delimiter", ";\t|")
@pytest.mark.parametrize(
    ("cells", "english", "german"),
    [
        ("7.948|10.880|-999", 7.948, 7948),
        ("1.125|2.250|100", 1.125, 1125),
        ("1.200|950", 1.2, 1200),
        ("$3.459|$3.450|$4", 3.459, 3459),
        ("1.200 €|2.500 €", 1.2, 1200),
        ("1.734|1.802|1,75", 1.734, 1734),
        ("1,659|1,712", 1659, 1.659),
        ("1,659 €|1,712 €", 1659, 1.659),
        ("R$ 5,899|R$ 6,019", 5899, 5.899),
        ("1,734|1.75", 1734, 1.734),
    ],
)
def test_two_readings_are_refused_with_both_values_and_the_option(tmp_path, delimiter, cells, english, german):
    path = saved(tmp_path / "table.csv", cells, delimiter)
    with pytest.raises(LocalError, match=f"in line 2: .* may be {english} or {german}") as caught:
        load(path)
    for locale, number in (("en", english), ("de", german)):
        assert f"?locale={locale} (for {number})" in caught.value.fix
        assert load(f"{path}?locale={locale}")["a"][0] == pytest.approx(number)


LATER_FILES = [
    (",", "0.125|2.250|100", "1.125|2.250|100", [1.125, 2.25, 100]),
    (";", "0.125|2.250|100", "1.125|2.250|100", [1.125, 2.25, 100]),
    (";", "1.234|2.345", "1.200|2.300", [1.2, 2.3]),
    (";", "950|1.200|2.345,0", "1.234|2.345", [1234, 2345]),
    ("\t", "1.200,5|3,5", "1.234|2.345", [1234, 2345]),
    (";", "1,5|2,5", "1,234|2,345", [1.234, 2.345]),
    (";", "1,200.5|2.5", "1,234|2,345", [1234, 2345]),
    (";", "1.5|2.5", "1,5|1.200,0", [1.5, 1200]),
    (",", "$5|$7", "5|7", [5, 7]),
]


def job_with_validation(train, validation, **settings):
    return job_of(nn.Linear(1, 2), train, target="y", validation=validation, **settings)


@pytest.mark.parametrize(("delimiter", "first", "later", "numbers"), LATER_FILES)
def test_later_files_are_read_as_the_training_file(tmp_path, delimiter, first, later, numbers):
    train = saved(tmp_path / "train.csv", first, delimiter)
    other = saved(tmp_path / "test.csv", later, delimiter)
    expected = pytest.approx(numbers, rel=1e-5)
    assert load(tmp_path)["a"][-len(numbers) :].tolist() == expected
    assert training_data(job_with_validation(train, other)).held_out["x"][:, 0].tolist() == expected
    data = training_data(job_with_validation(train, other, auto_preprocess=True))
    (column,) = data.preprocessing.columns
    assert (data.held_out["x"][:, 0] * column.scale + column.mean).tolist() == expected
    assert load_raw(other, data.preprocessing)["a"].tolist() == expected
    assert load_like(other, load(train, target="y"), with_target=False)["a"].tolist() == expected


@pytest.mark.parametrize(("first", "later"), [("5%|7%", "5|7"), ("5|7", "5%|7%"), ("5 kg|7 kg", "5 lb|7 lb")])
def test_a_later_file_with_another_unit_is_refused(tmp_path, first, later):
    train, other = saved(tmp_path / "train.csv", first), saved(tmp_path / "test.csv", later)
    message = "test.csv: column 'a' has '5.*' in line 2, but the training data has numbers with"
    with pytest.raises(LocalError, match=message):
        load(tmp_path)
    for preprocesses in (False, True):
        with pytest.raises(LocalError, match=message):
            training_data(job_with_validation(train, other, auto_preprocess=preprocesses))


def test_a_model_that_learnt_plain_decimals_gets_decimals(tmp_path):
    train = load(saved(tmp_path / "train.csv", "0.5|10.5|20.5", ","))
    preprocessing = fit_table([train], "y", None, (), False).preprocessing
    columns = load_raw(saved(tmp_path / "new.csv", "1.125|2.250|5"), preprocessing)
    assert columns["a"].tolist() == [1.125, 2.25, 5]


@pytest.mark.parametrize("cell", ["1.234", "1,234"])
def test_a_prediction_file_that_shows_another_decimal_mark_is_not_read_as_the_training_file(tmp_path, cell):
    (tmp_path / "train.csv").write_text("a;b;y\n1,5;2,5;0\n3,5;1,5;1\n")
    (tmp_path / "new.csv").write_text(f"a;b\n{cell};2.5\n")
    preprocessing = fit_table([load(tmp_path / "train.csv")], "y", None, (), False).preprocessing
    with pytest.raises(LocalError, match=r"since column 'b' has '2\.5'"):
        load_raw(tmp_path / "new.csv", preprocessing)


@pytest.mark.parametrize(
    ("cells", "option", "numbers"),
    [
        (["1.000", "1.061"], "", [1, 1.061]),
        (["1.061", "2.345"], "", [1.061, 2.345]),
        ([950, "1.061"], "", [950, 1.061]),
        (["1.000", "1.061", 950], "?locale=de", [1000, 1061, 950]),
        (["1.061", "12,5"], "?locale=de", [1061, 12.5]),
        (["1.061", 0.5], "", [1.061, 0.5]),
        ([1.061, 2.345, 950], "", [1.061, 2.345, 950]),
        ([1.061, 2.345], "?locale=de", [1.061, 2.345]),
    ],
)
def test_only_the_texts_of_a_workbook_have_two_readings(tmp_path, cells, option, numbers):
    workbook = Workbook()
    for row in ([], [None, "y", "a"], *([None, number % 2, cell] for number, cell in enumerate(cells))):
        workbook.active.append(row)
    workbook.save(tmp_path / "table.xlsx")
    columns = load(f"{tmp_path}/table.xlsx{option}")
    assert columns["a"].tolist() == pytest.approx(numbers)


def first_day(columns):
    return date.fromordinal(date(1970, 1, 1).toordinal() + int(days_in(columns, "a", date_format(columns, "a"))[0]))


@pytest.mark.parametrize(("option", "month"), [("", 4), ("?locale=de", 4), ("?locale=en_US", 3)])
@pytest.mark.parametrize("cells", ["03.04.2024|05.06.2024", "3.4.24|5.6.24", "03.04.2024 10:00|05.06.2024 11:00"])
def test_a_locale_overrules_dates_with_points(tmp_path, cells, option, month):
    assert first_day(load(saved(tmp_path / "table.csv", cells) + option)).month == month


def test_dates_with_points_begin_with_the_day_beside_american_dates(tmp_path):
    (tmp_path / "table.csv").write_text("a,b\n03.04.2024,12/25/2024\n05.06.2024,12/26/2024\n")
    assert first_day(load(tmp_path / "table.csv")) == date(2024, 4, 3)


def test_a_locale_applies_to_the_texts_of_json(tmp_path):
    rows = [{"a": "03/04/2024", "price": "1.200", "stored": 1.234}, {"a": "05/06/2024", "price": "950", "stored": 2.0}]
    (tmp_path / "table.jsonl").write_text("\n".join(map(json.dumps, rows)))
    with pytest.raises(LocalError, match=r"\?locale=de \(for 1200\)"):
        load(tmp_path / "table.jsonl")
    columns = load(f"{tmp_path}/table.jsonl?locale=de")
    assert (columns["price"][0], columns["stored"][0], first_day(columns).month) == (1200, pytest.approx(1.234), 4)


@pytest.mark.parametrize(
    ("name", "option"),
    [
        ("a.jsonl?rows=1", "rows"),
        ("a.json?encoding=cp1250&header=2", "header"),
        ("a.md?format=table", "format"),
        ("a.csv?format=text", "format"),
        ("a.txt?format=text&rows=1", "rows"),
        ("a.xlsx?separator=;", "separator"),
        ("a.xlsx?encoding=cp1250", "encoding"),
        ("a.parquet?locale=de", "locale"),
        ("a.npz?columns=B", "columns"),
    ],
)
def test_an_option_that_a_format_does_not_use_is_refused(tmp_path, name, option):
    (tmp_path / name.partition("?")[0]).write_text('{"text": "a"}\n')
    for read in (load, lambda path: load_tokens(path, object(), 8, None), lambda path: list(read_records(path))):
        with pytest.raises(LocalError, match=f"to which {option}=.* does not apply.*remove {option}="):
            read(f"{tmp_path}/{name}")
