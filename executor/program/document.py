"""The serialized form of a captured model: its tensors, and graphs of operations on them.

`training` computes a batch's loss, and `evaluation` does the same in `module.eval()` mode. An inference-only model has
no training graph. A graph's values are numbered: first the model's tensors, then the inputs, then one per node.
Arguments refer to earlier values as `{"v": 3}`.

All shapes are static, so each batch shape has its own training graph. Decoding bounds every count, and `check.py` does
the remaining validation.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ...protocol.causes import cause_of
from ...protocol.errors import LocalError
from ..limits import (
    DIMENSION_MAX,
    INPUTS_MAX,
    LIST_MAX,
    MODEL_TENSORS_MAX,
    NAME_MAX_CHARS,
    NODES_MAX,
    OUTPUTS_MAX,
    PROGRAM_MAX_BYTES,
    RANK_MAX,
    SHAPES_MAX,
)
from .encoding import Encoding

Name = Annotated[str, Meta(min_length=1, max_length=NAME_MAX_CHARS)]
Side = Annotated[int, Meta(ge=0, le=DIMENSION_MAX)]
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
    """`trained` by the optimizer, `written` by the graph itself (such as a running mean), or `fixed` (frozen)."""


class Input(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A graph input: one column of the dataset, whose first dimension is the batch size."""

    name: Name
    dtype: Type
    shape: Shape


class ZeroGradientSpan(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A flat range of a trainable tensor that does not affect the loss, so that its gradient is only rounding noise."""

    name: Name
    first: Side
    end: Side


class GraphNode(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One operator call, with positional `args` and keyword arguments in `named`."""

    operation: Name
    args: Annotated[list[Any], Meta(max_length=LIST_MAX)]
    named: Annotated[dict[Name, Any], Meta(max_length=INPUTS_MAX)]
    grad: bool | None  # False under `torch.no_grad`, True under `torch.enable_grad`, otherwise None
    result: TensorSpec | None  # the output's spec, as recorded on the buyer's machine
    results: Annotated[tuple[TensorSpec | None, ...], Meta(max_length=LIST_MAX)] | None = None
    """The output specs of an operator that returns several tensors, which `getitem` nodes unpack."""


class Graph(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A computation from a batch to named outputs. Scalar outputs, including `loss`, are metrics."""

    inputs: Annotated[tuple[Input, ...], Meta(min_length=1, max_length=INPUTS_MAX)]
    nodes: Annotated[tuple[GraphNode, ...], Meta(max_length=NODES_MAX)]
    outputs: Annotated[dict[Name, Side], Meta(min_length=1, max_length=OUTPUTS_MAX)]


class ProgramDocument(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A captured model's structure, without its weights."""

    version: Literal[1]
    torch: Annotated[str, Meta(pattern=r"^\d{1,3}\.\d{1,3}\Z")]
    """The PyTorch version used for the capture. Operators may behave differently in another version."""
    tensors: Annotated[tuple[ModelTensor, ...], Meta(max_length=MODEL_TENSORS_MAX)]
    evaluation: Graph
    training: Graph | None = None
    still: Annotated[tuple[ZeroGradientSpan, ...], Meta(max_length=MODEL_TENSORS_MAX)] = ()
    """The ranges of weights whose gradients are forced to zero."""
    aliases: Annotated[dict[Name, Name], Meta(max_length=MODEL_TENSORS_MAX)] = {}
    """Maps the additional names of tied tensors to their primary names."""
    other_shapes: Annotated[tuple[Graph, ...], Meta(min_length=1, max_length=SHAPES_MAX - 1)] | UnsetType = UNSET
    """The training graph for each further batch shape. Absent if all batches have one shape."""
    nf4: Annotated[tuple[Name, ...], Meta(min_length=1, max_length=MODEL_TENSORS_MAX)] | UnsetType = UNSET
    """Frozen tensors that each node quantizes to NF4 when it loads them. The graphs use the dequantized numbers."""
    quantized: Annotated[dict[Name, Encoding], Meta(min_length=1, max_length=MODEL_TENSORS_MAX)] | UnsetType = UNSET
    """Frozen tensors that are already quantized in their files. The graphs use their dequantized numbers too."""

    @property
    def dequantized_names(self) -> set[str]:
        """The names of the tensors that a device holds quantized."""
        return {*(self.nf4 or ()), *(self.quantized or ())}

    @property
    def graphs(self) -> tuple[Graph, ...]:
        """The evaluation graph and all training graphs."""
        return self.evaluation, *([self.training] if self.training else []), *(self.other_shapes or ())

    def names(self, kind: Literal["trained", "written", "fixed"]) -> list[str]:
        """Return the names of the tensors of one kind, in order."""
        return [tensor.name for tensor in self.tensors if tensor.kind == kind]


_DECODER = msgspec.json.Decoder(ProgramDocument)
# upper bounds on the memory that each JSON delimiter allocates
_DECODED_BYTES = {b"{": 200, b"[": 70, b",": 50, b":": 50}
_DECODED_MAX_BYTES = 512 * 1024**2  # an operation counts about 2 kB


def encode_document(document: ProgramDocument) -> bytes:
    """Serialize a document as the blob that an order references."""
    return msgspec.json.encode(document)


def decode_document(blob: bytes | memoryview) -> ProgramDocument:
    """Parse an untrusted document without validating its graphs. Raises LocalError if it is malformed or too large."""
    if len(blob) > PROGRAM_MAX_BYTES:
        fix = f"at most {PROGRAM_MAX_BYTES >> 20} MiB; keep large constants in the module as buffers"
        raise LocalError(f"has {len(blob) >> 20} MiB", field="program", fix=fix)
    blob = bytes(blob)
    # The decoder checks a list's length only after building it, and 3 bytes of JSON can allocate 64.
    if sum(size * blob.count(mark) for mark, size in _DECODED_BYTES.items()) > _DECODED_MAX_BYTES:
        raise LocalError("has more lists and values than a node accepts", field="program", fix="use a smaller model")
    try:
        return _DECODER.decode(blob)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise LocalError(f"cannot be read: {cause_of(error)}", field="program", fix="capture it again") from None
