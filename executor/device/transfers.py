"""Asynchronous copies between the host and a device. All use of streams, events and pinned memory is here.

Any device whose torch module has `Event` and `Stream`, as `torch.cuda` has, gets asynchronous copies. On another
accelerator the same calls block, and on the CPU they copy nothing.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from functools import cache
from typing import Any

import torch
from torch import Tensor

PINNED_PIECE_BYTES = 64 * 1024**2
"""torch rounds a pinned allocation up to a power of two, so large tensors are downloaded in pieces of this size."""
PINNED_DOWNLOAD_MAX_BYTES = 256 * 1024**2
"""The pinned memory limit per download. WSL2 may allow only 0.5 GB in total, and torch never unpins memory."""


class Download:
    """Host memory that the device is writing to. Without an event the copy is complete."""

    def __init__(self, pieces: list[list[Tensor]], event: Any = None) -> None:
        self._pieces = pieces
        self.event = event

    def done(self) -> bool:
        """Return whether the copy is complete, without blocking."""
        return self.event is None or bool(self.event.query())

    def result(self) -> list[list[Tensor]]:
        """Wait for the copy, and return the pieces of each tensor."""
        if not self.done():
            self.event.synchronize()
        return self._pieces

    def ms_since(self, earlier: Download) -> float:
        """Return the device time between two completed results of `Transfers.download_in_order`."""
        return 0.0 if self.event is None else float(earlier.event.elapsed_time(self.event))


class Transfers:
    """Copies to and from one device. The compute stream is torch's current stream."""

    def __init__(self, device: torch.device) -> None:
        self._device = device
        self._refused_bytes = math.inf  # the smallest pinned allocation that has failed
        module = None if device.type == "cpu" else torch.get_device_module(device)
        self._runtime: Any = module if hasattr(module, "Event") else None
        if self._runtime is not None:
            # Separate streams keep a batch from queuing behind a checkpoint of several GB.
            self._uploads = self._runtime.Stream(device)
            self._downloads = self._runtime.Stream(device)

    def host_empty(self, shape: Sequence[int], dtype: torch.dtype) -> Tensor:
        """Allocate host memory for one copy, pinned if that is useful and available.

        Torch reuses the memory only after the copy has completed. Pageable memory works too, but makes the copy block.
        """
        size = math.prod(shape) * dtype.itemsize
        if self._runtime is not None and size < self._refused_bytes:
            try:
                return torch.empty(shape, dtype=dtype, pin_memory=True)
            except RuntimeError as error:
                if "out of memory" not in str(error):
                    raise
                self._refused_bytes = size
        return torch.empty(shape, dtype=dtype)

    def upload(self, tensors: Sequence[Tensor]) -> list[Tensor]:
        """Copy tensors from `host_empty` to the device, overlapping with the work that is already queued."""
        if self._runtime is None:
            return [tensor.to(self._device) for tensor in tensors]
        compute = self._runtime.current_stream(self._device)
        with self._runtime.stream(self._uploads):
            device_tensors = [tensor.to(self._device, non_blocking=True) for tensor in tensors]
        compute.wait_stream(self._uploads)
        for tensor in device_tensors:
            tensor.record_stream(compute)  # keeps the next upload from reusing memory that a step still reads
        return device_tensors

    def download_in_order(self, tensor: Tensor) -> Download:
        """Copy a small tensor on the compute stream, so that later work may safely overwrite it."""
        if self._runtime is None:
            return Download([[tensor.cpu()]])
        host = self._copy_to_host(tensor)
        return Download([[host]], self._event(self._runtime.current_stream(self._device)))

    def download_beside(self, tensors: Sequence[Tensor]) -> Download:
        """Copy flat tensors on a side stream. Call `order_after` before queuing any work that modifies them."""
        if self._runtime is None:
            return Download([[tensor.cpu()] for tensor in tensors])
        self._downloads.wait_stream(self._runtime.current_stream(self._device))
        with self._runtime.stream(self._downloads):
            # the host waits for the pageable pieces, so they go first
            remaining_bytes = sum(tensor.nbytes for tensor in tensors)
            pieces = [list[Tensor]() for _ in tensors]
            for tensor, host_pieces in zip(tensors, pieces, strict=True):
                for piece in _pieces(tensor):
                    host_pieces.append(
                        self._copy_to_host(piece) if remaining_bytes <= PINNED_DOWNLOAD_MAX_BYTES else piece.cpu()
                    )
                    remaining_bytes -= piece.nbytes
        for tensor in tensors:
            tensor.record_stream(self._downloads)
        return Download(pieces, self._event(self._downloads))

    def order_after(self, download: Download) -> None:
        """Make the compute stream wait for a download. The host does not wait."""
        if download.event is not None:
            self._runtime.current_stream(self._device).wait_event(download.event)

    def _copy_to_host(self, tensor: Tensor) -> Tensor:
        return self.host_empty(tensor.shape, tensor.dtype).copy_(tensor, non_blocking=True)

    def _event(self, stream: Any) -> Any:
        event = self._runtime.Event(enable_timing=True, blocking=True)  # blocking: a thread that waits does not spin
        event.record(stream)
        return event


def _pieces(tensor: Tensor) -> Sequence[Tensor]:
    return torch.split(tensor, PINNED_PIECE_BYTES // tensor.element_size()) if tensor.numel() else ()


@cache
def transfers_for(device: torch.device) -> Transfers:
    """Return the device's shared `Transfers`. It is cached because torch keeps a memory pool per stream."""
    return Transfers(device)


def byte_view(tensor: Tensor) -> Tensor:
    """Return a tensor's bytes as flat uint8, copying only if the tensor is not contiguous."""
    if tensor.stride() != (1,):
        tensor = tensor.detach().contiguous().as_strided((tensor.numel(),), (1,))
    return tensor.view(torch.uint8)
