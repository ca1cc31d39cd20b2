"""Falls back to uploading a gated model's weights when no node with access to it takes the job."""

from __future__ import annotations

import math
from dataclasses import replace

import numpy as np
import torch
from msgspec import UNSET
from msgspec.structs import replace as replace_struct

from ...executor.data.scratch import join_arrays, spooled_tensors
from ...executor.data.tensors import Array
from ...executor.program.operations import SIZES
from ...executor.steps.frozen import FrozenTensor, shared_tensor
from ...executor.steps.layout import array_of
from ...executor.steps.order import check_order, judged_bytes
from ...executor.steps.quantized_sources import upload_tables
from ...protocol.envelope.cid import cid_of
from ...protocol.order import TrainOrder
from ...scheduler.buyer.request import JobRequest
from .hub_weights import check_upload_size, verified_file


def with_weights_uploaded(request: JobRequest) -> JobRequest:
    """Return the same training request with its Hub weights downloaded and attached as a blob.

    The graph is unchanged. Raises LocalError or TransientError.
    """
    order = request.order
    assert isinstance(order, TrainOrder)
    frozen_tensors = check_order(order, request.blobs).frozen.tensors
    check_upload_size(
        sum(
            tensor.memory_bytes
            if tensor.encoding
            else math.prod(tensor.held.shape) * min(SIZES[tensor.stored_dtype], SIZES[tensor.held.dtype])
            for tensor in frozen_tensors
        )
    )
    files = {file.cid: verified_file(file).data for file in order.hub_files}
    tensors = check_order(order, {**request.blobs, **files}).frozen.tensors
    arrays = {tensor.held.name: _as_uploaded(tensor) for tensor in tensors if tensor.encoding is None}
    arrays |= upload_tables({tensor.held.name: tensor.components for tensor in tensors if tensor.encoding})
    weights = spooled_tensors(arrays)
    order = replace_struct(order, fixed=cid_of(weights), hub=UNSET)
    blobs = {cid: weights if cid == order.fixed else request.blobs[cid] for cid in order.blobs}
    upload_request = replace(request, order=order, blobs=blobs, access_key=b"")
    return upload_request.with_size(judged_bytes=judged_bytes(check_order(order, blobs)))


def _as_uploaded(tensor: FrozenTensor) -> Array:
    """Return a tensor's values in the dtype to upload.

    Nodes can only upcast an upload to float32, so any other conversion is done here.
    """
    array = tensor.array
    spec = tensor.held
    if array is None:
        array = np.frombuffer(join_arrays(tensor.parts), tensor.parts[0].dtype).reshape(spec.shape)
    if spec.dtype in ("float32", tensor.stored_dtype):
        return array
    return array_of(shared_tensor(array).to(getattr(torch, spec.dtype)))
