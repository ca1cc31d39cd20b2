"""Reads small results back from a device without making it wait, and bounds how far the host runs ahead of it."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

import torch
from torch import Tensor

from .transfers import Download, byte_view, transfers_for

Tag = TypeVar("Tag")
# Bounds on the number of outstanding results. With two, the device still has work queued while the host waits.
AHEAD_MIN = 2
AHEAD_MAX = 32
AHEAD_MAX_MS = 2_000.0
"""Device time that may be queued. A request to stop takes effect after at most this long, or after three steps."""
BATCH_MAX_BYTES = 64 * 1024  # larger results gain nothing from sharing a copy


@dataclass(frozen=True, slots=True)
class _ResultBatch(Generic[Tag]):
    """Results that share one copy."""

    specs: list[tuple[Tag, list[tuple[torch.dtype, torch.Size]]]]
    download: Download

    def results(self) -> list[tuple[Tag, list[Tensor]]]:
        ((data,),) = self.download.result()
        sizes = [dtype.itemsize * shape.numel() for _, specs in self.specs for dtype, shape in specs]
        pieces = (piece.clone() for piece in torch.split(data, sizes))  # a clone is aligned for any dtype
        return [(tag, [next(pieces).view(dtype).view(shape) for dtype, shape in specs]) for tag, specs in self.specs]


class Readback(Generic[Tag]):
    """A queue of results on their way to the host, in order. The quicker they come, the more of them share a copy."""

    def __init__(self, device: torch.device) -> None:
        self._on_cpu = device.type == "cpu"
        self._transfers = transfers_for(device)
        self._unsent: list[tuple[Tag, list[Tensor]]] = []
        self._sent: deque[_ResultBatch[Tag]] = deque()
        self._arrived: list[tuple[Tag, list[Tensor]]] = []
        self._previous: Download | None = None
        self._max_outstanding = AHEAD_MIN

    def put(self, tag: Tag, tensors: Sequence[Tensor]) -> None:
        """Queue one result. Nothing may write to its tensors afterwards."""
        (self._arrived if self._on_cpu else self._unsent).append((tag, list(tensors)))
        if (
            len(self._unsent) >= self._max_outstanding // 4
            or sum(tensor.nbytes for tensor in tensors) > BATCH_MAX_BYTES
        ):
            self._send()

    def take(self, *, wait: bool = False) -> list[tuple[Tag, list[Tensor]]]:
        """Remove and return the results that have arrived. With `wait`, wait for all of them.

        If too many are outstanding, the host waits once for half of them, while the device works on the others."""
        if wait:
            self._send()
        self._collect()
        outstanding = len(self._unsent) + sum(len(batch.specs) for batch in self._sent)
        if self._sent and (wait or outstanding > self._max_outstanding):
            self._sent[-1 if wait else (len(self._sent) - 1) // 2].download.result()
            self._collect()
        results = self._arrived
        self._arrived = []
        return results

    def _send(self) -> None:
        if not self._unsent:
            return
        views = [byte_view(tensor) for _, tensors in self._unsent for tensor in tensors]
        download = self._transfers.download_in_order(views[0] if len(views) == 1 else torch.cat(views))
        specs = [(tag, [(tensor.dtype, tensor.shape) for tensor in tensors]) for tag, tensors in self._unsent]
        self._sent.append(_ResultBatch(specs, download))
        self._unsent = []

    def _collect(self) -> None:
        while self._sent and self._sent[0].download.done():
            batch = self._sent.popleft()
            self._arrived += batch.results()
            if self._previous is not None:
                result_ms = batch.download.ms_since(self._previous) / len(batch.specs)
                self._max_outstanding = max(AHEAD_MIN, int(AHEAD_MAX_MS / max(result_ms, AHEAD_MAX_MS / AHEAD_MAX)))
            self._previous = batch.download
