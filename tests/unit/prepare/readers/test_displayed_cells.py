"""Numbers and dates as spreadsheets display them: what they are read as, in training and in predictions."""

import csv
import math
from datetime import date, datetime, timedelta

import numpy as np
import pandas as pd
import pytest
from babel.dates import format_date, format_datetime
from babel.numbers import format_currency, format_decimal, format_percent, get_decimal_symbol
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from cyxnode.prepare.datasets.cell_numbers import possible_numbers
from cyxnode.prepare.datasets.dataset import Dataset, write_dataset
from cyxnode.prepare.datasets.date_columns import date_format, days_in
from cyxnode.prepare.datasets.locales import COMMON_LOCALES
from cyxnode.prepare.datasets.preprocessed import fit_table, holds_dates
from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.readers.load import load, pieces
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError
from support.training.raw_tables import fitted

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
NAN = math.nan
NOISE = np.random.default_rng(0).integers(0, 90, 400).tolist()


def saved(folder, delimiter=",", name="table.csv", **columns):
    """Write columns of one length, followed by a column of small integers."""
    rows = zip(*columns.values(), NOISE, strict=False)
    with (folder / name).open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, delimiter=delimiter).writerows([[*columns, "noise"], *rows])
    return str(folder / name)


def moments(columns, name):
    assert holds_dates(columns, name, ())
    days = days_in(columns, name, date_format(columns, name, this_year=2027))
    return [datetime(1970, 1, 1) + timedelta(seconds=round(day * 86_400)) for day in days]


NUMBER_FORMS = {
    "decimal": lambda number, locale: format_decimal(number, locale=locale),
    "percent": lambda number, locale: format_percent(number, locale=locale),
    "dollars": lambda number, locale: format_currency(number, "USD", locale=locale),
    "euros": lambda number, locale: format_currency(number, "EUR", locale=locale, format_type="accounting"),
    "francs": lambda number, locale: format_currency(number, "CHF", locale=locale),
    "crowns": lambda number, locale: format_currency(number, "SEK", locale=locale),
}


@pytest.mark.slow
@pytest.mark.parametrize("locale", COMMON_LOCALES)
@settings(derandomize=True, phases=[Phase.generate], max_examples=12)
@given(
    st.lists(st.integers(-(10**9), 10**9) | st.none(), max_size=12),
    st.sampled_from(list(NUMBER_FORMS)),
    st.sampled_from(["", "-", "..", ":", "n.a.", "k.A.", "x"]),
    st.sampled_from([1, 100]),
    st.booleans(),
)
def test_numbers_that_babel_writes_are_read_back(tmp_path_factory, locale, cents, form, gap, step, has_tabs):
    numbers = [NAN if cent is None else cent // step * step / 100 for cent in [24_900_000, 95_000, -300, *cents]]
    cells = [gap if math.isnan(number) else NUMBER_FORMS[form](number, locale) for number in numbers]
    delimiter = "\t" if has_tabs else ";" if get_decimal_symbol(locale) == "," else ","
    path = saved(tmp_path_factory.getbasetemp(), delimiter, amount=cells)
    if form == "decimal" and "." in cells[0] and not any("," in cell or cell.count(".") > 1 for cell in cells):
        with pytest.raises(LocalError, match="may be 249 or 249000"):
            load(path)
    if form in ("decimal", "percent") and get_decimal_symbol(locale) == ",":  # 249.000 may also be a plain decimal.
        path += f"?locale={locale}"
    assert load(path)["amount"].tolist() == pytest.approx(numbers, rel=1e-6, nan_ok=True), cells
    for cell, number in zip(cells, numbers, strict=True):
        assert math.isnan(number) or pytest.approx(number) in possible_numbers(cell)


@pytest.mark.slow
@pytest.mark.parametrize("locale", COMMON_LOCALES)
@settings(derandomize=True, phases=[Phase.generate], max_examples=16)
@given(
    st.lists(st.datetimes(datetime(1985, 1, 1), datetime(2026, 1, 1)), min_size=3, max_size=12),
    st.sampled_from(["short", "medium", "long", "full"]),
    st.booleans(),
)
def test_dates_that_babel_writes_are_read_back(tmp_path_factory, locale, times, length, has_time):
    times = [time.replace(second=0, microsecond=0) for time in [datetime(1999, 3, 23, 15, 7), *times]]
    if has_time and length in ("short", "medium"):
        cells = [format_datetime(time, length, locale=locale) for time in times]
    else:
        times = [time.replace(hour=0, minute=0) for time in times]
        cells = [format_date(time, length, locale=locale) for time in times]
    assert moments(load(saved(tmp_path_factory.getbasetemp(), day=cells)), "day") == times, cells


@pytest.mark.parametrize(
    ("delimiter", "cells", "numbers"),
    [
        (",", "$905.90|$1,200.00|($35.50)|$ -|-$4", [905.9, 1200, -35.5, 0, -4]),
        (",", "1,200|2,400|950", [1200, 2400, 950]),
        (",", "192,84|7,5|1.200,0", [192.84, 7.5, 1200]),
        (",", "4%|12.5 %|0|-3%|NaN", [0.04, 0.125, 0, -0.03, NAN]),
        (",", "Rs. 1,23,456|Rs. 500", [123456, 500]),
        (",", "1'200.50 CHF|12.– CHF", [1200.5, 12]),
        (",", "1|$5", [1, 5]),
        (",", "9 kg|10.5 kg", [9, 10.5]),
        (",", "12.3 p|14.1|: c|:|9.0 be|7*", [12.3, 14.1, NAN, NAN, 9, 7]),
        (",", "1|..|2|.|3|n/d|4|unknown|5|–|6|#WERT!", [1, NAN, 2, NAN, 3, NAN, 4, NAN, 5, NAN, 6, NAN]),
        (",", "1.200|3.125", [1.2, 3.125]),
        (";", "2.982,98|1.200|35,10-", [2982.98, 1200, -35.1]),
        (",", "249.000|312.500", [249, 312.5]),
        (";", "1.234|5.678", [1.234, 5.678]),
        (";", "1,5|2.5|1,25", [1.5, 2.5, 1.25]),
        (";", "1 200,50 zł|−3,00 zł", [1200.5, -3]),
        (";", "R$ 1.200,00|R$ 80", [1200, 80]),
        (";", "9,007,199,254,740,993|1", [9_007_199_254_740_993, 1]),
    ],
)
def test_displayed_numbers_have_their_values(tmp_path, delimiter, cells, numbers):
    values = load(saved(tmp_path, delimiter, amount=cells.split("|")))["amount"]
    assert values.tolist() == pytest.approx(numbers, rel=0 if values.dtype.kind == "i" else 1e-6, nan_ok=True)
    assert (values.dtype.kind == "i") >= (max(numbers) > 2**24)


@pytest.mark.parametrize(
    ("cells", "message"),
    [
        ("$5|€7", r"different units: '\$5' in line 2 and '€7' in line 3"),
        ("5 USD|7 EUR", "different units: '5 USD' in line 2 and '7 EUR' in line 3"),
        ("5%|0.07", "different units: '5%' in line 2 and '0.07' in line 3"),
        ("10|9kg|100kg", "different units: '9kg' in line 3 and '10' in line 2"),
        ("3|12°C", "different units"),
        ("2|5mg/dl|7mg/dl", "different units"),
        ("5 s|7 d", "different units"),
        ("5 m|7 km", "different units"),
        ("1|X|2", "has numbers, but 'X' in line 3"),
        ("1,200|2,431", "'1,200' in line 2: is its comma the decimal point"),
        ("1,200.50|1.200,50|3.100", "'3.100' in line 4: is its point the decimal point"),
    ],
)
def test_what_has_two_readings_is_refused_with_its_cell(tmp_path, cells, message):
    with pytest.raises(LocalError, match=message):
        load(saved(tmp_path, "\t", amount=cells.split("|")))


@pytest.mark.parametrize(
    "cells", ["NA DE FR", "None Gas Oil", "x - x", "Q1 Q2 Q3", "R1 R2", "L1.2 L1.3", "TOP10 TOP20"]
)
def test_what_looks_like_a_gap_or_an_amount_can_be_a_class(tmp_path, cells):
    columns = load(saved(tmp_path, kind=cells.split()))
    assert columns.named("kind", columns["kind"]).tolist() == cells.split()


@pytest.mark.parametrize("cells", ["TOP 10|TOP 100", "FR 1|FR 2", "R10.12|R11.10", "<$50|>$50", "Set 2019|Set 2020"])
def test_codes_that_begin_like_a_currency_or_a_month_are_categories(tmp_path, cells):
    report = guessed(tmp_path, a=NOISE[::-1], code=cells.split("|") * 40)
    assert report.roles[1] == "category"
    assert cells.startswith("<") or list(load(tmp_path / "table.csv").classes) == ["code"]  # Bounds must be declared.


@pytest.mark.parametrize("keep", [None, ["price"]])
def test_decimal_commas_between_semicolons_make_a_point_doubtful_and_never_thousands(tmp_path, keep):
    for delimiter, other in (("\t", "54,5"), (",", "54,5"), (";", "54.5")):
        path = saved(tmp_path, delimiter, price=["1.234", "2.345"], area=[other, "3"])
        assert load(path, keep=keep)["price"][0] == pytest.approx(1.234)
    with pytest.raises(LocalError, match=r"1\.234 or 1234, since column 'area' has '54,5' in line 2"):
        load(saved(tmp_path, ";", price=["1.234", "2.345"], area=["54,5", "3"]), keep=keep)


def test_amounts_and_percentages_get_no_note(tmp_path):
    assert load(saved(tmp_path, ";", a=["1.200,50 €", ".."], b=["4 %", "5,5 %"])).notes == ()


@pytest.mark.parametrize("suffix", ["parquet", "jsonl", "xlsx"])
def test_text_cells_of_other_formats_are_read_alike(tmp_path, suffix):
    frame = pd.DataFrame({"price": ["1.200,50 €", "3.000 €", ".."], "share": ["4%", "5%", "6%"], "cm": [1.234, 2, 3]})
    path = tmp_path / f"table.{suffix}"
    if suffix == "jsonl":
        frame.to_json(path, orient="records", lines=True)
    else:
        (frame.to_excel if suffix == "xlsx" else frame.to_parquet)(path, index=False)
    for columns in (load(path), load(frame)):
        expected = [[1200.5, 3000, NAN], [0.04, 0.05, 0.06], [1.234, 2, 3]]
        assert np.allclose(list(columns.values()), expected, equal_nan=True)


def test_the_files_of_a_folder_must_have_one_currency(tmp_path):
    saved(tmp_path, name="train.csv", price=["$5", "$6"])
    saved(tmp_path, name="test.csv", price=["€5", "€6"])
    with pytest.raises(LocalError, match=r"'price' has '€5' in line 2, but the training data has numbers with '\$'"):
        load(tmp_path)


@pytest.mark.parametrize(
    ("name", "cells", "first"),
    [
        ("birth_date", "05/03/45|25/12/50", datetime(1945, 3, 5)),
        ("Geburtsdatum", "05.03.30|25.12.31", datetime(1930, 3, 5)),
        ("day", "05/03/45|25/12/80|01/01/03", datetime(1945, 3, 5)),
        ("day", "05/03/45|25/12/50", datetime(1945, 3, 5)),
        ("maturity", "05/03/45|25/12/26|01/01/33", datetime(2045, 3, 5)),
        ("day", "05/03/69|25/12/24", datetime(1969, 3, 5)),
        ("day", "05-03-24|25-12-99", datetime(2024, 3, 5)),
        ("day", "4. Mrz 2024|1. Dez 2024", datetime(2024, 3, 4)),
        ("day", "04-déc-24|05-févr-24", datetime(2024, 12, 4)),
        ("day", "1 марта 2024|1 мая 2024", datetime(2024, 3, 1)),
        ("day", "styczeń 2024|luty 2024", datetime(2024, 1, 1)),
        ("day", "13/03/2004 18.00.00|14/03/2004 19.00.00", datetime(2004, 3, 13, 18)),
        ("time", "18.00.00|19.00.00|10.10.10", datetime(1970, 1, 1, 18)),
        ("time", "3 PM|11 AM", datetime(1970, 1, 1, 15)),
        ("month", "|".join(f"01/{m:02}/{y}" for y in (2020, 2021) for m in range(12, 0, -1)), datetime(2020, 12, 1)),
    ],
)
def test_dates_have_their_values(tmp_path, name, cells, first):
    assert moments(load(saved(tmp_path, **{name: cells.split("|")})), name)[0] == first


@pytest.mark.parametrize(("delimiter", "other"), [(",", "25/12/2024"), (",", "12/25/2024"), (";", "a"), ("\t", "1,5")])
def test_the_rest_of_the_file_does_not_settle_the_order_of_day_and_month(tmp_path, delimiter, other):
    path = saved(tmp_path, delimiter, day=["03/04/2024", "05/06/2024"], other=[other] * 2)
    with pytest.raises(LocalError, match=r"'03/04/2024' .*: 2024-04-03 or 2024-03-04 .*\?locale="):
        moments(load(path), "day")


@pytest.mark.parametrize(("delimiter", "cell"), [(",", "03/04/2024"), (";", "03-04-05")])
def test_an_unclear_date_is_refused_with_its_line(tmp_path, delimiter, cell):
    with pytest.raises(LocalError, match=rf"'{cell}' may have the day or the month .*first \(line 2\)"):
        moments(load(saved(tmp_path, delimiter, day=[cell] * 2)), "day")


@pytest.mark.parametrize(("locale", "number", "month"), [("de", 1234, 4), ("en_US", 1.234, 3)])
def test_a_locale_overrules_the_guesses(tmp_path, locale, number, month):
    path = saved(tmp_path, ";", price=["1.234", "950"], day=["03/04/2024", "05/06/2024"])
    columns = load(f"{path}?locale={locale}")
    assert (columns["price"][0], moments(columns, "day")[0].month) == (pytest.approx(number), month)


def guessed(folder, **columns):
    report = describe_data(GraphSpec(dataset_uri=saved(folder, **columns)))
    assert not report.problem
    return report


@pytest.mark.parametrize("marker", ["..", ":", "x", "unknown", "k.A.", "?"])
def test_the_editor_takes_numbers_with_many_gaps_for_numbers(tmp_path, marker):
    assert guessed(tmp_path, staff=[row % 29 if row % 3 else marker for row in range(120)]).input_shape == [1]


def test_the_editor_names_a_word_that_keeps_numbers_from_being_read(tmp_path):
    report = guessed(tmp_path, ads=NOISE[::-1], staff=[row % 29 if row % 3 else "refused" for row in range(120)])
    assert report.roles[1] == "" and any("has numbers, but 'refused'" in note for note in report.notes)


@pytest.mark.parametrize(
    ("cells", "role"),
    [("$5|$10", "input"), ("1|2|..", "input"), ("1|2|unknown", "category"), ("36 months|60 months", "input")],
)
def test_the_editor_reads_few_distinct_values(tmp_path, cells, role):
    assert guessed(tmp_path, a=NOISE[::-1], b=cells.split("|") * 40).roles == ["input", role, "number"]


def test_ids_that_recur_are_categories_and_never_the_target(tmp_path):
    ids = {"VendorID": [1, 2] * 200, "PULocationID": [n % 45 for n in NOISE[::-1]], "trip_id": range(400)}
    report = guessed(tmp_path, **ids, order_id=[row // 3 for row in range(400)])
    assert report.roles == ["category", "category", "", "", "number"]


@pytest.mark.slow
def test_a_prediction_reads_cells_as_its_training_file_did(tmp_path):
    days = [date(1940, 1, 1) + timedelta(150 * row) for row in range(120)]
    columns = {
        "price": [f"{1000 + 100 * row:,} €".replace(",", ".") for row in range(120)],
        "share": [f"{row % 40},5%" for row in range(120)],
        "born": [f"{day:%d/%m/%y}" for day in days],
        "since": [format_date(day, "long", "pl") for day in days[::-1]],
    }
    data, predict, try_on = fitted(tmp_path, dataset_uri=f"{saved(tmp_path, ';', **columns)}?locale=de", target="noise")
    clean_row = {"price": 1200, "share": 0.045, "born": "1945-04-03", "since": "1950-10-01"}
    row = {"price": "1.200", "share": "4,5%", "born": "03/04/45", "since": "1 paź 1950"}
    price = data.preprocessing.columns[0]
    assert price.mean + price.scale * predict.encode(row)[0] == pytest.approx(1200, rel=1e-4)
    (expected,) = predict([clean_row])
    assert predict([row]) == pytest.approx([expected])
    for source in (row, saved(tmp_path, name="new.csv", **{name: [cell] for name, cell in row.items()})):
        assert float(try_on(source).predictions[0].value) == pytest.approx(expected, rel=1e-4)
    for name, cell in (("share", "45"), ("price", "$1200")):
        wrong_row = row | {name: cell}
        for source in (wrong_row, saved(tmp_path, name="new.csv", **{key: [text] for key, text in wrong_row.items()})):
            with pytest.raises(LocalError, match=f"column '{name}' has '.?{cell[1:]}'"):
                try_on(source)
        with pytest.raises(ValueError):
            predict([wrong_row])


def test_a_run_without_stored_formats_reads_points_as_it_was_trained(tmp_path):
    preprocessing = Preprocessing(target=ColumnEncoding("noise"), columns=(ColumnEncoding("price"),))
    assert load_raw(saved(tmp_path, ";", price=["249.000"]), preprocessing)["price"].tolist() == [249]


def test_a_stored_dataset_keeps_its_formats(tmp_path):
    path = saved(tmp_path, ";", price=["1.200,5", "3,5"], day=["03/04/2024", "05/06/2024"])
    write_dataset(tmp_path / "stored", pieces(f"{path}?locale=de"))
    price, day = fit_table([Dataset(tmp_path / "stored").columns()], "noise", None, (), False).preprocessing.columns
    assert (price.number.number("1.200"), day.date.order) == (1200, "dmy")
