"""Uploads the weights of a gated model after all, once no node with access has taken the job."""

from __future__ import annotations

import math
from collections.abc import Collection
from dataclasses import replace

import numpy as np
import torch
from msgspec import UNSET
from msgspec.structs import replace as altered

from ...common.screen import tell
from ...common.text import size_text
from ...executor.data.scratch import joined, spooled_tensors
from ...executor.data.tensors import Array
from ...executor.program.operations import SIZES
from ...executor.steps.frozen import FrozenTensor, shared_tensor
from ...executor.steps.layout import array_of
from ...executor.steps.order import check_order, judged_bytes
from ...protocol.envelope.cid import cid_of
from ...protocol.messages.trade import Reason
from ...protocol.order import TrainOrder
from ...scheduler.buyer.request import JobRequest
from .hub_weights import check_upload_size, verified_file


def needs_upload(request: JobRequest, unsold_reasons: Collection[str]) -> bool:
    """Return whether the job found no worker, and some node declined it for lack of access to its gated model."""
    return bool(request.order.gated_files) and Reason.GATED.name in unsold_reasons


def upload_instead(request: JobRequest, unsold_reasons: Collection[str]) -> JobRequest | None:
    """Return the request to submit after a job without a result, or None if uploading would not help."""
    return with_weights_uploaded(request) if needs_upload(request, unsold_reasons) else None


def with_weights_uploaded(request: JobRequest) -> JobRequest:
    """The same training without hub files. The graph stays, and weights travel in their stored type.
    Raises LocalError or TransientError."""
    order = request.order
    assert isinstance(order, TrainOrder)
    absent = check_order(order, request.blobs).frozen.tensors
    check_upload_size(
        sum(math.prod(one.held.shape) * min(SIZES[one.stored_dtype], SIZES[one.held.dtype]) for one in absent)
    )
    size = size_text(order.hub_bytes)
    repository = order.gated_files[0].repository
    tell([f"no node with access to {repository} took the job: downloading its {size} of weights, to upload them"])
    files = {file.cid: verified_file(file).data for file in order.hub_files}
    tensors = check_order(order, {**request.blobs, **files}).frozen.tensors
    weights = spooled_tensors({one.held.name: _as_uploaded(one) for one in tensors})
    order = altered(order, fixed=cid_of(weights), hub=UNSET)
    blobs = {cid: weights if cid == order.fixed else request.blobs[cid] for cid in order.blobs}
    uploaded = replace(request, order=order, blobs=blobs, access_key=b"")
    return uploaded.with_size(judged_bytes=judged_bytes(check_order(order, blobs)))


def _as_uploaded(tensor: FrozenTensor) -> Array:
    """Nodes widen an upload to float32, and convert it to no other type."""
    array = tensor.array
    held = tensor.held
    if array is None:
        array = np.frombuffer(joined(tensor.parts), tensor.parts[0].dtype).reshape(held.shape)
    if held.dtype in ("float32", tensor.stored_dtype):
        return array
    return array_of(shared_tensor(array).to(getattr(torch, held.dtype)))
