"""The model editor's templates, and the example datasets that they train on."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from .reader import INPUT


@dataclass(frozen=True, slots=True)
class ExampleDataset:
    """A dataset that needs no upload. `generate` returns the text of its file, unless the readers know it by name."""

    title: str
    description: str
    input: dict[str, Any]
    settings: dict[str, Any] = field(default_factory=dict)
    generate: Callable[[], str] | None = None


@dataclass(frozen=True, slots=True)
class Template:
    """A draft of a graph, with the name of an example dataset and the settings with which it learns that data."""

    title: str
    description: str
    example: str
    graph: dict[str, Any]
    settings: dict[str, Any]


def _spirals() -> str:
    lines = ["east,north,arm"]
    for point in range(1, 201):
        for turn, arm in enumerate(("red", "green", "blue")):
            radius = point / 100
            angle = 2 * radius + turn * math.tau / 3
            lines.append(f"{radius * math.cos(angle):.4f},{radius * math.sin(angle):.4f},{arm}")
    return "\n".join(lines) + "\n"


def _times_table() -> str:
    return "".join(f"{left} times {right} is {left * right}.\n" for left in range(1, 13) for right in range(1, 13))


EXAMPLES = {
    "digits": ExampleDataset(
        "Handwritten digits", "1,797 small images in 10 classes.", {"shape": [1, 8, 8], "dtype": "float32"}
    ),
    "spirals.csv": ExampleDataset(
        "Spirals",
        "A generated table of 600 points in 3 classes.",
        {"shape": [2], "dtype": "float32"},
        {"target": "arm"},
        _spirals,
    ),
    "times-table.txt": ExampleDataset(
        "Times table",
        "A generated text. The model predicts each next byte, in 257 classes.",
        {"shape": [64], "dtype": "int64"},
        generate=_times_table,
    ),
}


def _layer(name: str, operation: str, *inputs: str, **arguments: object) -> dict[str, Any]:
    return {"id": name, "op": operation, "in": list(inputs), "args": arguments}


def _template(title: str, description: str, example: str, *layers: dict[str, Any], **settings: object) -> Template:
    """Build a template in which a layer without inputs reads the one before it."""
    ids = [INPUT, *(layer["id"] for layer in layers)]
    nodes = [layer | {"in": layer["in"] or [ids[index]]} for index, layer in enumerate(layers)]
    graph = {"version": 1, "input": EXAMPLES[example].input, "nodes": nodes, "output": ids[-1]}
    return Template(title, description, example, graph, EXAMPLES[example].settings | settings)


TEMPLATES = (
    _template(
        "Multilayer perceptron",
        "Classifies the rows of a table.",
        "spirals.csv",
        _layer("hidden1", "Linear", out_features=32),
        _layer("gelu1", "GELU"),
        _layer("hidden2", "Linear", out_features=32),
        _layer("gelu2", "GELU"),
        _layer("head", "Linear", out_features=3),
        epochs=10,
        learning_rate=0.01,
    ),
    _template(
        "Convolutional network",
        "Classifies small images.",
        "digits",
        _layer("conv", "Conv2d", out_channels=16, kernel_size=3, padding=1),
        _layer("relu", "ReLU"),
        _layer("pool", "MaxPool2d", kernel_size=2),
        _layer("flat", "Flatten"),
        _layer("head", "Linear", out_features=10),
        epochs=5,
        learning_rate=0.01,
    ),
    _template(
        "Residual network",
        "Classifies images with residual blocks and global pooling.",
        "digits",
        _layer("block1", "ResidualBlock", out_channels=8),
        _layer("block2", "ResidualBlock", out_channels=16, stride=2),
        _layer("pool", "AdaptiveAvgPool2d", output_size=1),
        _layer("flat", "Flatten"),
        _layer("head", "Linear", out_features=10),
        epochs=5,
        learning_rate=0.005,
    ),
    _template(
        "Two branches",
        "Reads an image with two kernel sizes, and joins the results.",
        "digits",
        _layer("fine", "Conv2d", INPUT, out_channels=8, kernel_size=3, padding=1),
        _layer("coarse", "Conv2d", INPUT, out_channels=4, kernel_size=5, padding=2),
        _layer("join", "Concat", "fine", "coarse", dim=1),
        _layer("gelu", "GELU"),
        _layer("flat", "Flatten"),
        _layer("head", "Linear", out_features=10),
        epochs=5,
        learning_rate=0.005,
    ),
    _template(
        "Language model",
        "A small causal transformer that continues a text.",
        "times-table.txt",
        _layer("tokens", "Embedding", num_embeddings=257, embedding_dim=32),
        _layer("positions", "PositionEmbedding"),
        _layer("block", "TransformerBlock", num_heads=4, feedforward=128, causal=True),
        _layer("norm", "LayerNorm"),
        _layer("head", "Linear", out_features=257),
        epochs=5,
        batch_size=8,
        learning_rate=0.01,
    ),
)
