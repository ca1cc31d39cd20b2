"""Uploads the weights of a gated model after all, once no node with access has taken the job."""

from __future__ import annotations

import re
from dataclasses import replace

import numpy as np
import torch
from msgspec import UNSET
from msgspec.structs import replace as altered

from ...executor.data.scratch import joined, spread
from ...executor.data.tensors import Array
from ...executor.steps.frozen import FrozenTensor, shared_tensor
from ...executor.steps.layout import array_of
from ...executor.steps.order import check_order, judged_bytes
from ...protocol.envelope.cid import cid_of
from ...protocol.messages.trade import Reason
from ...protocol.order import TrainOrder
from ...scheduler.job.wish import Wish
from ..screen import tell
from ..text import size_text
from .hub_weights import verified_file


def needs_upload(wish: Wish, reason: str) -> bool:
    """Whether the job found no worker, for this `reason`, and some node declined only for its lack of access."""
    return bool(wish.order.gated_files) and re.search(rf"\b\d+ {Reason.GATED.name}\b", reason) is not None


def with_weights_uploaded(wish: Wish) -> Wish:
    """The same training without hub files. The graph stays, and weights travel in their stored type.
    Raises LocalError or TransientError."""
    order = wish.order
    assert isinstance(order, TrainOrder)
    size, repository = size_text(order.hub_bytes), order.gated_files[0].repository
    tell([f"no node with access to {repository} took the job: downloading its {size} of weights, to upload them"])
    files = {file.cid: verified_file(file).data for file in order.hub_files}
    tensors = check_order(order, {**wish.blobs, **files}).frozen.tensors
    weights = spread({one.held.name: _as_uploaded(one) for one in tensors})
    order = altered(order, fixed=cid_of(weights), hub=UNSET)
    blobs = {cid: weights if cid == order.fixed else wish.blobs[cid] for cid in order.blobs}
    return replace(wish, order=order, blobs=blobs, judged_bytes=judged_bytes(check_order(order, blobs)), access_key=b"")


def _as_uploaded(tensor: FrozenTensor) -> Array:
    """Nodes widen an upload to float32, and convert it to no other type."""
    array, held = tensor.array, tensor.held
    if array is None:
        array = np.frombuffer(joined(tensor.parts), tensor.parts[0].dtype).reshape(held.shape)
    if held.dtype in ("float32", tensor.stored_dtype):
        return array
    return array_of(shared_tensor(array).to(getattr(torch, held.dtype)))
