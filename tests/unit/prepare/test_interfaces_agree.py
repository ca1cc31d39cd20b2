"""Training, `data add`, a folder of tables, the editor, a fine-tuning and predictions see the same rows and values."""

import csv
import shutil
from io import StringIO
from pathlib import Path

import numpy as np
import pytest
from openpyxl import Workbook

from cyxnode.prepare.datasets.dataset import Dataset, write_dataset
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.jobs.predictions import load_raw
from cyxnode.prepare.jobs.row_ids import read_ids
from cyxnode.prepare.readers.chat_records import read_records
from cyxnode.prepare.readers.load import ReadOptions, load, pieces
from cyxnode.prepare.spec import GraphSpec
from support.training.raw_tables import fitted

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
HEADER = ["Order", "Region", "Cost", "Share", "Sales"]
IDS = [f"{35 + 7 * row:06}" for row in range(40)]
REGIONS = ["EU", "NA", "Total", "Zürich"] * 10
COSTS = [1000.25 + 37 * (row * 7 % 40) for row in range(40)]
SHARES = [(1 + row * 3 % 40) / 100 for row in range(40)]
SALES = [1_500_000.5 + 4_321 * (row * 11 % 40) for row in range(40)]
ROWS = list(zip(IDS, REGIONS, COSTS, SHARES, SALES, strict=True))


def write_csv(path, rows, delimiter=",", encoding="utf-8"):
    with path.open("w", newline="", encoding=encoding) as file:
        csv.writer(file, delimiter=delimiter).writerows(rows)


def clean(path):
    write_csv(path, [HEADER, *ROWS])


def report_with_totals(path):
    rows = [[id_, region, f"${cost:,.2f}", f"{share:.0%}", f"{sales:,.2f}"] for id_, region, cost, share, sales in ROWS]
    totals = ["Total", "", f"${sum(COSTS):,.2f}", "", f"{sum(SALES):,.2f}"]
    write_csv(path, [["Sales by order"], [], HEADER, *rows, totals])


def german(path):
    rows = [[*row[:2], *(f"{number:,.2f}".translate(str.maketrans(",.", ".,")) for number in row[2:])] for row in ROWS]
    write_csv(path, [HEADER, *rows], ";", "utf-16")


def workbook(path):
    book = Workbook()
    for row in (["Sales by order"], [], HEADER, *ROWS, ["Total", None, sum(COSTS), None, sum(SALES)]):
        book.active.append(row)
    for row in book.active.iter_rows(min_row=4):
        row[2].number_format = '"$"#,##0.00'
        row[3].number_format = "0%"
    book.save(path)


@pytest.mark.parametrize("write", [clean, report_with_totals, german, workbook])
def test_every_interface_reads_the_same_examples(tmp_path, write):
    path = str(tmp_path / ("table.xlsx" if write is workbook else "table.csv"))
    write(Path(path))
    (tmp_path / "folder").mkdir()
    shutil.copy(path, tmp_path / "folder")
    write_dataset(tmp_path / "stored", pieces(path, ReadOptions(keeps_digits=True)))
    data, _, try_on = fitted(tmp_path, dataset_uri=path, validation=0)
    preprocessing = data.preprocessing

    for source in (path, tmp_path / "folder", Dataset(tmp_path / "stored")):
        assert load(source) == load(path)
        columns = load_raw(source, preprocessing)
        assert columns.named("Region", columns["Region"]).tolist() == REGIONS
        assert (columns["Cost"].tolist(), columns["Share"].tolist()) == (COSTS, pytest.approx(SHARES))
        assert np.array_equal(preprocessing.inputs(columns), data.train["x"])
    assert data.train["y"] * preprocessing.target.scale + preprocessing.target.mean == pytest.approx(SALES)

    for source in (path, str(tmp_path / "folder")):
        report = describe_data(GraphSpec(dataset_uri=source))
        assert (report.examples, report.roles) == (40, ["", "category", "input", "input", "number"])
        assert [row[:2] for row in report.rows] == [list(row[:2]) for row in ROWS[:5]]

    records = [record.value for record in read_records(path)]
    assert [(record["Order"], record["Region"]) for record in records] == [row[:2] for row in ROWS]

    saved_rows = list(csv.DictReader(StringIO(try_on(path).csv)))
    assert [row["Order"] for row in saved_rows] == read_ids(path, HEADER[1:4], "Sales").cells == IDS
    typed_row = dict(zip(HEADER[1:4], report.rows[1][1:4], strict=True))
    assert float(try_on(typed_row).predictions[0].value) == pytest.approx(float(saved_rows[1]["prediction"]))
