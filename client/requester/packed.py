"""A training that is captured, as one file of plain data: who orders it needs no torch, and runs nobody's code.

MAGIC, the length of the head in four bytes, little-endian, the head in MessagePack, then the blobs one after the other.
What the head says of the work is believed here; the winner finds it out before it is bound, as of any order.
"""

from __future__ import annotations

import mmap
import re
from itertools import accumulate
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ...protocol.envelope import codec
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError, RemoteError
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.messages.fields import Amount, Count, Millis, Word
from ...protocol.order import TrainOrder, decode_order, encode_order
from ...protocol.stored import refuse_newer
from ...scheduler.job.wish import Wish
from ..limits import PACKED_HEAD_MAX_BYTES

PACKED_VERSION = 1
MAGIC = b"cyx/order/%d\n" % PACKED_VERSION
_ANY_MAGIC = re.compile(rb"cyx/order/([0-9]{1,9})\n")


class _Terms(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """As a `Wish` has them, within what an announce can say."""

    work_mflop: Millis
    state_bytes: Annotated[int, Meta(ge=0, le=STORED_MAX_BYTES)]
    judged_bytes: Annotated[int, Meta(ge=0, le=2**50)]
    budget: Amount
    memory_mb: Count
    region: Word
    device: Literal["", "cpu", "cuda"]
    worth_micro_per_s: Amount
    metrics: tuple[str, ...]
    patience: Annotated[int, Meta(ge=1)] | None
    max_cost: Amount = 0
    access_key: Annotated[bytes, Meta(max_length=32)] = b""


class _Head(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    order: bytes
    sizes: tuple[Annotated[int, Meta(ge=0)], ...]  # bytes of each blob, as the order lists them
    terms: _Terms


def write_packed(wish: Wish, path: Path) -> None:
    """With its model and all of its data. Raises LocalError when the file cannot be written."""
    blobs = [wish.blobs[cid] for cid in wish.order.blobs]
    terms = _Terms(*(getattr(wish, name) for name in _Terms.__struct_fields__))
    head = codec.encode(_Head(encode_order(wish.order), tuple(map(len, blobs)), terms))
    try:
        with path.open("wb") as file:
            file.writelines([MAGIC, len(head).to_bytes(4, "little"), head, *blobs])
    except OSError as error:
        raise LocalError(
            f"{path}: {error.strerror}", field="pack", fix="free some disk space, or choose another file"
        ) from None


def read_packed(path: Path) -> Wish:
    """Of hostile bytes; hashes all of them. The blobs stay on the disk: the file may be removed, but not written over.
    Raises LocalError."""
    try:
        with path.open("rb") as file:
            first_line = file.readline(32)
            if named := _ANY_MAGIC.fullmatch(first_line):
                refuse_newer("the packed order", int(named[1]), PACKED_VERSION, field="file")
            if first_line != MAGIC:
                raise RemoteError("it has an unknown header")
            return _unpacked(memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))[len(MAGIC) :])
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field="file", fix="send it again") from None
    except RemoteError as error:
        fix = "make one with `cyxnode submit train JOB --pack FILE`"
        raise LocalError(f"is not a packed training job: {error}", field="file", fix=fix) from None


def _unpacked(data: memoryview) -> Wish:
    end = 4 + min(int.from_bytes(data[:4], "little"), PACKED_HEAD_MAX_BYTES + 1)
    head = codec.decode(bytes(data[4:end]), _Head, max_bytes=PACKED_HEAD_MAX_BYTES)
    order, ends = decode_order(head.order), list(accumulate(head.sizes, initial=end))
    if not isinstance(order, TrainOrder) or len(order.blobs) != len(head.sizes):
        raise RemoteError("it holds another kind of job")
    blobs = {cid: data[ends[index] : ends[index + 1]] for index, cid in enumerate(order.blobs)}
    if ends[-1] != len(data) or any(cid_of(blob) != cid for cid, blob in blobs.items()):
        raise RemoteError("it is truncated or damaged")
    return Wish(order=order, blobs=blobs, **msgspec.structs.asdict(head.terms))
