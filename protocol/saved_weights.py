"""The format of an intermediate checkpoint that a worker delivers with a claim (`TrainOrder.save_steps`).

A blob consists of the header's length, the header, the weights and the buffers. The header proves the data against the
claim's Merkle root, so jurors and buyer can check a blob without knowing the model.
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
HEAD_MAX_BYTES = 2_048  # including the length prefix
_LENGTH_BYTES = 2


class _SavedHeader(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    weights_bytes: Annotated[int, Meta(ge=0)]
    hashes: PartHashes
    proof: Annotated[tuple[Hash, ...], Meta(max_length=PROOF_MAX)]


def pack_saved(weights: ShownState, buffers: ShownState) -> list[Buffer]:
    """Return the pieces of a checkpoint blob, given the weights and the buffers of one state."""
    data = weights.parts[Part.WEIGHTS]
    header = msgspec.msgpack.encode(_SavedHeader(len(data), weights.hashes, weights.proof))
    return [len(header).to_bytes(_LENGTH_BYTES, "little") + header, data, buffers.parts[Part.BUFFERS]]


def check_saved(blob: Buffer, root: bytes, units: int, leaf: int) -> tuple[int, int]:
    """Verify a checkpoint blob, and return the sizes of its weights and buffers.

    Raises RemoteError unless it matches `leaf` in the claim with this `root` and these `units`.
    """
    view = memoryview(blob)
    start = _LENGTH_BYTES + int.from_bytes(view[:_LENGTH_BYTES], "little")
    try:
        header = msgspec.msgpack.decode(view[_LENGTH_BYTES : min(start, HEAD_MAX_BYTES)], type=_SavedHeader)
    except msgspec.MsgspecError as error:
        raise RemoteError(f"its head cannot be read: {cause_of(error, 200)}") from None
    weights = view[start : start + header.weights_bytes]
    buffers = view[start + header.weights_bytes :]
    ShownState({Part.WEIGHTS: weights, Part.BUFFERS: buffers}, header.hashes, header.proof).check(root, units + 1, leaf)
    return len(weights), len(buffers)
