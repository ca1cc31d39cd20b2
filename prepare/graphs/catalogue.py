"""Describes the operations of a model graph for the editor's palette. Types, ranges and defaults come from `OPS`."""

from __future__ import annotations

from typing import Any, Literal, TypedDict

from .operations import OPS, Arg

_GROUPS = {
    "Layers": {
        "Linear": "A fully connected (dense) layer on the last dimension.",
        "Conv1d": "A convolution over channels and a length.",
        "Conv2d": "A convolution over the channels, height and width of an image.",
        "ResidualBlock": "Two 3x3 convolutions with batch normalization and a skip connection, as in ResNet.",
    },
    "Activations": {
        "ReLU": "Sets negative values to zero.",
        "GELU": "A smooth activation that is common in transformers.",
        "SiLU": "Multiplies each value by its sigmoid. Also called swish.",
        "Tanh": "Maps each value to the range from -1 to 1.",
        "Sigmoid": "Maps each value to the range from 0 to 1.",
        "Softmax": "Turns scores into probabilities. Do not end a classifier with it: the loss takes logits.",
    },
    "Shape": {
        "Flatten": "Merges dimensions into one.",
        "Reshape": "Gives each example another shape with as many elements.",
        "Transpose": "Swaps two dimensions.",
    },
    "Pooling": {
        "MaxPool2d": "Keeps the maximum of each window.",
        "AvgPool2d": "Keeps the average of each window.",
        "AdaptiveAvgPool2d": "Averages down to a given height and width. Size 1 is global pooling.",
    },
    "Regularization": {
        "BatchNorm1d": "Normalizes each feature over the batch.",
        "BatchNorm2d": "Normalizes each channel of an image over the batch.",
        "LayerNorm": "Normalizes the last dimensions of each example.",
        "Dropout": "Sets random values to zero during training.",
    },
    "Merge": {
        "Add": "Sums inputs of the same shape, as in a skip connection.",
        "Mul": "Multiplies inputs of the same shape element by element, as in a gate.",
        "Concat": "Concatenates its inputs along a dimension, in their order.",
    },
    "Sequences": {
        "Embedding": "Looks up a vector for each token. It reads the model's input, which must be int64.",
        "PositionEmbedding": "Adds a learned vector to each position.",
        "MultiheadSelfAttention": "Lets each position attend to the others.",
        "TransformerBlock": "Self-attention and a feed-forward network, each after a layer normalization.",
    },
}
_ARGUMENT_HELP = {
    "dim": "1 is the first dimension after the batch.",
    "dim0": "1 is the first dimension after the batch.",
    "start_dim": "1 is the first dimension after the batch.",
    "Softmax.dim": "1 is the first dimension after the batch, and -1 the last.",
    "MaxPool2d.stride": "0 means the kernel's size.",
    "AvgPool2d.stride": "0 means the kernel's size.",
    "out_features": "In the last layer of a classifier, the number of classes.",
    "num_embeddings": "The size of the vocabulary. Plain text has 257 tokens.",
    "causal": "Hide later positions, as a language model must.",
    "feedforward": "The width of the hidden layer.",
    "p": "The probability of dropping a value.",
    "shape": "The sizes of one example, such as 8, 8.",
}
_INITIAL_VALUES = {
    "out_features": 10, "out_channels": 16, "kernel_size": 3, "MaxPool2d.kernel_size": 2, "AvgPool2d.kernel_size": 2,
    "output_size": 1, "num_embeddings": 257, "embedding_dim": 64, "num_heads": 4, "feedforward": 128,
    "Concat.dim": 1, "dim0": 1, "dim1": 2,
}  # fmt: skip
"""What a new node gets for the arguments that have no default."""


class GraphArgument(TypedDict):
    """An argument of an operation. A new node gets `initial` if there is no default."""

    name: str
    kind: Literal["int", "float", "bool", "ints"]
    allowed: str
    default: Any
    initial: int | None
    is_inferred: bool
    help: str


class GraphOperation(TypedDict):
    name: str
    group: str
    description: str
    min_inputs: int
    max_inputs: int
    arguments: list[GraphArgument]


def describe_operations() -> list[GraphOperation]:
    """Return each operation with its group, its number of inputs and its arguments, in the palette's order."""
    return [
        {
            "name": name,
            "group": group,
            "description": description,
            "min_inputs": OPS[name].inputs[0],
            "max_inputs": OPS[name].inputs[1],
            "arguments": [_describe_argument(name, *entry) for entry in OPS[name].args.items()],
        }
        for group, descriptions in _GROUPS.items()
        for name, description in descriptions.items()
    ]


def _describe_argument(operation: str, name: str, argument: Arg) -> GraphArgument:
    full_name = f"{operation}.{name}"
    return {
        "name": name,
        "kind": argument.kind,
        "allowed": argument.describe(),
        "default": argument.default,
        "initial": _INITIAL_VALUES.get(full_name, _INITIAL_VALUES.get(name)),
        "is_inferred": argument.input_axis is not None,
        "help": _ARGUMENT_HELP.get(full_name, _ARGUMENT_HELP.get(name, "")),
    }
