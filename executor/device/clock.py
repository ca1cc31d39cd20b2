"""The clock by which a device's work is timed."""

from __future__ import annotations

import time
from collections.abc import Callable

import torch


def clock_of(device: torch.device) -> Callable[[], float]:
    """Wall time for a GPU. For a CPU, the time that it gave us, shared among our threads."""
    threads = torch.get_num_threads()
    return (lambda: time.process_time() / threads) if device.type == "cpu" else time.monotonic
