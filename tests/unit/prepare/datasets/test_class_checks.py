"""What pandas reads as a date or as missing never becomes a class, from any kind of table."""

import io
import math
import re
import warnings
from datetime import datetime

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from cyxnode.prepare.datasets.cell_values import number_of
from cyxnode.prepare.datasets.class_checks import first_date
from cyxnode.prepare.datasets.notes import DataWarning
from cyxnode.prepare.readers.load import load
from cyxnode.protocol.errors import LocalError

pd = pytest.importorskip("pandas")

DATES = [
    "%Y-%m-%d", "%Y/%m/%d", "%m/%d/%Y", "%d/%m/%y", "%d-%m-%Y", "%d.%m.%Y", "%d %b %Y", "%d-%b-%y", "%B %d, %Y",
    "%a, %d %b %Y", "%A, %B %d, %Y",
]  # fmt: skip
TIMES = ["", " %H:%M", " %H:%M:%S.%f", " %I:%M %p", " %H:%M:%S+02:00", " %H:%M:%S GMT"]
OTHERS = ["%Y-%m", "%b %Y", "%m/%Y", "%H:%M", "%Y-%m-%dT%H:%M:%SZ", "%Y%m%dT%H%M%S", "%a %b %d %H:%M:%S %Y"]


def sources(tmp_path, text):
    (path := tmp_path / "table.csv").write_text(text, encoding="utf-8")
    frame = pd.read_csv(io.StringIO(text), keep_default_na=False)
    frame.to_parquet(tmp_path / "table.parquet")
    return path, frame, tmp_path / "table.parquet"


@settings(max_examples=5, phases=[Phase.generate])
@given(st.datetimes(datetime(1970, 1, 1), datetime(2060, 1, 1)))
def test_what_pandas_parses_as_a_date_is_one(moment):
    for form in [date + time for date in DATES for time in TIMES] + OTHERS:
        text = moment.strftime(form)
        assert pd.Timestamp(text) is not pd.NaT and first_date([text]) == text


@pytest.mark.parametrize(
    "text", ["May", "Monday", "10-20", "18-24", "1/2", "A-12", "16:9", "Marvel", "1.2.3", "2019-20"]
)
def test_names_and_ranges_are_no_dates(text):
    assert first_date([text]) is None


def test_dates_are_named_when_read_and_refused_when_used(tmp_path):
    for source in sources(tmp_path, "day,size,sold\n1/9/2024,1,3\n1/10/2024,2,4\n1/9/2024,3,5\n"):
        with pytest.warns(DataWarning, match="'day' has dates"), pytest.raises(LocalError, match="'day' has dates"):
            load(source, target="sold")
        assert load(source, target="sold", inputs=["size"])["x"].tolist() == [[1], [2], [3]]
        assert load(source, target="sold", categorical=["day"]).inputs["day"] == ("1/10/2024", "1/9/2024")


def test_what_pandas_reads_as_missing_is_no_silent_class(tmp_path):
    for marker in pd._libs.parsers.STR_NA_VALUES:
        text = f"height,kind\n1,ash\n2,{marker}\n3,birch\n"
        assert pd.read_csv(io.StringIO(text))["kind"].isna().tolist() == [False, True, False]
        for source in sources(tmp_path, text):
            with pytest.raises(DataWarning if marker == "None" else LocalError, match=r"'kind' .* (line 3|row 2)"):
                load(source, target="kind")


@pytest.mark.parametrize("marker", sorted({*pd._libs.parsers.STR_NA_VALUES, "\\N", "#DIV/0!", "?", "-", "NaT"}))
def test_a_gap_among_numbers_is_missing_in_training_as_in_prediction(tmp_path, marker):
    assert math.isnan(number_of(marker))
    for source in sources(tmp_path, f"height,kind\n1.5,ash\n{marker},ash\n3,birch\n"):
        with warnings.catch_warnings(action="ignore"):
            assert load(source)["height"].tolist() == pytest.approx([1.5, math.nan, 3], nan_ok=True)


def test_every_spelling_of_a_class_is_named(tmp_path):
    for source in sources(tmp_path, "a,b\nYes,Y\nNo,N\nyes,y\nNO,N\nno,N\n"):
        with pytest.warns(DataWarning) as caught:
            assert load(source).classes["a"] == ("NO", "No", "Yes", "no", "yes")
        words, letters = (str(warning.message) for warning in caught)
        assert re.search(r"'Yes' \(.*\) and 'yes' \(.*likewise 'No', 'NO', 'no';", words) and "and 'y'" in letters


def test_a_declared_column_may_have_the_class_na_unless_the_others_are_numbers(tmp_path):
    for source in sources(tmp_path, "height,kind\n1,EU\n2,NA\n"):
        with warnings.catch_warnings(action="ignore"):
            assert load(source, target="kind", categorical=["kind"]).classes["y"] == ("EU", "NA")
    for source in (*sources(tmp_path, "height,kind\n1,7\n2,NA\n"), pd.DataFrame({"height": [1, 2], "kind": [7, None]})):
        with pytest.raises(LocalError, match=r"(missing value|empty)"):
            load(source, target="kind", categorical=["kind"])


@pytest.mark.parametrize("again", ["district,kind", '\ufeff"district","kind"', "Kind, District"])
def test_a_repeated_header_never_becomes_a_class(tmp_path, again):
    path, *tables = sources(tmp_path, f"district,kind\nNorth,flat\n{again}\nSouth,kind\n")
    if again != "Kind, District":
        with pytest.warns(UserWarning, match="left out: the repeated header in line 3"):
            assert load(path).classes["district"] == ("North", "South")
    for source in {"district,kind": tables, "Kind, District": [path]}.get(again, []):
        with pytest.raises(LocalError, match=r"(line 3|row 2) repeats the header"):
            load(source)
