"""The weights of a step before the last, as a worker delivers them with a claim (`TrainOrder.save_steps`).

A blob has the length of its head, the head, and the bytes of the state's weights and buffers. The head proves them
against the claim's Merkle root, so jurors and buyer check a blob without knowing the model.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
from msgspec import Meta

from .causes import cause_of
from .errors import RemoteError
from .limits.deal import PROOF_MAX
from .tree import Hash, Part, PartHashes, ShownState
from .units import Buffer

SAVED_PARTS = Part.WEIGHTS, Part.BUFFERS
HEAD_MAX_BYTES = 2_048  # with its length
_LENGTH_BYTES = 2


class _SavedHeader(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    weights_bytes: Annotated[int, Meta(ge=0)]
    hashes: PartHashes
    proof: Annotated[tuple[Hash, ...], Meta(max_length=PROOF_MAX)]


def pack_saved(weights: ShownState, buffers: ShownState) -> list[Buffer]:
    """The pieces of a blob, from the two parts of one state."""
    data = weights.parts[Part.WEIGHTS]
    head = msgspec.msgpack.encode(_SavedHeader(len(data), weights.hashes, weights.proof))
    return [len(head).to_bytes(_LENGTH_BYTES, "little") + head, data, buffers.parts[Part.BUFFERS]]


def check_saved(blob: Buffer, root: bytes, units: int, leaf: int) -> tuple[int, int]:
    """The sizes of its weights and buffers. Raises RemoteError unless they are those of `leaf` in a claim of `units`
    under `root`."""
    view = memoryview(blob)
    start = _LENGTH_BYTES + int.from_bytes(view[:_LENGTH_BYTES], "little")
    try:
        head = msgspec.msgpack.decode(view[_LENGTH_BYTES : min(start, HEAD_MAX_BYTES)], type=_SavedHeader)
    except msgspec.MsgspecError as error:
        raise RemoteError(f"its head cannot be read: {cause_of(error, 200)}") from None
    weights = view[start : start + head.weights_bytes]
    buffers = view[start + head.weights_bytes :]
    ShownState({Part.WEIGHTS: weights, Part.BUFFERS: buffers}, head.hashes, head.proof).check(root, units + 1, leaf)
    return len(weights), len(buffers)
