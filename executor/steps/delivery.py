"""The format of a training job's result.

A result holds the weights and buffers under their `state_dict` names, and the optimizer state if the order asks for it.
"""

from __future__ import annotations

import math
from typing import Final

import numpy as np
from msgspec import UNSET

from ...protocol.errors import LocalError, RemoteError
from ...protocol.order import TrainOrder
from ...protocol.saved_weights import HEAD_MAX_BYTES
from ...protocol.tree import STATE, Part
from ..data.tensors import TYPES, Array, read_tensors, write_tensors
from ..limits import TENSOR_NAME_MAX_CHARS, TENSORS_MAX
from ..program.document import ProgramDocument

OPTIMIZER_STATE: Final = "optimizer_state"
_PREFIXES = {Part.MOMENTS: "optimizer:exp_avg:", Part.SQUARES: "optimizer:exp_avg_sq:"}


def delivered_parts(order: TrainOrder) -> tuple[Part, ...]:
    """Return the parts of the final training state that the result includes."""
    return (Part.WEIGHTS, Part.BUFFERS) if order.also_deliver is UNSET else STATE


def delivered_name(part: Part, name: str) -> str:
    """Map the name of a state tensor, such as `m.head.weight`, to its name in the result."""
    return _PREFIXES.get(part, "") + name[2:]


def check_deliverable(order: TrainOrder, document: ProgramDocument) -> None:
    """Raise LocalError if a result with optimizer state would exceed the limits of the file format.

    Otherwise the job would fail only after all its work is done.
    """
    if order.also_deliver is UNSET:
        return
    trained = document.names("trained")
    name_max_chars = TENSOR_NAME_MAX_CHARS - max(map(len, _PREFIXES.values()))
    count = (1 + len(_PREFIXES)) * len(trained) + len(document.names("written"))
    if count > TENSORS_MAX or any(len(name) > name_max_chars for name in trained):
        limits = f"{TENSORS_MAX} tensors, and parameter names of {name_max_chars} characters"
        raise LocalError(f"a result with optimizer state has at most {limits}", field="model", fix="train on one node")


def split_result(document: ProgramDocument, result: bytes | memoryview) -> tuple[dict[str, Array], list[Array]]:
    """Split a result into its named weights and buffers, and its optimizer tensors in checkpoint order."""
    tensors = read_tensors(result)
    trained = document.names("trained")
    moments = (prefix + name for prefix in _PREFIXES.values() for name in trained)
    weights = {name: tensors[name] for name in (*trained, *document.names("written"))}
    return weights, [tensors[name] for name in moments if name in tensors]


def saved_weights(document: ProgramDocument, blob: bytes | memoryview) -> bytes:
    """Convert a verified checkpoint blob (see `protocol/saved_weights.py`) to safetensors.

    The output equals the result of a job that ends at that step. Raises RemoteError if the blob's size does not fit the
    model.
    """
    specs = [tensor for kind in ("trained", "written") for tensor in document.tensors if tensor.kind == kind]
    sizes = [math.prod(tensor.shape) * TYPES[tensor.dtype].itemsize for tensor in specs]
    if not 0 < (offset := len(blob) - sum(sizes)) <= HEAD_MAX_BYTES:
        raise RemoteError(f"a checkpoint of {len(blob)} bytes does not fit a model of {sum(sizes)}")
    tensors = {}
    for tensor, size in zip(specs, sizes, strict=True):
        tensors[tensor.name] = np.frombuffer(blob[offset : offset + size], TYPES[tensor.dtype]).reshape(tensor.shape)
        offset += size
    return write_tensors(tensors)


def first_weights(document: ProgramDocument, state: bytes | memoryview) -> dict[str, Array]:
    """Return the trainable tensors of a serialized training state, which are stored first."""
    weights = dict[str, Array]()
    offset = 0
    for tensor in document.tensors:
        if tensor.kind == "trained":
            weights[tensor.name] = np.frombuffer(state, "<f4", math.prod(tensor.shape), offset).reshape(tensor.shape)
            offset += weights[tensor.name].nbytes
    return weights
