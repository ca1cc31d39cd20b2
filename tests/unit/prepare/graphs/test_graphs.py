"""Model graphs, and the JSON and TOML jobs that carry them."""

from __future__ import annotations

import json
from copy import deepcopy
from pathlib import Path

import pytest
import torch

from cyxnode.prepare.graphs.modules import build_model
from cyxnode.prepare.graphs.operations import OPS
from cyxnode.prepare.graphs.reader import parse_graph
from cyxnode.prepare.jobs.job_file import read_job
from cyxnode.prepare.request import prepare_request, read_training, training_request
from cyxnode.protocol.errors import LocalError

ROOT = Path(__file__).parents[4]


def chain(shape, *layers, dtype="float32"):
    """Each layer is an operation, its arguments, and how many times it reads the layer before."""
    nodes = [
        {"id": f"n{at}", "op": op, "in": [f"n{at - 1}" if at else "input"] * (times or [1])[0], "args": args}
        for at, (op, args, *times) in enumerate(layers)
    ]
    return {"version": 1, "input": {"shape": shape, "dtype": dtype}, "nodes": nodes, "output": nodes[-1]["id"]}


def linear(before, after):
    return "Linear", {"in_features": before, "out_features": after}


SMALL = chain([2], linear(2, 4), ("Tanh", {}), linear(4, 2))
HEADS = {"embed_dim": 8, "num_heads": 2, "causal": True}
PICTURES = chain(
    [2, 16, 16], ("Conv2d", {"in_channels": 2, "out_channels": 4, "kernel_size": 3, "padding": 1, "groups": 2}),
    ("BatchNorm2d", {"num_features": 4}), ("ReLU", {}), ("MaxPool2d", {"kernel_size": 2}),
    ("ResidualBlock", {"in_channels": 4, "out_channels": 6, "stride": 2}), ("AvgPool2d", {"kernel_size": 2}),
    ("AdaptiveAvgPool2d", {"output_size": 1}), ("Flatten", {}), ("Dropout", {}), ("Concat", {"dim": 1}, 2),
    ("Add", {}, 2), ("Mul", {}, 3), ("Sigmoid", {}), linear(12, 3), ("Softmax", {}),
)  # fmt: skip
TOKENS = chain(
    [6], ("Embedding", {"num_embeddings": 9, "embedding_dim": 8}), ("PositionEmbedding", {"length": 6, "embed_dim": 8}),
    ("MultiheadSelfAttention", HEADS), ("TransformerBlock", {**HEADS, "feedforward": 5}), ("GELU", {}),
    ("LayerNorm", {"normalized_shape": [8]}), ("Transpose", {"dim0": 1, "dim1": 2}), ("SiLU", {}), ("Tanh", {}),
    ("Conv1d", {"in_channels": 8, "out_channels": 2, "kernel_size": 2, "dilation": 2}),
    ("BatchNorm1d", {"num_features": 2}), ("Reshape", {"shape": [8]}), dtype="int64",
)  # fmt: skip


def job_file(folder, **changes):
    (folder / "rows.csv").write_text("a,b,y\n" + "".join(f"{n / 9},{n % 5}.5,{n % 2}\n" for n in range(40)))
    fields = {"model_definition": SMALL, "dataset_uri": "rows.csv", "hyperparameters": {"target": "y"}} | changes
    (folder / "job.json").write_text(json.dumps(fields))
    return folder / "job.json"


def test_every_operation_has_the_shape_and_size_that_were_checked():
    assert {node["op"] for one in (PICTURES, TOKENS) for node in one["nodes"]} == set(OPS)
    for document in (PICTURES, TOKENS):
        graph = parse_graph(document)
        model = build_model(graph, 0)
        output = model(torch.ones(3, *graph.input_shape, dtype=getattr(torch, graph.input_dtype)))
        assert output.shape == (3, *graph.output_shape)
        assert sum(one.numel() for one in model.parameters()) == graph.parameters


def test_a_graph_is_the_module_that_pytorch_builds_in_any_order_of_its_nodes():
    torch.manual_seed(7)
    plain = torch.nn.Sequential(torch.nn.Linear(2, 4), torch.nn.Tanh(), torch.nn.Linear(4, 2))
    model = build_model(parse_graph(SMALL | {"nodes": SMALL["nodes"][::-1]}), 7)
    x = torch.randn(5, 2)
    assert torch.equal(model(x), plain(x))
    assert list(model.state_dict()) == ["n0.weight", "n0.bias", "n2.weight", "n2.bias"]


@pytest.mark.parametrize(
    ("node", "key", "value", "field", "text"),
    [
        (0, "in", ["n2"], "nodes[0].in", "cycle"),
        (1, "in", ["nowhere"], "nodes[1].in[0]", "names no node"),
        (2, "in", ["n0"], "nodes[1]", "is never used"),
        (1, "id", "n0", "nodes[1].id", "repeats"),
        (1, "op", "Eval", "nodes[1].op", "not a supported operation"),
        (2, "args", linear(5, 2)[1], "nodes[2].args.in_features", "the input has 4"),
        (2, "args", linear(4, True)[1], "nodes[2].args.out_features", "not an integer"),
    ],
)
def test_a_fault_is_named_by_its_path(node, key, value, field, text):
    document = deepcopy(SMALL)
    document["nodes"][node][key] = value
    with pytest.raises(LocalError, match=text) as raised:
        parse_graph(json.dumps(document))
    assert raised.value.field == f"model_definition.{field}"


def test_sizes_are_refused_before_anything_is_allocated():
    refused = {
        "parameters": chain([65536], linear(65536, 65536)),
        "activations": chain([65536, 8], ("MultiheadSelfAttention", HEADS)),
        "2001 nodes": chain([2], *[linear(2, 2)] * 2001),
        "not JSON": "[" * 100_000,
        "more than": "[]," * 100_000,
        "twice": '{"version": 1, "version": 1}',
    }
    for text, definition in refused.items():
        with pytest.raises(LocalError, match=text):
            parse_graph(definition)


def test_a_request_becomes_an_order(tmp_path):
    settings = {"target": "y", "lr": "0.01", "num_train_epochs": 3, "batch_size": "8", "betas": [0.8, 0.9]}
    path = job_file(tmp_path, hyperparameters=settings, payment_amount=9, required_device="GPU", job_type="TRAINING")
    job_request = prepare_request(path)
    assert (job_request.units, job_request.terms.max_cost, job_request.terms.device) == (12, 9_000_000, "cuda")
    assert read_job(path)[0].recipe.learning_rate == 0.01


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        ({"hyperparameters": {"epoch": 3}}, "hyperparameters.epoch"),
        ({"hyperparameters": {"validation": "rows.csv"}}, "hyperparameters.validation"),
        ({"hyperparameters": {"eval_dataset": "rows.csv"}}, "hyperparameters.eval_dataset"),
        ({"hyperparameters": {"tokenizer": "folder"}}, "hyperparameters.tokenizer"),
        ({"hyperparameters": {"batch_size": 2**30}}, "hyperparameters.batch_size"),
        ({"payment_amount": "much"}, "payment_amount"),
        ({"required_device": "tpu"}, "required_device"),
        ({"job_type": "mining"}, "job_type"),
        ({"dataset_uri": "s3://bucket/rows.csv"}, "dataset_uri"),
        ({"dataset": "rows.csv"}, "dataset"),
    ],
)
def test_a_wrong_field_is_named(tmp_path, changes, field):
    with pytest.raises(LocalError) as raised:
        read_job(job_file(tmp_path, **changes))
    assert raised.value.field == field


def test_a_language_model_has_its_classes_last(tmp_path):
    (tmp_path / "text.txt").write_text("The quick brown fox. " * 40)
    letters = chain([64], ("Embedding", {"num_embeddings": 257, "embedding_dim": 2}), linear(2, 257), dtype="int64")
    prepared, terms = read_training(
        job_file(tmp_path, model_definition=letters, dataset_uri="text.txt", hyperparameters={})
    )
    x, y = (torch.tensor(prepared.train[name][:2]).long() for name in "xy")
    expected = torch.nn.functional.cross_entropy(prepared.model(x).movedim(-1, 1), y)
    torch.testing.assert_close(prepared.step(prepared.model, {"x": x, "y": y})["loss"], expected)
    assert training_request(prepared, terms).metrics == ("loss", "accuracy")
    with pytest.raises(LocalError, match=r"hyperparameters\.loss: is not given"):
        read_job(job_file(tmp_path, model_definition=chain([3, 3], linear(3, 3))))


def test_data_of_another_shape_is_refused(tmp_path):
    with pytest.raises(LocalError, match=r"examples have shape \[2\], and input.shape is \[3\]"):
        prepare_request(job_file(tmp_path, model_definition=chain([3], linear(3, 2))))


def test_a_toml_order_is_the_same_job_as_its_json(tmp_path):
    (tmp_path / "order.toml").write_text(
        f'kind = "train"\n[model]\ngraph = "{ROOT}/examples/digits_cnn.json"\n[data]\nsource = "digits"\n'
        "[training]\nlearning_rate = 0.002\nweight_decay = 0.01\nbatch_size = 32\nepochs = 12\nseed = 7\n"
        '[job]\nbudget_cyx = "5"\nwork_seconds = 600\nmemory_mb = 512\n[verification]\nk = 3\n'
    )
    with pytest.warns(UserWarning, match="job.work_seconds, verification.k"):
        job, terms = read_job(tmp_path / "order.toml")
    same, _ = read_job(ROOT / "examples/digits.json")
    assert (job.recipe, job.data, terms.budget, terms.min_memory_mb) == (same.recipe, "digits", 5_000_000, 512)
    assert torch.equal(job.model.head.weight, same.model.head.weight)
