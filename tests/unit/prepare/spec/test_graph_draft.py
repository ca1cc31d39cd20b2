"""The job files that the model editor opens and saves."""

import json
from pathlib import Path

import pytest

from cyxnode.prepare.spec.graph_draft import GraphDraft, read_draft, write_draft
from cyxnode.prepare.spec.graph_request import read_request
from cyxnode.protocol.errors import LocalError

EXAMPLES = Path(__file__).parents[4] / "examples"
GRAPH = (EXAMPLES / "digits_cnn.json").read_text()


def job(**fields):
    return json.dumps({"model_definition": GRAPH, **fields})


@pytest.mark.parametrize("name", ["digits.json", "digits.toml"])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_an_opened_job_is_saved_as_the_same_job(name, encoding, tmp_path):
    draft, _ = read_draft({"digits_cnn.json": GRAPH.encode(), name: (EXAMPLES / name).read_text().encode(encoding)})
    assert draft.graph["nodes"][-1]["args"] == {"out_features": 10}
    (tmp_path / "model.json").write_text(write_draft(draft))
    settings = read_request(tmp_path / "model.json").given()
    assert json.loads(settings["model_definition"]) == json.loads(GRAPH)
    assert settings | {"model_definition": GRAPH} == read_request(EXAMPLES / name).given()


def test_an_unfinished_drawing_survives_a_round_trip():
    nodes = [
        {"id": "join", "op": "Concat", "in": ["wrong", "input", "wrong"], "args": {"dim": "one"}},
        {"id": "wrong", "op": "Linear", "in": ["input"], "args": {"in_features": 3}},
        {"id": "loose", "op": "Linear", "in": [], "args": {"in_features": 8}},
    ]
    draft = GraphDraft(
        graph=json.loads(GRAPH) | {"nodes": nodes, "output": ""},
        settings={"target": "Größe", "run_name": "12", "betas": [0.8, 0.9], "clip": 0, "nodes": 2},
        positions={"join": (-4, 9)},
    )
    assert read_draft({"model.json": write_draft(draft, "file-1").encode()}) == (draft, "file-1")


BAD_FILES = {
    "model.json: is not JSON.*line 1": "{,",
    "neither a model graph nor a job": '{"hidden_size": 8}',
    "not text in UTF-8": "\xe4",
    "has more than": " " * 2**21,
    r"nodes\[2\].op: 'LSTM' is not a supported": GRAPH.replace("ReLU", "LSTM"),
    r"nodes\[3\].id: repeats": GRAPH.replace("conv2", "conv1"),
    "args.rate: is unknown to Dropout": GRAPH.replace('"p"', '"rate"'),
    "cannot hold": GRAPH.replace("0.25", "1e999"),
    "select both files": job(model_definition="graph.json"),
    "epoch: .*rename it to epochs": job(epoch=3),
    "seed: .* is not allowed": job(seed=2**53 + 1),
    "editor: .*positions": job(editor={"positions": {"head": "left"}}),
}


@pytest.mark.parametrize("message", BAD_FILES)
def test_a_bad_file_is_refused_with_its_cause(message):
    with pytest.raises(LocalError, match=message):
        read_draft({"model.json": BAD_FILES[message].encode("latin-1")})
