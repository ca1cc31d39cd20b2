"""A row of separators is a row of gaps inside a table, and nothing around it."""

import numpy as np
import pandas as pd
import pytest
import torch

from cyxnode.prepare.datasets.dataset import Dataset, write_dataset
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.definition import Job
from cyxnode.prepare.jobs.row_ids import read_ids
from cyxnode.prepare.readers.load import load, pieces
from support.training.raw_tables import fitted
from support.training.table_rows import read_rows

pytestmark = pytest.mark.filterwarnings("ignore::cyxnode.prepare.datasets.notes.DataWarning")
HEADER = "town,size,rooms"
ROWS = [f"{('Ulm', 'Bonn', 'Kiel')[n % 3]},{100 + n * n % 97},{n % 2}" for n in range(1, 41)]
TOTAL = f"Total,{sum(int(row.split(',')[1]) for row in ROWS)},20"


def write(folder, lines, name="table.csv", end="\n"):
    (folder / name).write_bytes(end.join([*lines, ""]).encode())
    return str(folder / name)


@pytest.mark.parametrize("end", ["\n", "\r\n"])
@pytest.mark.parametrize(("width", "empty"), [(3, ",,"), (3, '"","",""'), (2, ","), (1, '""')])
@pytest.mark.parametrize("count", [30, 3_000])
def test_the_rows_are_those_of_pandas(tmp_path, count, width, empty, end):
    lines = [",".join([f"{n * n % 89}.5", "7", f"{n % 5}"][:width]) for n in range(count)]
    for place, line in ((count - 2, empty), (count - 5, ""), (count - 9, empty), (9, empty), (9, empty), (0, empty)):
        lines.insert(place, line)
    path = write(tmp_path, [",".join("abc"[:width]), *lines], end=end)
    np.testing.assert_array_equal(np.stack(list(load(path).values()), 1), pd.read_csv(path).to_numpy())


@pytest.mark.parametrize(
    "lines",
    [
        ["Flats,,", ",,", HEADER, *ROWS, ",,", ",,"],
        [HEADER, *ROWS, ",,", TOTAL],
        [HEADER, *ROWS, ",,", "Source: the land registry,,"],
        [HEADER, *ROWS, ",,", "agent,street,floor", "Meier,Ring,top"],
        [HEADER, *ROWS[:20], ",,", HEADER, ",,", *ROWS[20:]],
        [HEADER, *ROWS[:20], ",", "  ", *ROWS[20:]],
    ],
)
def test_separators_around_a_table_are_no_rows(tmp_path, lines):
    assert read_rows(write(tmp_path, lines))[0] == [line.split(",") for line in (HEADER, *ROWS)]


def test_chosen_rows_include_the_empty_ones(tmp_path):
    path = write(tmp_path, [HEADER, ",,", ROWS[0], ",,", ROWS[1], ",,", *ROWS[2:]])
    assert [row[0] for row in read_rows(f"{path}?rows=3-5,7")[0][1:]] == ["Bonn", "", "Kiel", "Ulm"]


@pytest.mark.parametrize("is_stored", [False, True])
@pytest.mark.parametrize("auto_preprocess", [False, True])
@pytest.mark.parametrize("target", ["town", "rooms"])
def test_a_training_leaves_them_out_and_counts_them(tmp_path, recwarn, target, auto_preprocess, is_stored):
    def prepared(source):
        return training_data(Job(model=torch.nn.Linear(2, 3), data=source, target=target, **settings))

    settings = {"auto_preprocess": auto_preprocess, "loss": "cross_entropy"}
    source = write(tmp_path, [HEADER, *ROWS[:5], ",,", ",,", *ROWS[5:]])
    if is_stored:
        assert write_dataset(tmp_path / "stored", pieces(source)).rows == 42
        source = Dataset(tmp_path / "stored")
    data, expected = prepared(source), prepared(write(tmp_path, [HEADER, *ROWS], "plain.csv"))
    assert (data.train, data.held_out) == (expected.train, expected.held_out)
    assert any("no examples: 2 left out" in str(warning.message) for warning in recwarn)


def test_a_prediction_has_a_result_and_an_id_for_each_row(tmp_path):
    try_on = fitted(tmp_path, dataset_uri=write(tmp_path, [HEADER, ROWS[0], ",,", *ROWS[1:]]), target="size")[2]
    path = write(tmp_path, ["key,town,rooms", "a,Ulm,1", ",,", "b,Bonn,0", "c,Ulm,0"], "new.csv")
    assert [row.id for row in try_on(path).predictions] == read_ids(path, ["town"], None).cells == ["a", "", "b", "c"]
