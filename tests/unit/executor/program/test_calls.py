"""A validated graph must behave as it declares, or it fails at its first batch."""

from __future__ import annotations

import math

import pytest
import torch

from cyxnode.executor.program.calls import GraphRunner
from cyxnode.executor.program.check import read_model, read_program
from cyxnode.protocol.errors import LocalError
from support.training.small_programs import graph, line_document, node, packed, value

VIEWS = "view.default", "_unsafe_view.default"


@pytest.mark.parametrize(
    ("kind", "through_view", "view"),
    [("fixed", False, VIEWS[0]), ("fixed", True, VIEWS[0]), ("fixed", True, VIEWS[1]), ("written", False, VIEWS[0])],
)
def test_a_write_to_a_fixed_tensor_is_refused(kind: str, through_view: bool, view: str) -> None:
    view_node = node(view, value(1), [1], result=["float32", [1]])
    nodes = [
        view_node,
        node("add_.Tensor", value(4 if through_view else 1), 1.0, result=["float32", [1]]),
        node("linear.default", value(2), value(0), result=["float32", [4, 1]]),
        node("mse_loss.default", value(6), value(3), result=["float32", []]),
    ]
    one = graph(nodes, 7, x=["float32", [4, 2]], y=["float32", [4, 1]])
    tensors = [["w", "float32", [1, 2], "trained"], ["count", "float32", [1], kind]]
    document = read_program(packed(line_document(tensors=tensors, training=one, evaluation=one))).document
    calls = GraphRunner(document, document.evaluation, torch.device("cpu"))
    batch = {"x": torch.ones(4, 2), "y": torch.ones(4, 1)}
    state = {"w": torch.ones(1, 2), "count": torch.zeros(1)}
    if kind == "written":
        assert calls.run(state, batch, None)["loss"] == 1 and state["count"] == 1
        return
    with pytest.raises(LocalError, match="not declared as mutable"):
        calls.run(state, batch, None)


@pytest.mark.parametrize("operation", ["t_.default", "unsqueeze_.default", "squeeze_.default"])
def test_a_buffer_keeps_its_shape(operation: str) -> None:
    """A juror reads a buffer in its declared shape, and would reject a worker that continued with another."""
    sides = {"t_.default": [3, 1], "unsqueeze_.default": [1, 1, 3], "squeeze_.default": [3]}[operation]
    nodes = [
        node(operation, value(1), *([0] if operation.startswith("un") else []), result=["float32", sides]),
        node("mse_loss.default", value(2), value(3), result=["float32", []]),
    ]
    one = graph(nodes, 5, x=["float32", [4, 1]], y=["float32", [4, 1]])
    tensors = [["w", "float32", [1, 2], "trained"], ["b", "float32", [1, 3], "written"]]
    document = read_program(packed(line_document(tensors=tensors, training=one, evaluation=one))).document
    calls = GraphRunner(document, document.evaluation, torch.device("cpu"))
    with pytest.raises(LocalError, match="changes the shape of 'b'"):
        calls.run({"w": torch.ones(1, 2), "b": torch.ones(1, 3)}, dict.fromkeys("xy", torch.ones(4, 1)), None)


@pytest.mark.parametrize("sign", [math.nan, -math.nan, 2.0, -2.0])
def test_the_sign_of_nan_is_ignored(sign: float) -> None:
    """The sign of a product of two NaNs depends on the CPU."""
    nodes = [
        node("signbit.default", value(1), result=["bool", [4]]),
        node("copysign.Tensor", value(0), value(1), result=["float32", [4]]),
    ]
    one = graph(nodes, 3, x=["float32", [4]]) | {"outputs": {"bit": 2, "copied": 3}}
    document = {"version": 1, "torch": "2.13", "tensors": [["w", "float32", [4], "fixed"]], "evaluation": one}
    checked, _ = read_model(packed(document))
    calls = GraphRunner(checked, checked.evaluation, torch.device("cpu"))
    x = torch.tensor([sign] * 4)
    assert torch.signbit(x).all() == (math.copysign(1, sign) < 0)
    found = calls.run({"w": torch.ones(4)}, {"x": x}, None)
    assert found["bit"].tolist() == [sign < 0] * 4
    assert found["copied"].tolist() == [-1.0 if sign < 0 else 1.0] * 4


def test_batch_norm_is_accurate_for_a_permuted_memory_layout() -> None:
    forms = ["float32", [8, 3, 5, 5]]
    nodes = [
        node("permute.default", value(1), [0, 3, 1, 2], result=forms),
        node("batch_norm.default", value(2), None, None, None, None, True, 0.1, 1e-12, False, result=forms),
    ]
    one = graph(nodes, 3, x=["float32", [8, 5, 5, 3]]) | {"outputs": {"normed": 3}}
    document = {"version": 1, "torch": "2.13", "tensors": [["w", "float32", [4], "fixed"]], "evaluation": one}
    checked, _ = read_model(packed(document))
    x = 7.3 + 1e-4 * torch.randn(8, 5, 5, 3, generator=torch.Generator().manual_seed(1))
    found = GraphRunner(checked, checked.evaluation, torch.device("cpu")).run({"w": torch.ones(4)}, {"x": x}, None)
    exact = torch.nn.functional.batch_norm(x.permute(0, 3, 1, 2).double(), None, None, training=True, eps=1e-12)
    torch.testing.assert_close(found["normed"].double(), exact, rtol=0.01, atol=0.01)
