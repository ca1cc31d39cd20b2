"""Numbers that float32 cannot hold keep their digits until they are scaled, and get them back in a prediction."""

import json

import numpy as np
import pandas as pd
import pytest
import torch
from click.testing import CliRunner

from cyxnode.cli.data.data import data as data_command
from cyxnode.client.training.predict import outputs
from cyxnode.executor.steps.predictions import BatchPredictor, check_predictions
from cyxnode.prepare.datasets.export import number_text
from cyxnode.prepare.datasets.store import find
from cyxnode.prepare.graphs.modules import build_model
from cyxnode.prepare.graphs.reader import parse_graph
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.definition import Job
from cyxnode.prepare.jobs.module import load_weights
from cyxnode.prepare.jobs.predictions import load_raw, preprocessed_inputs, read_predictions
from support.training.raw_tables import fitted, linear_graph

STEPS = np.arange(40) * 7 % 40
FRAME = pd.DataFrame(
    {
        "meter": pd.array([None, *(2**30 + 2 * STEPS[1:])], "Int64"),
        "seconds": 1_700_000_000.25 + STEPS,
        "price": 123_456_789.25 + STEPS / 2,
    }
)


@pytest.mark.parametrize("form", ["csv", "parquet", "json", "frame", "arrays", "stored"])
def test_cells_that_differ_stay_different(tmp_path, form):
    source = FRAME if form == "frame" else {name: FRAME[name].to_numpy(float, na_value=np.nan) for name in FRAME}
    if form == "stored":
        FRAME.to_csv(path := tmp_path / "table.csv", index=False)
        assert CliRunner().invoke(data_command, ["add", str(path), "--home", str(tmp_path / "home")]).exit_code == 0
        source = find(tmp_path / "home", "table")
    elif form not in ("frame", "arrays"):
        getattr(FRAME, f"to_{form}")(source := tmp_path / f"table.{form}")
    model = torch.nn.Linear(2, 1)
    data = training_data(Job(model=model, data=source, target="price", auto_preprocess=True, validation=0))
    expected = ((FRAME - FRAME.mean()) / FRAME.std(ddof=0)).fillna(0).to_numpy(float)
    np.testing.assert_allclose(np.column_stack([data.train["x"], data.train["y"]]), expected, atol=1e-6)
    examples = preprocessed_inputs(model, load_raw(source, data.preprocessing), data.preprocessing)
    np.testing.assert_array_equal(examples.columns["x"], data.train["x"])


def test_every_interface_gives_all_digits_of_a_prediction(tmp_path):
    FRAME.to_csv(path := str(tmp_path / "train.csv"), index=False)
    data, _, try_on = fitted(tmp_path, dataset_uri=path)
    shown = [row.value for row in try_on(path).predictions]
    assert len(set(shown)) == 20

    graph = linear_graph([2], 1)
    load_weights(model := build_model(parse_graph(graph), 0), tmp_path / "weights")
    in_python = outputs(model, preprocessed_inputs(model, load_raw(path, data.preprocessing), data.preprocessing))
    job = {"model_definition": json.loads(graph), "dataset_uri": path, "target": "price", "auto_preprocess": True}
    (tmp_path / "job.json").write_text(json.dumps(job))
    request = read_predictions(tmp_path / "job.json", tmp_path / "weights", None, None, {})
    on_a_node = BatchPredictor(check_predictions(request.order, request.blobs), torch.device("cpu")).outputs(0)
    for result in (in_python, on_a_node):
        assert list(map(number_text, result[:20, 0].tolist())) == shown
