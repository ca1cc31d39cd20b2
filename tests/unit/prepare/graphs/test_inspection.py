"""What the model editor learns about unfinished graphs, and its catalogue and templates."""

import json
import re
from pathlib import Path

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.prepare.graphs.catalogue import describe_operations
from cyxnode.prepare.graphs.inspection import as_draft, inspect_graph
from cyxnode.prepare.graphs.modules import build_model
from cyxnode.prepare.graphs.operations import OPS
from cyxnode.prepare.graphs.reader import parse_graph
from cyxnode.prepare.graphs.templates import EXAMPLES, TEMPLATES
from cyxnode.prepare.jobs.graph_job import graph_job
from cyxnode.prepare.request import read_training
from cyxnode.prepare.spec import GraphSpec
from cyxnode.prepare.spec.graph_draft import GraphDraft, write_draft
from cyxnode.protocol.errors import LocalError

ROOT = Path(__file__).parents[4]
OPERATIONS = describe_operations()


def layer(name, operation, *inputs, **arguments):
    return {"id": name, "op": operation, "in": list(inputs), "args": arguments}


def graph(shape, *nodes, dtype="float32"):
    return {"version": 1, "input": {"shape": shape, "dtype": dtype}, "nodes": list(nodes), "output": nodes[-1]["id"]}


def new_layer(name, operation, *inputs):
    arguments = {argument["name"]: argument["initial"] for argument in operation["arguments"] if argument["initial"]}
    return layer(name, operation["name"], *inputs, **arguments)


def findings(document):
    return {
        name: (
            node.shape,
            node.parameters,
            [f"{problem.argument} {problem.message}".strip() for problem in node.problems],
        )
        for name, node in inspect_graph(document).nodes.items()
    }


def test_the_catalogue_has_each_documented_operation_once():
    table = (ROOT / "docs/reference/graph.md").read_text().partition("| Operation |")[2].partition("\n\n")[0]
    names = sorted(operation["name"] for operation in OPERATIONS)
    assert names == sorted(OPS) == sorted(re.findall(r"`([A-Z]\w+)`", table))


@pytest.mark.parametrize("operation", OPERATIONS, ids=lambda operation: operation["name"])
def test_a_new_layer_has_the_shape_and_parameters_that_pytorch_finds(operation):
    name = operation["name"]
    shape = [3, 6, 8] if name.endswith(("2d", "ResidualBlock")) else [6, 8]
    dtype = "int64" if name == "Embedding" else "float32"
    node = new_layer("new", operation, *["input"] * operation["min_inputs"])
    if name == "Reshape":
        node["args"]["shape"] = [4, 12]
    report = inspect_graph(graph(shape, node, layer("norm", "LayerNorm", "new"), dtype=dtype))
    assert report.is_valid
    model = build_model(parse_graph(report.model_definition), 0)
    assert model(torch.ones(2, *shape, dtype=getattr(torch, dtype))).shape[1:] == report.nodes["new"].shape
    assert sum(weight.numel() for weight in model.new.parameters()) == report.nodes["new"].parameters


def test_a_partly_wrong_graph_shows_every_known_shape_and_blames_only_the_causes():
    document = graph(
        [4],
        layer("after", "ReLU", "wrong"),
        layer("wrong", "Linear", "input", in_features=5, out_features=3),
        layer("loose", "Linear", in_features=2, out_features=2),
        layer("typo", "Linear", "input", out_features="1o", bias=1),
        layer("ping", "ReLU", "pong"),
        layer("pong", "ReLU", "ping"),
        layer("unused", "Tanh", "after"),
        layer("join", "Concat", "after", "loose", "typo", "pong", dim=1),
        layer("head", "Linear", "join", out_features=2),
    )
    assert findings(document) == {
        "input": ((4,), None, []),
        "after": ((3,), 0, []),
        "wrong": ((3,), 15, ["in_features is 5, and the input has 4"]),
        "loose": (None, 6, ["has no input"]),
        "typo": (None, None, ["out_features '1o' is not an integer from 1 to 65536", "bias 1 is not true or false"]),
        "ping": (None, 0, ["depends on its own output"]),
        "pong": (None, 0, ["depends on its own output"]),
        "unused": ((3,), 0, ["its output is never used"]),
        "join": (None, 0, []),
        "head": (None, None, []),
    }


def test_the_limits_of_a_whole_graph_are_reported():
    large_graph = graph([9000], layer("head", "Linear", "input", out_features=9000))
    assert findings(large_graph)["head"][2] == ["brings the model to 81009000 parameters"]
    [problem] = inspect_graph(graph([2], layer("relu", "ReLU", "input"))).problems
    assert problem.message == "the model has nothing to train"


@pytest.mark.parametrize("name", ["training", "forward"])
def test_a_name_that_pytorch_reserves_is_refused_by_the_editor_and_by_a_job(name):
    document = graph([2], layer(name, "Linear", "input", in_features=2, out_features=2))
    assert findings(document)[name] == ((2,), 6, [f"the name {name} is reserved by PyTorch"])
    with pytest.raises(LocalError, match=r"nodes\[0\]\.id: .* reserved"):
        graph_job(GraphSpec(model_definition=document, dataset_uri="digits"))


@given(st.data())
def test_any_drawing_gets_the_parsers_verdict_and_survives_as_a_draft(data):
    names = ["input", "a", "b", "c"][: data.draw(st.integers(2, 4))]
    nodes = []
    for index, name in enumerate(names[1:]):
        inputs = data.draw(st.just([names[index]]) | st.lists(st.sampled_from(names), max_size=3))
        node = new_layer(name, data.draw(st.sampled_from(OPERATIONS)), *inputs)
        if arguments := list(OPS[node["op"]].args):
            values = st.sampled_from([0, 1, 4, True, None, "x", [4], [4, 4]])
            node["args"] |= data.draw(st.dictionaries(st.sampled_from(arguments), values, max_size=1))
        nodes.append(node)
    report = inspect_graph(graph(data.draw(st.sampled_from([[4], [4, 4], [1, 4, 4], [], "x"])), *nodes))
    assert inspect_graph(as_draft(report.model_definition)) == report
    if report.is_valid:
        assert parse_graph(report.model_definition).parameters == report.parameters
    else:
        assert report.problems or any(node.problems for node in report.nodes.values())
        with pytest.raises(LocalError):
            parse_graph(json.dumps(report.model_definition))


@pytest.mark.slow
@pytest.mark.parametrize("template", TEMPLATES, ids=lambda template: template.title)
def test_a_saved_template_learns_its_example(template, tmp_path):
    if generate := EXAMPLES[template.example].generate:
        (tmp_path / template.example).write_text(generate())
    draft = GraphDraft(graph=template.graph, settings=template.settings | {"dataset_uri": template.example})
    (tmp_path / "model.json").write_text(write_draft(draft))
    job, _ = read_training(tmp_path / "model.json")
    batch = {name: torch.tensor(job.train[name][:16]) for name in "xy"}
    batch = {name: value if value.is_floating_point() else value.long() for name, value in batch.items()}
    optimizer = torch.optim.AdamW(job.model.parameters(), template.settings["learning_rate"])
    losses = []
    for _ in range(40):
        optimizer.zero_grad()
        losses.append(job.step(job.model, batch)["loss"])
        losses[-1].backward()
        optimizer.step()
    assert losses[-1] < losses[0] / 2


@pytest.mark.parametrize(
    "join", [layer("join", "Concat", "flat", "input", dim=1), layer("join", "Add", "flat", "input")]
)
def test_a_shape_error_of_a_join_names_its_branches(join):
    with pytest.raises(LocalError, match=r"but flat has \[6\] and input has \[2, 3\]") as refusal:
        parse_graph(json.dumps(graph([2, 3], layer("flat", "Flatten", "input"), join)))
    assert "dim" not in refusal.value.field
