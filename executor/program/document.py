"""The document of a program, as a buyer's machine wrote it: a model's tensors, and two graphs of operations over them.

`training` leads from a batch to its loss, `evaluation` does the same as in `module.eval()`; a model that is only used
has no training. Values of a graph are numbered: the tensors, its inputs, then one for each node; arguments refer to
them as `{"v": 3}`, and only backwards.
Shapes are fixed, so nothing is ever computed from them, and each shape of batch has its own training graph. Decoding
bounds every count; `check.py` does the rest.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..limits import (
    HELD_MAX,
    INPUTS_MAX,
    LIST_MAX,
    NAME_MAX_CHARS,
    NODES_MAX,
    OUTPUTS_MAX,
    PROGRAM_MAX_BYTES,
    RANK_MAX,
    SHAPES_MAX,
    SIDE_MAX,
)

Name = Annotated[str, Meta(min_length=1, max_length=NAME_MAX_CHARS)]
Side = Annotated[int, Meta(ge=0, le=SIDE_MAX)]
Shape = Annotated[tuple[Side, ...], Meta(max_length=RANK_MAX)]
Type = Literal[
    "float32", "float64", "bfloat16", "float16", "complex64", "int64", "int32", "int16", "int8", "uint8", "bool"
]


class TensorSpec(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Type and shape of a tensor."""

    dtype: Type
    shape: Shape


class ModelTensor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A tensor of the model, by its name in `module.state_dict()`."""

    name: Name
    dtype: Type
    shape: Shape
    kind: Literal["trained", "written", "fixed"]
    """Moved by the optimizer; written by the graph itself, as a norm's running mean; or neither."""


class Input(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A column of the data, as many rows as a batch has."""

    name: Name
    dtype: Type
    shape: Shape


class ZeroGradientSpan(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Numbers of a trained tensor, counted flat, without effect on the loss: their gradient would be rounding only."""

    name: Name
    first: Side
    end: Side


class GraphNode(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One operation."""

    operation: Name
    args: Annotated[list[Any], Meta(max_length=LIST_MAX)]
    named: Annotated[dict[Name, Any], Meta(max_length=INPUTS_MAX)]
    grad: bool | None  # of `torch.no_grad` and `torch.enable_grad` around it; None outside of both
    result: TensorSpec | None  # what it gives, as the buyer's machine saw it
    results: Annotated[tuple[TensorSpec | None, ...], Meta(max_length=LIST_MAX)] | None = None
    """The same of an operation that gives several tensors, which `getitem` takes apart."""


class Graph(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """From a batch to named results; `loss` is one of them, others that are single numbers are metrics."""

    inputs: Annotated[tuple[Input, ...], Meta(min_length=1, max_length=INPUTS_MAX)]
    nodes: Annotated[tuple[GraphNode, ...], Meta(max_length=NODES_MAX)]
    outputs: Annotated[dict[Name, Side], Meta(min_length=1, max_length=OUTPUTS_MAX)]


class ProgramDocument(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """All of a model that decides about its training, but for numbers."""

    version: Literal[1]
    torch: Annotated[str, Meta(pattern=r"^\d{1,3}\.\d{1,3}\Z")]
    """Whose operations these are: another version may understand them otherwise."""
    tensors: Annotated[tuple[ModelTensor, ...], Meta(max_length=HELD_MAX)]
    evaluation: Graph
    training: Graph | None = None
    still: Annotated[tuple[ZeroGradientSpan, ...], Meta(max_length=HELD_MAX)] = ()
    aliases: Annotated[dict[Name, Name], Meta(max_length=HELD_MAX)] = {}
    """Further names of tensors that the module has in several places."""
    other_shapes: Annotated[tuple[Graph, ...], Meta(min_length=1, max_length=SHAPES_MAX - 1)] | UnsetType = UNSET
    """`training` again for each further shape of batch. Absent if all batches have one shape."""
    nf4: Annotated[tuple[Name, ...], Meta(min_length=1, max_length=HELD_MAX)] | UnsetType = UNSET
    """Frozen tensors that each node quantizes to NF4 when it loads them. The graphs use the dequantized numbers."""

    @property
    def graphs(self) -> tuple[Graph, ...]:
        """All of its graphs."""
        return self.evaluation, *([self.training] if self.training else []), *(self.other_shapes or ())

    def names(self, kind: Literal["trained", "written", "fixed"]) -> list[str]:
        """The tensors of one kind, in order."""
        return [held.name for held in self.tensors if held.kind == kind]


_DECODER = msgspec.json.Decoder(ProgramDocument)
_DECODED_BYTES = {b"{": 200, b"[": 70, b",": 50, b":": 50}  # at most, of what each character of JSON introduces
_DECODED_MAX_BYTES = 512 * 1024**2  # an operation counts about 2 kB


def encode_document(document: ProgramDocument) -> bytes:
    """The blob that an order names."""
    return msgspec.json.encode(document)


def decode_document(blob: bytes | memoryview) -> ProgramDocument:
    """A document from hostile bytes, its graphs still unchecked. Raises LocalError."""
    if len(blob) > PROGRAM_MAX_BYTES:
        fix = f"at most {PROGRAM_MAX_BYTES >> 20} MiB; keep large constants in the module as buffers"
        raise LocalError(f"has {len(blob) >> 20} MiB", field="program", fix=fix)
    blob = bytes(blob)
    # the decoder checks a list's length only after building it, and three bytes of JSON make a list of 64
    if sum(size * blob.count(mark) for mark, size in _DECODED_BYTES.items()) > _DECODED_MAX_BYTES:
        raise LocalError("has more lists and values than a node accepts", field="program", fix="use a smaller model")
    try:
        return _DECODER.decode(blob)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise LocalError(f"cannot be read: {cause_of(error)}", field="program", fix="capture it again") from None
