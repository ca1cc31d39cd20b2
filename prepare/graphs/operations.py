"""The operations of a model graph: their arguments with ranges, their output shapes, and their sizes.

All of it is integer arithmetic, so a graph is checked before anything is allocated. Shapes are those of one example;
the batch is dimension 0, so `dim` arguments start at 1. `modules.py` has the torch module of each operation.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Literal

Shape = tuple[int, ...]
ArgValue = int | float | bool | tuple[int, ...]
Args = Mapping[str, ArgValue]


class OperationError(ValueError):
    """An argument or an input shape that an operation cannot take. `arg` names the argument, if one is to blame."""

    def __init__(self, message: str, *, arg: str = "") -> None:
        self.arg = arg
        super().__init__(message)


@dataclass(frozen=True, slots=True)
class Arg:
    """The specification of an argument: its type, inclusive range and default. Without a default it is required."""

    kind: Literal["int", "float", "bool", "ints"]
    low: float = 0
    high: float = 1
    default: ArgValue | None = None
    input_axis: int | None = None
    """The axis of the input's shape whose size this argument repeats, if there is one."""

    def check(self, name: str, value: object) -> ArgValue:
        """Return `value` in its normal form, or raise OperationError. A bool is never taken for a number."""
        if self.kind == "bool":
            if isinstance(value, bool):
                return value
        elif self.kind == "int" and type(value) is int and self.low <= value <= self.high:
            return value
        elif self.kind == "float" and isinstance(value, int | float) and not isinstance(value, bool):
            # compared before it is converted: an integer may be too large for a float
            if self.low <= value <= self.high:
                return float(value)
        elif self.kind == "ints" and isinstance(value, list | tuple) and self._is_size_list(value):
            return tuple(value)
        raise OperationError(f"{_brief(value)} is not {self.describe()}", arg=name)

    def _is_size_list(self, value: list[object] | tuple[object, ...]) -> bool:
        in_range = (type(item) is int and self.low <= item <= self.high for item in value)
        return 1 <= len(value) <= 5 and all(in_range)

    def describe(self) -> str:
        """Describe the allowed values, for error messages and the documentation."""
        if self.kind == "bool":
            return "true or false"
        noun = {"int": "an integer", "float": "a number", "ints": "a list of 1 to 5 integers"}[self.kind]
        return f"{noun} from {self.low} to {self.high}"


@dataclass(frozen=True, slots=True)
class Op:
    """The specification of an operation.

    `parameters` and `scratch` count elements. `scratch` covers the intermediate values kept per example, excluding the
    output.
    """

    shape: Callable[[Args, tuple[Shape, ...]], Shape]
    args: Mapping[str, Arg] = field(default_factory=dict)
    inputs: tuple[int, int] = (1, 1)
    parameters: Callable[[Args], int] = lambda args: 0
    scratch: Callable[[Args, Shape], int] = lambda args, shape: 0
    takes_indices: bool = False


def number(args: Args, name: str) -> int:
    """Return an integer argument that `Arg.check` has already accepted."""
    value = args[name]
    assert isinstance(value, int)
    return value


def numbers(args: Args, name: str) -> tuple[int, ...]:
    """Return a list argument that `Arg.check` has already accepted."""
    value = args[name]
    assert isinstance(value, tuple)
    return value


def _brief(value: object) -> str:
    text = ascii(value)
    return text if len(text) <= 40 else text[:37] + "..."


def _integer(low: int, high: int, default: int | None = None) -> Arg:
    return Arg("int", low, high, default)


def _flag(default: bool) -> Arg:
    return Arg("bool", default=default)


def _check_rank(shape: Shape, rank: int, description: str) -> None:
    if len(shape) != rank:
        raise OperationError(f"takes {description}, and its input has shape {list(shape)}")


def _check_matches(actual: int, args: Args, name: str) -> None:
    if actual != args[name]:
        raise OperationError(f"is {args[name]}, and the input has {actual}", arg=name)


def _same_shape(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    return shapes[0]


def _all_equal(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    if any(shape != shapes[0] for shape in shapes):
        raise OperationError("needs inputs of one shape")
    return shapes[0]


def _linear(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    if not shapes[0]:
        raise OperationError("takes at least one dimension besides the batch")
    _check_matches(shapes[0][-1], args, "in_features")
    return (*shapes[0][:-1], number(args, "out_features"))


def _window(length: int, kernel: int, stride: int, padding: int, dilation: int = 1) -> int:
    out = (length + 2 * padding - dilation * (kernel - 1) - 1) // stride + 1
    if out < 1:
        raise OperationError(f"{kernel} does not fit an input of {length}", arg="kernel_size")
    return out


def _conv(rank: int) -> Callable[[Args, tuple[Shape, ...]], Shape]:
    def shape(args: Args, shapes: tuple[Shape, ...]) -> Shape:
        _check_rank(shapes[0], rank + 1, "channels and " + ("a length" if rank == 1 else "height and width"))
        _check_matches(shapes[0][0], args, "in_channels")
        for name in ("in_channels", "out_channels"):
            if number(args, name) % number(args, "groups"):
                raise OperationError(f"{args['groups']} does not divide {name} ({args[name]})", arg="groups")
        names = ("kernel_size", "stride", "padding", "dilation")
        kernel, stride, padding, dilation = (number(args, name) for name in names)
        sides = [_window(side, kernel, stride, padding, dilation) for side in shapes[0][1:]]
        return (number(args, "out_channels"), *sides)

    return shape


def _pool(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    _check_rank(shapes[0], 3, "channels, height and width")
    kernel = number(args, "kernel_size")
    padding = number(args, "padding")
    if padding > kernel // 2:
        raise OperationError(f"{padding} is more than half the kernel", arg="padding")
    stride = number(args, "stride") or kernel
    return (shapes[0][0], *(_window(side, kernel, stride, padding) for side in shapes[0][1:]))


def _adaptive_pool(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    _check_rank(shapes[0], 3, "channels, height and width")
    size = number(args, "output_size")
    if any(side % size for side in shapes[0][1:]):
        raise OperationError(f"{size} does not divide height and width {list(shapes[0][1:])}", arg="output_size")
    return (shapes[0][0], size, size)


def _batch_norm(ranks: tuple[int, ...]) -> Callable[[Args, tuple[Shape, ...]], Shape]:
    def shape(args: Args, shapes: tuple[Shape, ...]) -> Shape:
        if len(shapes[0]) not in ranks:
            raise OperationError(f"takes {ranks[0]} dimensions, and its input has shape {list(shapes[0])}")
        _check_matches(shapes[0][0], args, "num_features")
        return shapes[0]

    return shape


def _layer_norm(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    target_shape = numbers(args, "normalized_shape")
    if shapes[0][-len(target_shape) :] != target_shape:
        raise OperationError(f"{list(target_shape)} is not the end of {list(shapes[0])}", arg="normalized_shape")
    return shapes[0]


def _softmax(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    if not shapes[0] or number(args, "dim") > len(shapes[0]) or args["dim"] == 0:
        raise OperationError(f"{args['dim']} is not a dimension of {list(shapes[0])} (1 is the first)", arg="dim")
    return shapes[0]


def _flatten(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    shape = shapes[0]
    start = number(args, "start_dim") - 1
    if start >= len(shape):
        raise OperationError(f"{start + 1} is not a dimension of {list(shape)} (1 is the first)", arg="start_dim")
    return (*shape[:start], math.prod(shape[start:]))


def _reshape(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    target_shape = numbers(args, "shape")
    if math.prod(target_shape) != math.prod(shapes[0]):
        raise OperationError(
            f"{list(target_shape)} has a different number of elements than {list(shapes[0])}", arg="shape"
        )
    return target_shape


def _transpose(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    shape = list(shapes[0])
    first = number(args, "dim0")
    second = number(args, "dim1")
    for name in ("dim0", "dim1"):
        if number(args, name) > len(shape):
            raise OperationError(f"{args[name]} is not a dimension of {shape} (1 is the first)", arg=name)
    shape[first - 1], shape[second - 1] = shape[second - 1], shape[first - 1]
    return tuple(shape)


def _concat(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    dim = number(args, "dim") - 1
    first = shapes[0]
    if dim >= len(first):
        raise OperationError(f"{dim + 1} is not a dimension of {list(first)} (1 is the first)", arg="dim")
    for other in shapes[1:]:
        if len(other) != len(first) or other[:dim] + other[dim + 1 :] != first[:dim] + first[dim + 1 :]:
            raise OperationError(f"needs inputs that differ only in dimension {dim + 1}")
    return (*first[:dim], sum(shape[dim] for shape in shapes), *first[dim + 1 :])


def _embedding(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    return (*shapes[0], number(args, "embedding_dim"))


def _sequence(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    _check_rank(shapes[0], 2, "length and width")
    _check_matches(shapes[0][1], args, "embed_dim")
    if "num_heads" in args and number(args, "embed_dim") % number(args, "num_heads"):
        raise OperationError(f"{args['num_heads']} does not divide embed_dim ({args['embed_dim']})", arg="num_heads")
    if "length" in args:
        _check_matches(shapes[0][0], args, "length")
    return shapes[0]


def _residual(args: Args, shapes: tuple[Shape, ...]) -> Shape:
    _check_rank(shapes[0], 3, "channels, height and width")
    _check_matches(shapes[0][0], args, "in_channels")
    stride = number(args, "stride")
    return (number(args, "out_channels"), *(_window(side, 3, stride, 1) for side in shapes[0][1:]))


def _linear_parameters(args: Args) -> int:
    return number(args, "out_features") * (number(args, "in_features") + number(args, "bias"))


def _conv_parameters(rank: int) -> Callable[[Args], int]:
    def count(args: Args) -> int:
        inner = number(args, "in_channels") // number(args, "groups") * math.prod([number(args, "kernel_size")] * rank)
        return number(args, "out_channels") * (inner + number(args, "bias"))

    return count


def _attention_parameters(args: Args) -> int:
    width = number(args, "embed_dim")
    return 4 * width * (width + 1)


def _attention_scratch(args: Args, shape: Shape) -> int:
    length, width = shape
    return 5 * length * width + 3 * number(args, "num_heads") * length * length


def _transformer_parameters(args: Args) -> int:
    width = number(args, "embed_dim")
    inner = number(args, "feedforward")
    return _attention_parameters(args) + 4 * width + inner * (width + 1) + width * (inner + 1)


def _transformer_scratch(args: Args, shape: Shape) -> int:
    length, width = shape
    return _attention_scratch(args, shape) + 7 * length * width + 2 * length * number(args, "feedforward")


def has_shortcut(args: Args) -> bool:
    """Return whether a ResidualBlock projects its input with a 1x1 convolution, because its shape changes."""
    return args["stride"] != 1 or args["in_channels"] != args["out_channels"]


def _residual_parameters(args: Args) -> int:
    in_channels = number(args, "in_channels")
    out_channels = number(args, "out_channels")
    return (
        out_channels * 9 * (in_channels + out_channels)
        + 4 * out_channels
        + int(has_shortcut(args)) * out_channels * (in_channels + 2)
    )


def _features(factor: int) -> Callable[[Args], int]:
    return lambda args: factor * number(args, "num_features")


def _product(*names: str) -> Callable[[Args], int]:
    return lambda args: math.prod([number(args, name) for name in names])


_CHANNELS = _integer(1, 4096)
_IN_CHANNELS = replace(_CHANNELS, input_axis=0)
_EMBED_DIM = Arg("int", 1, 16384, input_axis=-1)
_DIM = _integer(1, 5)
_WINDOW = {"kernel_size": _integer(1, 31), "stride": _integer(0, 16, 0), "padding": _integer(0, 15, 0)}
_CONV = {
    "in_channels": _IN_CHANNELS,
    "out_channels": _CHANNELS,
    "kernel_size": _integer(1, 31),
    "stride": _integer(1, 16, 1),
    "padding": _integer(0, 31, 0),
    "dilation": _integer(1, 16, 1),
    "groups": _integer(1, 4096, 1),
    "bias": _flag(True),
}
_LINEAR = {"in_features": Arg("int", 1, 65536, input_axis=-1), "out_features": _integer(1, 65536), "bias": _flag(True)}
_DROPOUT = Arg("float", 0, 0.95, 0.0)
_HEADS = {"embed_dim": _EMBED_DIM, "num_heads": _integer(1, 256), "causal": _flag(False)}
_NORM = {"num_features": _IN_CHANNELS}

OPS: Mapping[str, Op] = {
    "Linear": Op(_linear, _LINEAR, parameters=_linear_parameters),
    "Conv1d": Op(_conv(1), _CONV, parameters=_conv_parameters(1)),
    "Conv2d": Op(_conv(2), _CONV, parameters=_conv_parameters(2)),
    "BatchNorm1d": Op(_batch_norm((1, 2)), _NORM, parameters=_features(2)),
    "BatchNorm2d": Op(_batch_norm((3,)), _NORM, parameters=_features(2)),
    "LayerNorm": Op(
        _layer_norm,
        {"normalized_shape": Arg("ints", 1, 65536, input_axis=-1)},
        parameters=lambda args: 2 * math.prod(numbers(args, "normalized_shape")),
    ),
    "ReLU": Op(_same_shape),
    "GELU": Op(_same_shape),
    "SiLU": Op(_same_shape),
    "Tanh": Op(_same_shape),
    "Sigmoid": Op(_same_shape),
    "Softmax": Op(_softmax, {"dim": _integer(-1, 5, -1)}),
    "Dropout": Op(_same_shape, {"p": Arg("float", 0, 0.95, 0.5)}, scratch=lambda args, shape: math.prod(shape)),
    "MaxPool2d": Op(_pool, _WINDOW, scratch=lambda args, shape: 2 * math.prod(shape)),
    "AvgPool2d": Op(_pool, _WINDOW),
    "AdaptiveAvgPool2d": Op(_adaptive_pool, {"output_size": _integer(1, 64)}),
    "Flatten": Op(_flatten, {"start_dim": _integer(1, 5, 1)}),
    "Embedding": Op(
        _embedding,
        {"num_embeddings": _integer(1, 1 << 20), "embedding_dim": _integer(1, 65536)},
        parameters=_product("num_embeddings", "embedding_dim"),
        takes_indices=True,
    ),
    "PositionEmbedding": Op(
        _sequence,
        {"length": Arg("int", 1, 65536, input_axis=0), "embed_dim": _EMBED_DIM},
        parameters=_product("length", "embed_dim"),
    ),
    "Add": Op(_all_equal, inputs=(2, 16)),
    "Mul": Op(_all_equal, inputs=(2, 16)),
    "Concat": Op(_concat, {"dim": _DIM}, inputs=(2, 16)),
    "Reshape": Op(_reshape, {"shape": Arg("ints", 1, 1 << 24)}),
    "Transpose": Op(_transpose, {"dim0": _DIM, "dim1": _DIM}),
    "MultiheadSelfAttention": Op(_sequence, _HEADS, parameters=_attention_parameters, scratch=_attention_scratch),
    "TransformerBlock": Op(
        _sequence,
        {**_HEADS, "feedforward": _integer(1, 65536), "dropout": _DROPOUT},
        parameters=_transformer_parameters,
        scratch=_transformer_scratch,
    ),
    "ResidualBlock": Op(
        _residual,
        {"in_channels": _IN_CHANNELS, "out_channels": _CHANNELS, "stride": _integer(1, 4, 1)},
        parameters=_residual_parameters,
        scratch=lambda args, shape: 7 * math.prod(shape),
    ),
}
