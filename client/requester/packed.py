"""Stores a captured training job as one data file, which can be submitted without torch and without running code.

The file holds the line `cyx/order/VERSION`, the header's length (four bytes, little-endian), the header in MessagePack,
the blobs, any preprocessing, and for a fine-tuning the files of its adapter. The header's work estimates are trusted
here. As with any order, the winning node checks them before it signs a contract.
"""

from __future__ import annotations

import mmap
import re
from dataclasses import replace
from itertools import accumulate
from pathlib import Path
from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ...common.files import output_file, read_or_map
from ...protocol.contract.draw import JURORS_MAX
from ...protocol.envelope import codec
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import LocalError, RemoteError, file_errors
from ...protocol.limits.data import STORED_MAX_BYTES
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.messages.fields import Amount, Count, UInt53, Word
from ...protocol.order import TrainOrder, decode_order, encode_order
from ...protocol.stored import refuse_newer
from ...scheduler.buyer.request import JobRequest
from ..limits import PACKED_HEAD_MAX_BYTES
from .packed_adapter import adapter_archive

PACKED_VERSION = 7
"""Version 3 added token streams and the choice of workers, and version 4 an adapter. Version 5 added `_Requirements`,
version 6 `stops_on_dead_step`, and version 7 the preprocessing."""
_MAGIC = b"cyx/order/%d\n"
_ANY_MAGIC = re.compile(rb"cyx/order/([0-9]{1,9})\n")


class _Terms(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The fields of `JobRequest.flat`, limited to the ranges that an announce allows."""

    work_mflop: UInt53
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
    juror_memory_mb: Count = 0
    instalment_s: Annotated[int, Meta(ge=1, le=INSTALMENT_S)] = INSTALMENT_S
    min_jurors: Annotated[int, Meta(ge=0, le=JURORS_MAX)] = 0


class _Workers(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The terms that say who gets the job, as `JobTerms.updated` takes and checks them."""

    node: tuple[str, ...] | None = None
    no_jury: bool | None = None
    replace_after: int | None = None
    wait: str | None = None


class _Requirements(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Further fields of `JobRequest.flat`. A file without them always announces the memory for a jury."""

    needs_0_6: bool | msgspec.UnsetType = msgspec.UNSET  # Only versions 5 and 6 have the key, and nothing reads it.
    offloaded_mb: Count
    unverified_offloaded_mb: Count
    unverified_memory_mb: Count
    min_memory_mb: Count


class _PackedHeader(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    order: bytes
    sizes: tuple[Annotated[int, Meta(ge=0)], ...]  # bytes of each blob, as the order lists them
    terms: _Terms  # a 16th field there would change the encoding of all packed jobs
    evaluation_mflop: UInt53 = 0
    checkpoint_bytes: Annotated[int, Meta(ge=0, le=STORED_MAX_BYTES)] = 0
    workers: _Workers | None = None
    adapter_bytes: Annotated[int, Meta(ge=0)] = 0
    requirements: _Requirements | None = None
    stops_on_dead_step: bool = False
    preprocessing_bytes: Annotated[int, Meta(ge=0)] = 0


def write_packed(request: JobRequest, path: Path) -> None:
    """Write a request with its model and data to `path`. Raises LocalError if the file cannot be written."""
    blobs = [request.blobs[cid] for cid in request.order.blobs]
    flat = request.flat()
    terms = _Terms(*map(flat.__getitem__, _Terms.__struct_fields__))
    adapter = adapter_archive(request.adapter) if request.adapter else b""
    nodes = request.terms.sellers.as_given
    wait = f"{request.terms.wait_s}s" if request.terms.wait_s else None
    fields = _PackedHeader(
        order=encode_order(request.order),
        sizes=tuple(map(len, blobs)),
        terms=terms,
        evaluation_mflop=flat["evaluation_mflop"],
        checkpoint_bytes=flat["checkpoint_bytes"],
        workers=_Workers(nodes or None, request.terms.no_jury or None, request.terms.replace_after_s or None, wait),
        adapter_bytes=len(adapter),
        requirements=_Requirements(**{name: flat[name] for name in _Requirements.__struct_fields__[1:]}),
        stops_on_dead_step=request.stops_on_dead_step,
        preprocessing_bytes=len(request.preprocessing),
    )
    header = codec.encode(fields)
    fix = "free some disk space, or choose another file"
    with file_errors(path, field="pack", fix=fix):
        if path.is_file() and not _ANY_MAGIC.match(bytes(read_or_map(path)[:32])) and path.stat().st_size:
            raise LocalError(f"{path} exists, and is not a packed job", field="pack", fix="choose another file")
    with file_errors(path, field="pack", fix=fix), output_file(path) as file:
        file.writelines([_MAGIC % PACKED_VERSION, len(header).to_bytes(4, "little"), header, *blobs])
        file.writelines([request.preprocessing, adapter])


def read_packed(path: Path) -> JobRequest:
    """Read an untrusted packed job and verify the hashes of its blobs.

    The blobs are memory-mapped, so the file may be deleted but must not be overwritten. Raises LocalError if the file
    is unreadable or invalid.
    """
    return read_packed_with_adapter(path)[0]


def read_packed_with_adapter(path: Path) -> tuple[JobRequest, memoryview]:
    """Read a packed job as `read_packed` does, and also return its `adapter_archive`, which may be empty."""
    try:
        with path.open("rb") as file:
            first_line = file.readline(32)
            if magic := _ANY_MAGIC.fullmatch(first_line):
                refuse_newer("the packed order", int(magic[1]), PACKED_VERSION, field="file")
            if first_line not in [_MAGIC % version for version in range(1, PACKED_VERSION + 1)]:
                raise RemoteError("it has an unknown header")
            return _unpack(memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))[len(first_line) :])
    except OSError as error:
        raise LocalError(f"cannot be read: {error.strerror}", field="file", fix="send it again") from None
    except RemoteError as error:
        fix = "make one with `cyxnode submit train JOB --pack FILE`"
        raise LocalError(f"is not a packed training job: {error}", field="file", fix=fix) from None


def _unpack(data: memoryview) -> tuple[JobRequest, memoryview]:
    end = 4 + min(int.from_bytes(data[:4], "little"), PACKED_HEAD_MAX_BYTES + 1)
    header = codec.decode(bytes(data[4:end]), _PackedHeader, max_bytes=PACKED_HEAD_MAX_BYTES)
    order = decode_order(header.order)
    ends = list(accumulate(header.sizes, initial=end))
    if not isinstance(order, TrainOrder) or len(order.blobs) != len(header.sizes):
        raise RemoteError("it holds another kind of job")
    blobs = {cid: data[ends[index] : ends[index + 1]] for index, cid in enumerate(order.blobs)}
    adapter_start = ends[-1] + header.preprocessing_bytes
    if adapter_start + header.adapter_bytes != len(data) or any(cid_of(blob) != cid for cid, blob in blobs.items()):
        raise RemoteError("it is truncated or damaged")
    intervals = {"evaluation_mflop": header.evaluation_mflop, "checkpoint_bytes": header.checkpoint_bytes}
    requirements = msgspec.structs.asdict(header.requirements) if header.requirements else {}
    requirements.pop("needs_0_6", None)
    request = JobRequest.of_flat(order, blobs, **msgspec.structs.asdict(header.terms) | intervals | requirements)
    terms = request.terms.updated(msgspec.structs.asdict(header.workers or _Workers()))
    request = replace(request, terms=terms, stops_on_dead_step=header.stops_on_dead_step)
    return replace(request, preprocessing=bytes(data[ends[-1] : adapter_start])), data[adapter_start:]
