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
AHEAD_MIN, AHEAD_MAX = 2, 32
"""Results that may be outstanding. With two, the device has work queued whenever the host waits."""
AHEAD_MAX_MS = 2_000.0
"""Device time that may be queued. A request to stop takes effect after at most this long, or after three steps."""


@dataclass(frozen=True, slots=True)
class _Pending(Generic[Tag]):
    tag: Tag
    download: Download
    forms: list[tuple[torch.dtype, torch.Size]]

    def tensors(self) -> list[Tensor]:
        ((data,),) = self.download.result()
        sizes = [dtype.itemsize * shape.numel() for dtype, shape in self.forms]
        pieces = zip(torch.split(data, sizes), self.forms, strict=True)
        return [piece.clone().view(dtype).view(shape) for piece, (dtype, shape) in pieces]  # a clone is aligned


class Readback(Generic[Tag]):
    """A queue of results on their way to the host, in order. Each is one copy, whatever tensors it consists of."""

    def __init__(self, device: torch.device) -> None:
        self._on_cpu, self._transfers = device.type == "cpu", transfers_for(device)
        self._pending: deque[_Pending[Tag]] = deque()
        self._arrived: list[tuple[Tag, list[Tensor]]] = []
        self._previous: Download | None = None
        self._ahead = AHEAD_MIN

    def put(self, tag: Tag, tensors: Sequence[Tensor]) -> None:
        """Queue the copy of one result, which later work on the device may overwrite."""
        if self._on_cpu:
            self._arrived.append((tag, list(tensors)))
            return
        views = [byte_view(tensor) for tensor in tensors]
        download = self._transfers.download_in_order(views[0] if len(views) == 1 else torch.cat(views))
        self._pending.append(_Pending(tag, download, [(tensor.dtype, tensor.shape) for tensor in tensors]))

    def take(self, *, wait: bool = False) -> list[tuple[Tag, list[Tensor]]]:
        """The results that have arrived; all of them with `wait`.

        If too many are outstanding, the host waits once for half of them, while the device works on the others."""
        pending = self._pending
        self._collect()
        if pending and (wait or len(pending) > self._ahead):
            pending[-1 if wait else -1 - self._ahead // 2].download.result()
            self._collect()
        arrived, self._arrived = self._arrived, []
        return arrived

    def _collect(self) -> None:
        while self._pending and self._pending[0].download.done():
            result = self._pending.popleft()
            self._arrived.append((result.tag, result.tensors()))
            if self._previous is not None:
                each_ms = max(result.download.ms_since(self._previous), AHEAD_MAX_MS / AHEAD_MAX)
                self._ahead = max(AHEAD_MIN, int(AHEAD_MAX_MS / each_ms))
            self._previous = result.download
