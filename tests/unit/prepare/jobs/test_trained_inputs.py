"""`submit predict` gives a model its inputs as the training did. The values for former weights are release 0.8.0's."""

from datetime import timedelta

import msgspec
import numpy as np
import pandas as pd
import pytest
from openpyxl import Workbook
from safetensors.torch import load
from torch import nn

from cyxnode.client.requester.attaching import as_delivered, with_preprocessing
from cyxnode.executor.data.tensors import read_tensors, write_tensors
from cyxnode.prepare.datasets.date_columns import DateEncoding
from cyxnode.prepare.datasets.preprocessing import ColumnEncoding, Preprocessing
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.jobs.predictions import load_raw, read_predictions
from cyxnode.prepare.request import prepare_request
from cyxnode.protocol.errors import LocalError
from support.processes.commands import in_process

pytestmark = pytest.mark.filterwarnings("ignore:.*column")
WEIGHTS = write_tensors({"weight": np.ones((1, 2), np.float32), "bias": np.zeros(1, np.float32)})
TOWNS = [[("Bonn", "Ulm", "Wien")[row % 3], str(row % 5 + 1), str(row * 7 % 11 + 20)] for row in range(24)]


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "weights").write_bytes(WEIGHTS)
    return tmp_path


def rows_of(cells, other="7"):
    return [[cells[row % len(cells)], other, str(row * 7 % 11 + 20)] for row in range(24)]


def write(name, rows, separator=","):
    frame = pd.DataFrame(rows, columns=["kind", "other", "y"])
    frame.to_parquet(name) if name.endswith(".parquet") else frame.to_csv(name, sep=separator, index=False)


def write_sheet(name, cells, number_format, hidden_row=None):
    book = Workbook()
    book.active.append(["kind", "other", "y"])
    for row in range(24):
        book.active.append([cells[row % len(cells)], row % 5, row * 7 % 11 + 20.5])
        book.active.cell(row + 2, 1).number_format = number_format
    if hidden_row:
        book.active.row_dimensions[hidden_row].hidden = True
    book.save(name)


def write_job(folder, data, more=""):
    (folder / "job.py").write_text(
        f"import torch\nmodel = torch.nn.Linear(2, 1)\nloss = 'mse'\ndata = {data!r}\ntarget = 'y'\n{more}"
    )
    return folder / "job.py"


def first_inputs(folder, data, count=3):
    request = read_predictions(folder / "job.py", folder / "weights", data, None, {})
    return read_tensors(request.blobs[request.order.data])["x"][:count, 0].tolist()


@pytest.mark.parametrize("cells", [["00417", "02981", "10455"], ["1", "2", "2b"], ["1E5", "2E3", "3E1"]])
def test_new_weights_record_their_classes_and_need_no_training_data(folder, cells):
    write("train.csv", rows_of(cells))
    request = prepare_request(read_job(write_job(folder, "train.csv"))[0])
    weights = with_preprocessing(WEIGHTS, request.preprocessing)
    (folder / "weights").write_bytes(weights)
    nn.Linear(2, 1).load_state_dict(load(weights), strict=True)
    assert as_delivered(weights) == WEIGHTS and len(weights) % 8 == len(WEIGHTS) % 8
    assert first_inputs(folder, None) == [0, 1, 2]
    (folder / "train.csv").unlink()
    write("new.csv", rows_of([cells[2], cells[1]]))
    assert first_inputs(folder, "new.csv") == [2, 1, 2]


def test_new_weights_record_their_number_formats(folder):
    write("train.csv", rows_of(["1.200", "950"]))
    record = prepare_request(read_job(write_job(folder, "train.csv?locale=de"))[0]).preprocessing
    (folder / "weights").write_bytes(with_preprocessing(WEIGHTS, record))
    write("new.csv", rows_of(["1.734"]))
    assert first_inputs(folder, "new.csv", 1) == [1734]
    (folder / "weights").write_bytes(with_preprocessing(WEIGHTS, record.replace(b"float32", b"float3")))
    with pytest.raises(LocalError, match="metadata cyxnode:inputs is damaged"):
        first_inputs(folder, "new.csv")


@pytest.mark.parametrize("is_own_data", [True, False])
@pytest.mark.parametrize(
    ("name", "separator", "cells", "other", "expected"),
    [
        ("a.csv", ",", ["00417", "02981", "10455"], "7", [417, 2981, 10455]),
        ("a.parquet", "", ["00417", "02981", "10455"], "7", [417, 2981, 10455]),
        ("a.csv", ",", ["1E5", "2E3"], "7", [100_000, 2000]),
        ("a.csv", ",", ["1", "2", "2b"], "7", [1, 2, 2]),
        ("a.csv", ",", ["1", "3", "1,3", "2"], "7", [1, 3, 1.3, 2]),
        ("a.csv", ",", ["1.734", "1.812"], "1,5", [1734, 1812]),
        ("a.csv", ",", ["1.734", "1.812"], "1.5", [1.734, 1.812]),
        ("a.csv", ";", ["249.000", "310.000"], "7", [249_000, 310_000]),
        ("a.csv", ";", ["249.000", "310.000"], "1.5", [249, 310]),
        ("a.csv", ",", ["1,659", "1,702"], "7", [1659, 1702]),
        ("a.csv", ",", ["$1,200", "$950"], "7", [1200, 950]),
        ("a.csv", ",", ["USD 10", "USD 50"], "7", [10, 50]),
        ("a.csv", ",", ["TOP 10", "TOP 50"], "7", [0, 1]),
        ("a.csv", ",", ["1", "a", "b"], "7", [0, 1, 2]),
        ("a.csv", ",", ["poor", "average", "good"], "7", [2, 0, 1]),
    ],
)
def test_former_weights_get_the_inputs_of_their_release(folder, name, separator, cells, other, expected, is_own_data):
    write(name, rows_of(cells, other), separator)
    write_job(folder, name)
    write("new.csv", [[cell, "7", "0"] for cell in cells])
    assert first_inputs(folder, None if is_own_data else "new.csv", len(cells)) == pytest.approx(expected)


@pytest.mark.parametrize(("cells", "has_note"), [(["00417", "02981"], True), (["417", "2981"], False)])
def test_a_note_names_the_columns_that_a_new_training_would_read_differently(folder, capsys, cells, has_note):
    write("a.csv", rows_of(cells))
    write_job(folder, "a.csv")
    first_inputs(folder, None)
    assert ("'kind' is read as numbers" in capsys.readouterr().err) == has_note


def test_former_weights_have_learnt_hidden_rows_and_plain_fractions(folder):
    write("new.csv", rows_of(["b", "c"]))
    write_sheet("a.xlsx", ["a", *"bc" * 12], "General", hidden_row=2)
    write_job(folder, "a.xlsx")
    assert first_inputs(folder, "new.csv") == [1, 2, 1]
    write("new.csv", rows_of(["0.25"]))
    write_sheet("a.xlsx", [0.15, 0.05], "0%")
    assert first_inputs(folder, "new.csv", 1) == [0.25]


def test_former_weights_are_refused_if_a_class_may_have_been_left_out(folder):
    write("a.csv", [*TOWNS, ["Average", "2.917", "24.958"]])
    write("new.csv", TOWNS)
    write_job(folder, "a.csv")
    with pytest.raises(LocalError, match=r"may have left out line 26.*'Average' in column 'kind'.*\?rows="):
        first_inputs(folder, "new.csv")
    write_job(folder, "a.csv?rows=2-25")
    assert first_inputs(folder, "new.csv") == [0, 1, 2]
    write("a.csv", [*TOWNS, ["Aachen", "1", "22"]])
    write_job(folder, "a.csv")
    assert first_inputs(folder, "new.csv") == [1, 2, 3]


def test_former_weights_are_refused_if_no_option_gives_their_reading(folder):
    write("a.csv", rows_of(["$1,200", "$950"], "1,5"))
    write_job(folder, "a.csv")
    with pytest.raises(LocalError, match=r"\$1,200 in column 'kind' as 1\.2"):
        first_inputs(folder, None)
    write_sheet("a.xlsx", [417, 2981, 10455], "00000")
    write_job(folder, "a.xlsx", "categorical = ['kind']")
    with pytest.raises(LocalError, match="leading zeros or percent signs"):
        first_inputs(folder, None)


@pytest.mark.parametrize(
    ("hours", "column", "expected"),
    [
        ([6, 18], {"date": DateEncoding("time")}, [[0.25], [0.75]]),
        ([29.4, 3], {"categories": ("1 day, 5:24:00", "3:00:00")}, [[1, 0], [0, 1]]),
        ([29.5, 3], {}, [[29.5], [3]]),
    ],
)
def test_durations_are_what_the_preprocessing_has_learnt(hours, column, expected):
    write_sheet("a.xlsx", [timedelta(hours=count) for count in hours], "[h]:mm")
    kind = msgspec.structs.replace(ColumnEncoding("kind"), **column)
    preprocessing = Preprocessing(target=ColumnEncoding("y"), columns=(kind,))
    assert preprocessing.inputs(load_raw("a.xlsx", preprocessing))[:2].tolist() == expected


@pytest.mark.parametrize(("has_record", "expected"), [(True, [0, 1]), (False, [417, 2981])])
def test_a_table_without_a_target_keeps_its_types_too(folder, has_record, expected):
    (folder / "a.csv").write_text("x,y\n" + "00417,1.5\n02981,2.5\n" * 12)
    (folder / "job.py").write_text(
        "import collections, torch\n"
        "Output = collections.namedtuple('Output', 'loss logits')\n"
        "class Model(torch.nn.Linear):\n"
        "    def forward(self, x, y):\n"
        "        logits = super().forward(torch.stack([x, x], -1).float())\n"
        "        return Output((logits[:, 0] - y).square().mean(), logits)\n"
        "model = Model(2, 1)\ndata = 'a.csv'\n"
    )
    if has_record:
        record = prepare_request(read_job(folder / "job.py")[0]).preprocessing
        (folder / "weights").write_bytes(with_preprocessing(WEIGHTS, record))
    for data in (None, "a.csv"):
        request = read_predictions(folder / "job.py", folder / "weights", data, None, {})
        assert read_tensors(request.blobs[request.order.data])["x"][:2].tolist() == expected


def predicted_columns(job, weights, data=None, on_ids=None):
    request = read_predictions(job, weights, data, None, {}, on_ids=on_ids)
    return read_tensors(request.blobs[request.order.data])


@pytest.mark.parametrize("is_stored", [False, True])
def test_a_model_that_fills_no_gaps_predicts_the_rows_that_have_values(folder, monkeypatch, is_stored):
    monkeypatch.setenv("CYXNODE_HOME", str(folder / "home"))
    write("a.csv", TOWNS)
    (folder / "new.csv").write_text("id,kind,other\n007,Ulm,1\n,,\n012,Bonn,2\n")
    assert in_process(folder / "home", "data", "add", "new.csv", "--name", "stored").returncode == 0
    ids = []
    data = "stored" if is_stored else "new.csv"
    with pytest.warns(UserWarning, match="1 left out"):
        columns = predicted_columns(write_job(folder, "a.csv"), folder / "weights", data, ids.append)
    assert (columns["x"].tolist(), ids[0].cells) == ([[1, 1], [0, 2]], ["007", "012"])


@pytest.mark.filterwarnings("ignore:.*training")
def test_the_classes_of_a_folder_come_from_all_its_files(folder):
    (folder / "parts").mkdir()
    (folder / "parts/train-0.csv").write_text("kind,y\nb,1\nc,2\n")
    (folder / "parts/train-1.csv").write_text("kind,y\na,1\nb,2\nc,3\n")
    (folder / "job.py").write_text(
        "import torch\nclass Model(torch.nn.Linear):\n"
        "    def forward(self, kind, y=None):\n        return super().forward(torch.stack([kind, kind], 1).float())\n"
        "model = Model(2, 1)\ndata = 'parts'\n"
    )
    assert predicted_columns(folder / "job.py", folder / "weights")["kind"].tolist() == [1, 2, 0, 1, 2]
    assert predicted_columns(folder / "job.py", folder / "weights", "parts/train-0.csv")["kind"].tolist() == [1, 2]


def test_weights_without_a_record_say_why_they_need_the_training_data(folder):
    write("new.csv", TOWNS)
    with pytest.raises(LocalError, match=r"gone.csv.*do not record their inputs"):
        predicted_columns(write_job(folder, "gone.csv"), folder / "weights", "new.csv")
