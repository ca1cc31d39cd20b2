"""Exchanges tensors between ranks through torch.distributed: NCCL between GPUs, gloo between CPU slots.

Rank 0 broadcasts the weights, and the gradients come back along a chain from the last rank to the first. For two ranks
that moves as many bytes as an all-reduce. The order of an all-reduce's additions depends on the library and on how the
GPUs are wired; that of the chain is fixed, so a step has the same bits on any set of equal devices, and on one alone.

With NCCL no call here makes the host wait for the device.
"""

from __future__ import annotations

from datetime import timedelta

import torch
from torch import Tensor
from torch import distributed as dist

from ....protocol.tree import Part
from ...limits import WORKER_START_TIMEOUT_S, WORKER_TIME_MAX_S
from ...steps.layout import Layout
from ...steps.model import State
from ...steps.packing import joined_bytes
from .network import ADDRESS, PORT

CHUNK_NUMBERS = {"cpu": 1 << 20, "cuda": 1 << 23}
"""The elements sent at a time, by device type. Chunking pipelines the transfers along the chain."""


class RankGroup:
    """One rank's membership in the process group. All ranks must create it, and make the same calls in order."""

    def __init__(self, rank: int, size: int, device: torch.device) -> None:
        self.rank = rank
        self.size = size
        self._chunk = CHUNK_NUMBERS[device.type]
        store = dist.TCPStore(ADDRESS, PORT, size, rank == 0, timedelta(seconds=WORKER_START_TIMEOUT_S))  # type: ignore[attr-defined]
        # The node ends a session that is silent. A timeout here would also end one that the node has paused.
        long_timeout = timedelta(seconds=WORKER_TIME_MAX_S)
        backend = "gloo" if device.type == "cpu" else "nccl"
        dist.init_process_group(backend, store=store, rank=rank, world_size=size, timeout=long_timeout)
        probe = torch.zeros(self._chunk, device=device)  # NCCL connects at first use
        self.broadcast(probe)
        self.reduce_along_chain(probe)
        probe[0].item()

    def broadcast(self, tensor: Tensor) -> None:
        """Overwrite `tensor` with rank 0's value."""
        if tensor.numel():
            dist.broadcast(tensor, 0)

    def reduce_along_chain(self, partial_sum: Tensor) -> None:
        """Add the later ranks' sum to the flat tensor `partial_sum` and pass it on. Rank 0 ends with the total."""
        chunks = torch.split(partial_sum, self._chunk)
        sends = []
        receive_buffer = torch.empty_like(chunks[0]) if self.rank + 1 < self.size else None
        for chunk in chunks:
            if receive_buffer is not None:
                piece = receive_buffer[: len(chunk)]
                dist.recv(piece, self.rank + 1)
                chunk.add_(piece)
            if self.rank:
                sends.append(dist.isend(chunk, self.rank - 1))
        for send in filter(None, sends):
            send.wait()


def model_tensors(layout: Layout, state: State) -> tuple[Tensor, Tensor]:
    """Return the parts of a state that other ranks need: the flat weights and the buffers' bytes."""
    weights = layout.join(state, Part.WEIGHTS)
    buffers = [state[name] for name in _buffer_names(layout, state)]
    return weights, joined_bytes(buffers) if buffers else weights.new_empty(0)


def model_views(layout: Layout, template: State, weights: Tensor, buffers: Tensor) -> State:
    """Return named views into the two tensors from `model_tensors`."""
    names = _buffer_names(layout, template)
    pieces = zip(names, torch.split(buffers, [template[name].nbytes for name in names]) if names else (), strict=True)
    views = {name: piece.view(template[name].dtype).view(template[name].shape) for name, piece in pieces}
    return layout.split(Part.WEIGHTS, weights) | views


def _buffer_names(layout: Layout, state: State) -> list[str]:
    """Return the buffer names with the widest dtypes first, so that each packed buffer is aligned."""
    return sorted(layout.names(Part.BUFFERS), key=lambda name: -state[name].itemsize)
