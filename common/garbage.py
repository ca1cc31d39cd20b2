"""Keeps the garbage collector from slowing down one of our own processes while it loads its libraries."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from contextlib import contextmanager

YOUNG_OBJECTS_MAX = 500_000
"""The allocations between two collections while a fine-tuning is prepared, which is some tens of MB."""


@contextmanager
def collecting_rarely() -> Iterator[None]:
    """Collect rarely, which still bounds the garbage of a large dataset, and then freeze what is left.

    This does nothing once PyTorch is loaded. It is not for a job file, whose garbage may hold large tensors or open
    files.
    """
    if "torch" in sys.modules:
        yield
        return
    thresholds = gc.get_threshold()
    gc.set_threshold(YOUNG_OBJECTS_MAX)
    try:
        yield
    finally:
        gc.freeze()
        gc.set_threshold(*thresholds)
