"""The tensors of a training's result: weights and buffers by the names of the module's `state_dict`, and the optimizer
state too if the order asks for it."""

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
    """The parts of the last state that the result holds."""
    return (Part.WEIGHTS, Part.BUFFERS) if order.also_deliver is UNSET else STATE


def delivered_name(part: Part, name: str) -> str:
    """The name in the result of a state's tensor, such as `m.head.weight`."""
    return _PREFIXES.get(part, "") + name[2:]


def check_deliverable(order: TrainOrder, document: ProgramDocument) -> None:
    """Raises LocalError if the optimizer state makes a result that cannot be written or read, after all the work."""
    if order.also_deliver is UNSET:
        return
    trained = document.names("trained")
    longest = TENSOR_NAME_MAX_CHARS - max(map(len, _PREFIXES.values()))
    count = (1 + len(_PREFIXES)) * len(trained) + len(document.names("written"))
    if count > TENSORS_MAX or any(len(name) > longest for name in trained):
        limits = f"{TENSORS_MAX} tensors, and parameter names of {longest} characters"
        raise LocalError(f"a result with optimizer state has at most {limits}", field="model", fix="train on one node")


def split_result(document: ProgramDocument, result: bytes | memoryview) -> tuple[dict[str, Array], list[Array]]:
    """Weights and buffers by name, and the optimizer state in the order in which a state holds it."""
    tensors = read_tensors(result)
    trained = document.names("trained")
    moments = (prefix + name for prefix in _PREFIXES.values() for name in trained)
    weights = {name: tensors[name] for name in (*trained, *document.names("written"))}
    return weights, [tensors[name] for name in moments if name in tensors]


def saved_weights(document: ProgramDocument, blob: bytes | memoryview) -> bytes:
    """A checked blob of `protocol/saved_weights.py` as safetensors, like the result of a job that ends at its step.
    Raises RemoteError if it is too short for the model."""
    held = [tensor for kind in ("trained", "written") for tensor in document.tensors if tensor.kind == kind]
    sizes = [math.prod(tensor.shape) * TYPES[tensor.dtype].itemsize for tensor in held]
    if not 0 < (offset := len(blob) - sum(sizes)) <= HEAD_MAX_BYTES:
        raise RemoteError(f"a checkpoint of {len(blob)} bytes does not fit a model of {sum(sizes)}")
    tensors = {}
    for tensor, size in zip(held, sizes, strict=True):
        tensors[tensor.name] = np.frombuffer(blob[offset : offset + size], TYPES[tensor.dtype]).reshape(tensor.shape)
        offset += size
    return write_tensors(tensors)


def first_weights(document: ProgramDocument, state: bytes | memoryview) -> dict[str, Array]:
    """The trained tensors of a state, which stand at its start."""
    weights = dict[str, Array]()
    offset = 0
    for tensor in document.tensors:
        if tensor.kind == "trained":
            weights[tensor.name] = np.frombuffer(state, "<f4", math.prod(tensor.shape), offset).reshape(tensor.shape)
            offset += weights[tensor.name].nbytes
    return weights
