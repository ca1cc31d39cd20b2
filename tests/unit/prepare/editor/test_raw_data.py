"""Raw tables and images are described, trained on, tried and exported with one and the same encoding."""

import json
import shutil

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from safetensors.torch import save_file
from sklearn.preprocessing import StandardScaler

from cyxnode.prepare.datasets.preprocessing import RECORD, recorded_preprocessing
from cyxnode.prepare.editor.describing import describe_data
from cyxnode.prepare.editor.trying import try_model
from cyxnode.prepare.graphs.code import pytorch_code
from cyxnode.prepare.graphs.reader import parse_graph
from cyxnode.prepare.jobs.data import training_data
from cyxnode.prepare.jobs.graph_job import graph_job
from cyxnode.prepare.spec import GraphSpec
from cyxnode.protocol.errors import LocalError

FRAME = pd.DataFrame(
    {
        "RowId": range(40),
        "day": [f"2024-01-{1 + row % 9:02}" for row in range(40)],
        "grams": [None if row % 7 == 0 else 3000 + row**2 for row in range(40)],
        "town": ["Ulm", "Bonn", None, "Ulm"] * 10,
        "floor": [1, 2, 3, None, 1] * 8,
        "is_new": [True, False] * 20,
        "kind": [None if row in (3, 11) else "abc"[row % 3] for row in range(40)],
    }
)
WRITERS = {
    "csv": lambda path: FRAME.to_csv(path, na_rep="NA", index=False),
    "tsv": lambda path: FRAME.to_csv(path, sep="\t"),
    "parquet": FRAME.to_parquet,
    "jsonl": lambda path: FRAME.to_json(path, orient="records", lines=True),
}


def table(folder, suffix="csv"):
    WRITERS[suffix](folder / f"table.{suffix}")
    return str(folder / f"table.{suffix}")


def linear_graph(shape, outputs):
    sizes = {"in_features": int(np.prod(shape)), "out_features": outputs}
    nodes = [
        {"id": "flat", "op": "Flatten", "in": ["input"]},
        {"id": "head", "op": "Linear", "in": ["flat"], "args": sizes},
    ]
    return json.dumps({"version": 1, "input": {"shape": shape, "dtype": "float32"}, "nodes": nodes, "output": "head"})


def fitted(folder, **settings):
    """Return the data of a graph with the described shapes, its exported predictor, and a function that tries it."""
    spec = GraphSpec(auto_preprocess=True, skip_invalid=True, **settings)
    report = describe_data(spec)
    assert not report.problem
    graph = linear_graph(report.input_shape, report.outputs)
    job, _ = graph_job(spec.updated({"model_definition": graph, **report.guessed_settings}))
    data = training_data(job)
    weights = job.model.state_dict() | {RECORD: torch.tensor(data.preprocessing.record())}
    save_file(weights, folder / "weights")
    names = {}
    exec(pytorch_code(parse_graph(graph), with_predictor=True), names)
    return (
        data,
        names["Predictor"](names["Model"](), weights),
        lambda source: try_model(graph, folder / "weights", source),
    )


@pytest.mark.parametrize("suffix", WRITERS)
def test_a_raw_table_reaches_the_model_in_one_way(tmp_path, suffix):
    path = table(tmp_path, suffix)
    report = describe_data(GraphSpec(dataset_uri=path))
    assert report.roles == ["", "", "input", "category", "input", "category", "class"]
    assert "'kind' is empty in 2 of 40 rows" in report.problem
    settings = report.guessed_settings | {"categorical": ["floor", "is_new"]}
    data, predict, try_on = fitted(tmp_path, dataset_uri=path, **settings)
    places = "line 5, line 13" if data.train.in_lines else "row 4, row 12"
    assert f"left out 2 of 40 rows, in which 'kind' is empty: {places}" in data.notes
    parts = (data.train, data.held_out)
    frames = [FRAME.iloc[part.places - 1 - part.in_lines] for part in parts]
    scaler = StandardScaler().fit(frames[0][["grams"]])
    for part, frame in zip(parts, frames, strict=True):
        assert np.allclose(part["x"][:, :1], np.nan_to_num(scaler.transform(frame[["grams"]])))
        assert (part["x"][:, 1:].sum(1) == 3).all()
        assert np.array_equal(part["x"], [predict.encode(row).tolist() for row in frame.to_dict("records")])
        assert [predict.classes[index] for index in part["y"]] == list(frame["kind"])
    assert [entry.value for entry in try_on(path).predictions] == predict(FRAME.to_dict("records")[:20])


def test_a_regression_predicts_in_the_unit_of_its_target(tmp_path):
    path = table(tmp_path)
    data, predict, try_on = fitted(tmp_path, dataset_uri=path, target="grams", inputs=["RowId", "town"])
    assert (data.train["y"].mean(), data.train["y"].std()) == pytest.approx((0, 1), abs=1e-5)
    row = {"RowId": "", "town": "Paris"}
    trial = try_on(row)
    assert 3000 < float(trial.predictions[0].value) == pytest.approx(predict([row])[0], rel=1e-5)
    assert trial.notes == ["empty or unknown categories are ignored in town"]
    for cells, message in (({"RowId": "9 kg"}, "has '9 kg'"), ({"RowId": "inf"}, "infinite"), ({"a": ""}, "unknown")):
        with pytest.raises(LocalError, match=message):
            try_on(cells)


def test_numbered_classes_are_not_scaled(tmp_path):
    spec = GraphSpec(
        model_definition=linear_graph([1], 4), dataset_uri=table(tmp_path), target="floor", inputs=["grams"]
    )
    job, _ = graph_job(spec.updated({"auto_preprocess": True, "skip_invalid": True}))
    assert set(training_data(job).train["y"]) == {1, 2, 3}


def test_without_the_setting_large_numbers_stay_and_get_a_note(tmp_path):
    path = tmp_path / "table.csv"
    path.write_text("cm,grams,kind\n" + "3,4000,a\n4,4000,b\n" * 5)
    data = training_data(
        graph_job(GraphSpec(model_definition=linear_graph([2], 2), dataset_uri=str(path), target="kind"))[0]
    )
    assert data.preprocessing is None and set(data.train["x"][:, 1]) == {4000}
    assert data.notes[0].startswith("column 'grams' has numbers around 4,000")


@pytest.mark.parametrize(("growth", "shape"), [(0, (3, 8, 10)), (1, (3, 64, 64))])
def test_a_zip_of_images_gives_its_classes_and_size(tmp_path, growth, shape):
    paths = [tmp_path / "pets" / name / f"{number}.png" for name in ("cat", "dog") for number in range(3)]
    for number, path in enumerate(paths):
        path.parent.mkdir(parents=True, exist_ok=True)
        Image.fromarray(np.random.default_rng(number).integers(0, 256, (8, 10 + growth * number, 3), "uint8")).save(
            path
        )
    archive = shutil.make_archive(str(tmp_path / "pets"), "zip", tmp_path / "pets")
    data, predict, try_on = fitted(tmp_path, dataset_uri=archive, validation=0)
    assert (data.preprocessing.image_shape, predict.classes) == (shape, ["cat", "dog"])
    assert np.allclose(predict.encode(paths[1]), data.train["x"][1] / 255)
    probability = predict.model(predict.encode(paths[1])[None]).softmax(1).max().item()
    assert try_on(str(paths[1])).predictions[0].probability == pytest.approx(probability, abs=1e-3)
    assert [entry.value for entry in try_on(archive).predictions] == predict(paths)


def test_a_damaged_record_is_refused():
    with pytest.raises(LocalError, match="is damaged"):
        recorded_preprocessing({RECORD: np.arange(9, dtype=np.float32)})
