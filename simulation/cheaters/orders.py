"""Modifications that cheating buyers apply to an honest job request before submitting it."""

from __future__ import annotations

from dataclasses import replace

import msgspec

from ...executor.inprocess.costs import Workload
from ...executor.inprocess.hash_chain import broken_data
from ...protocol.envelope.cid import cid_of
from ...protocol.limits.shared import MICRO
from ...scheduler.buyer.request import JobRequest
from ..plan import MFLOP_PER_STEP
from ..world.compute import TRAP


def _with_blob(request: JobRequest, field: str, blob: bytes) -> JobRequest:
    order = msgspec.structs.replace(request.order, **{field: cid_of(blob)})
    blobs = {**request.blobs, cid_of(blob): blob}
    return replace(request, order=order, blobs={cid: blobs[cid] for cid in blobs if cid in order.blobs})


def understate(request: JobRequest) -> JobRequest:
    """Make the job ten times as much work as its announce declares."""
    return replace(request, order=msgspec.structs.replace(request.order, accumulation=10))


def sabotage(request: JobRequest) -> JobRequest:
    """Replace the training data with data that fails a quarter of the way through the job."""
    return _with_blob(request, "train", broken_data(request.units // 4 + 2))


def withhold_data(request: JobRequest) -> JobRequest:
    """Order the job without its blobs, so that they neither travel with the order nor can be downloaded."""
    return replace(request, blobs={})


def set_trap(request: JobRequest) -> JobRequest:
    """Replace the training data with data whose steps give a different result on each machine."""
    return _with_blob(request, "train", TRAP)


def inflate_fee(request: JobRequest) -> JobRequest:
    """Overstate what jurors must download, which raises their fee and with it the worker's deposit."""
    return request.with_size(judged_bytes=20 * (request.size.state_bytes + request.size.judged_bytes) + 500 * MICRO)


def inflate_memory(request: JobRequest) -> JobRequest:
    """Order a small model, but declare that only the largest machines have enough memory to verify it."""
    small = _with_blob(request, "program", Workload(MFLOP_PER_STEP, state_mb=1, memory_mb=100).blob())
    return small.with_size(state_bytes=MICRO, judged_bytes=0, memory_mb=1_024, juror_memory_mb=32_000)
