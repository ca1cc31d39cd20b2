"""Summarises a graph as layers, each named after its weights, with its cost and its input layers."""

from __future__ import annotations

from cyxnode.executor.program.check import read_program
from cyxnode.executor.program.outline import Layer, outline
from support.training.small_programs import graph, line_document, node, packed, value

FORM = ["float32", [4, 2]]
TENSORS = [
    ["a.0.weight", "float32", [2, 2], "trained"],
    ["a.1.weight", "float32", [2, 2], "trained"],
    ["b.weight", "float32", [2, 2], "trained"],
]


def layers(most: int) -> list[Layer]:
    """Return at most `most` layers for x + b(a(x)), where `a` has two submodules."""
    nodes = [
        node("div.Tensor", value(3), 2, result=FORM),
        node("linear.default", value(5), value(0), result=FORM),
        node("relu.default", value(6), result=FORM),
        node("linear.default", value(7), value(1), result=FORM),
        node("linear.default", value(8), value(2), result=FORM),
        node("add.Tensor", value(9), value(5), result=FORM),
        node("mse_loss.default", value(10), value(4), result=["float32", []]),
    ]
    one = graph(nodes, 11, x=FORM, y=FORM)
    program = read_program(packed(line_document(tensors=TENSORS, training=one, evaluation=one)))
    found = outline(program.document, program.training, most)
    assert sum(layer.trained for layer in found) == 12
    assert sum(program.training.costs) == sum(layer.cost for layer in found) <= program.training.operations
    return found


def test_operations_belong_to_the_module_whose_weights_they_read() -> None:
    found = layers(9)
    assert [(layer.name, layer.operations, layer.sources) for layer in found] == [
        ("(input)", ("div",), ()),
        ("a.0", ("linear", "relu"), (0,)),
        ("a.1", ("linear",), (1,)),
        ("b", ("linear", "add"), (0, 2)),
        ("(loss)", ("mse_loss",), (3,)),
    ]
    assert [layer.shape for layer in found] == [(4, 2)] * 4 + [()]


def test_submodules_are_merged_when_there_are_too_many_layers() -> None:
    assert [layer.name for layer in layers(4)] == ["(input)", "a", "b", "(loss)"]
