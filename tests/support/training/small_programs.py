"""Hand-written graph documents, such as an untrusted buyer could send."""

from __future__ import annotations

import json
from typing import Any


def node(operation: str, *args: Any, result: Any = None, **kwargs: Any) -> list[Any]:
    """One node; `result` is its [type, shape]."""
    return [operation, list(args), kwargs, None, result, None]


def value(slot: int) -> dict[str, int]:
    """A reference to an earlier value."""
    return {"v": slot}


def graph(nodes: list[Any], loss: int, **inputs: list[Any]) -> dict[str, Any]:
    """Return a graph. Each keyword names an input and gives its [type, shape]."""
    return {
        "inputs": [[name, *form] for name, form in inputs.items()],
        "nodes": nodes,
        "outputs": {"loss": loss},
    }


def line_document(**changes: Any) -> dict[str, Any]:
    """A straight line fitted to 4 points at a time: y = x · w."""
    nodes = [
        node("linear.default", value(1), value(0), result=["float32", [4, 1]]),
        node("mse_loss.default", value(3), value(2), result=["float32", []]),
    ]
    one = graph(nodes, 4, x=["float32", [4, 2]], y=["float32", [4, 1]])
    document = {"version": 1, "torch": "2.13", "tensors": [["w", "float32", [1, 2], "trained"]]}
    return {**document, "training": one, "evaluation": one, **changes}


def ruled_document() -> dict[str, Any]:
    """Return a document with the specially validated operators: labels, embeddings, buffer writes, splits and
    einsum.
    """
    logits = ["float32", [4, 3]]
    nodes = [
        node("embedding.default", value(0), value(3), result=logits),
        node("batch_norm.default", value(4), None, None, value(1), value(1), True, 0.1, 1e-5, False, result=logits),
        node("einsum.default", "bi,ij->bj", [value(5), value(2)], result=logits),
        [*node("unbind.int", value(6), 1)[:-1], [["float32", [4]]] * 3],
        node("cross_entropy_loss.default", value(6), value(3), None, 1, -100, 0.0, result=["float32", []]),
    ]
    tensors = [["w", "float32", [9, 3], "trained"], ["b", "float32", [3], "written"], ["f", "float32", [3, 3], "fixed"]]
    one = graph(nodes, 8, x=["int64", [4]])
    return line_document(tensors=tensors, training=one, evaluation=one, still=[["w", 0, 3]], aliases={"v": "w"})


def packed(document: Any) -> bytes:
    """Encode a document in its wire format."""
    return json.dumps(document).encode()
