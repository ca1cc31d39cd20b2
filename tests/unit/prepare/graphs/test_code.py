"""The PyTorch code of a graph has the weights and outputs of the module that cyxnode trains."""

import json
import keyword
import random
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from cyxnode.prepare.graphs.code import pytorch_code
from cyxnode.prepare.graphs.modules import build_model
from cyxnode.prepare.graphs.operations import OPS
from cyxnode.prepare.graphs.reader import parse_graph

EXAMPLES = Path(__file__).parents[4] / "examples"
IMAGE = [4, 8, 12]
SEQUENCE = [4, 8]
CONV = {"in_channels": 4, "out_channels": 6, "kernel_size": 3}
CONV_OPTIONS = {"stride": 2, "padding": 1, "dilation": 2, "groups": 2, "bias": False}
HEADS = {"embed_dim": 8, "num_heads": 2}
# For each operation: an input shape, the required arguments, and a value other than the default for every option.
CASES = {
    "Linear": (SEQUENCE, {"in_features": 8, "out_features": 3}, {"bias": False}),
    "Conv1d": (SEQUENCE, CONV, CONV_OPTIONS),
    "Conv2d": (IMAGE, CONV, CONV_OPTIONS),
    "BatchNorm1d": (SEQUENCE, {"num_features": 4}, {}),
    "BatchNorm2d": (IMAGE, {"num_features": 4}, {}),
    "LayerNorm": (SEQUENCE, {"normalized_shape": [8]}, {"normalized_shape": SEQUENCE}),
    **{op: (SEQUENCE, {}, {}) for op in ("ReLU", "GELU", "SiLU", "Tanh", "Sigmoid", "Add", "Mul")},
    "Softmax": (IMAGE, {}, {"dim": 2}),
    "Dropout": (SEQUENCE, {}, {"p": 0.2}),
    "MaxPool2d": (IMAGE, {"kernel_size": 3}, {"stride": 1, "padding": 1}),
    "AvgPool2d": (IMAGE, {"kernel_size": 3}, {"stride": 1, "padding": 1}),
    "AdaptiveAvgPool2d": (IMAGE, {"output_size": 1}, {"output_size": 4}),
    "Flatten": (IMAGE, {}, {"start_dim": 2}),
    "Embedding": ([5], {"num_embeddings": 9, "embedding_dim": 8}, {}),
    "PositionEmbedding": (SEQUENCE, {"length": 4, "embed_dim": 8}, {}),
    "Concat": (IMAGE, {"dim": 1}, {"dim": 3}),
    "Reshape": (SEQUENCE, {"shape": [32]}, {"shape": [2, 8, 2]}),
    "Transpose": (IMAGE, {"dim0": 1, "dim1": 3}, {"dim0": 2}),
    "MultiheadSelfAttention": (SEQUENCE, HEADS, {"causal": True}),
    "TransformerBlock": (SEQUENCE, HEADS | {"feedforward": 5}, {"causal": True, "dropout": 0.3}),
    "ResidualBlock": (IMAGE, {"in_channels": 4, "out_channels": 4}, {"out_channels": 6, "stride": 2}),
}


def linear(name, source, width=3):
    return {"id": name, "op": "Linear", "in": [source], "args": {"in_features": width, "out_features": width}}


def graph_of(nodes, shape, dtype="float32"):
    return parse_graph(
        {"version": 1, "input": {"shape": shape, "dtype": dtype}, "nodes": nodes, "output": nodes[-1]["id"]}
    )


def graph_with(op, with_options):
    shape, required, options = CASES[op]
    assert {*required, *options} == set(OPS[op].args)
    node = {"id": "tested", "op": op, "in": ["input"], "args": required | (options if with_options else {})}
    if OPS[op].takes_indices:
        return graph_of([node], shape, "int64")
    node["in"] = ["first", "input", "input"][: OPS[op].inputs[1]]
    return graph_of([linear("first", "input", shape[-1]), node], shape)


def assert_same_model(graph):
    namespace = {}
    exec(pytorch_code(graph), namespace)
    exported = namespace["Model"]()
    reference = build_model(graph, seed=1)
    torch.manual_seed(2)
    shape = (3, *graph.input_shape)
    batch = torch.randint(9, shape, dtype=torch.uint8) if graph.input_dtype == "int64" else torch.randn(shape)
    reference(batch).square().mean().backward()
    torch.optim.SGD(reference.parameters(), lr=0.01).step()
    exported.load_state_dict(reference.state_dict())
    for is_training in (False, True):
        torch.manual_seed(3)
        expected = reference.train(is_training)(batch)
        torch.manual_seed(3)
        torch.testing.assert_close(exported.train(is_training)(batch), expected, rtol=0, atol=1e-6)


@pytest.mark.slow
@pytest.mark.parametrize("with_options", [False, True])
@pytest.mark.parametrize("op", OPS)
def test_every_operation_gives_the_same_outputs(op, with_options):
    assert_same_model(graph_with(op, with_options))


def test_ids_may_be_names_of_python_pytorch_or_the_code_itself():
    names = {*keyword.kwlist, "match", "case", "a" * 48}
    names |= {"x", "x_", "x__", "if_", "self", "torch", "nn", "math", "functional", "inputs", "inputs_", "super"}
    names = sorted(name for name in names if name[0].islower())
    nodes = [linear(name, "input") for name in names]
    module = torch.nn.Module()
    # transformers adds methods of its own to the class once another test has built one of its models.
    own_names = [
        name for name in dir(module) if "transformers" not in str(getattr(getattr(module, name), "__module__", ""))
    ]
    attributes = [name for name in own_names if name[0].islower() and name not in ("training", *names)]
    nodes += [{"id": name, "op": "Tanh", "in": ["input"]} for name in attributes]
    previous = "input"
    for number, name in enumerate([*names, *attributes]):
        nodes.append({"id": f"join{number}", "op": "Concat", "in": [previous, name], "args": {"dim": 1}})
        previous = f"join{number}"
    assert_same_model(graph_of(nodes, [3]))


@pytest.mark.parametrize("seed", range(20))
def test_branches_keep_their_values(seed):
    generator = random.Random(seed)
    nodes = [linear("n0", "input")]
    for number in range(1, 12):
        sources = generator.choices(["input", *(node["id"] for node in nodes[-3:])], k=2)
        addition = {"id": f"n{number}", "op": "Add", "in": sources}
        nodes.append(generator.choice([addition, linear(f"n{number}", sources[0])]))
    ends = [node["id"] for node in nodes if not any(node["id"] in other["in"] for other in nodes)]
    generator.shuffle(nodes)
    assert_same_model(graph_of([*nodes, {"id": "out", "op": "Concat", "in": ["n0", *ends], "args": {"dim": 1}}], [3]))


def test_the_example_gives_the_same_outputs():
    assert_same_model(parse_graph(json.loads((EXAMPLES / "digits_cnn.json").read_text())))


def test_the_code_is_formatted_and_imports_only_what_it_uses(tmp_path):
    for op in OPS:
        code = pytorch_code(graph_with(op, with_options=True))
        imported = {line.split()[1] for line in code.splitlines() if line.startswith(("import ", "from "))}
        assert imported <= {"math", "torch", "torch.nn"}
        (tmp_path / f"{op}.py").write_text(code)
    for arguments in (["check", "--select", "E,F,I"], ["format", "--diff"]):
        command = [sys.executable, "-m", "ruff", *arguments, "--isolated", "--line-length", "120"]
        subprocess.run(command, cwd=tmp_path, check=True)
