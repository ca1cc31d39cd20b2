"""The check of `cyxnode doctor --gpu` that a full GPU is recognized as one."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from ...common.gpu_memory import lacks_gpu_memory
from ...protocol.causes import headline_of
from ...protocol.problems import Problem
from .checks import Outcome

IMPOSSIBLE_BYTES = 2**50


async def check_failed_allocation(device: torch.device) -> Outcome:
    """Ask for more memory than any GPU has. Jobs wait for memory only if that error is recognized."""
    try:
        with _without_stderr():  # The allocator logs the failure, which is intended here.
            torch.empty(IMPOSSIBLE_BYTES, dtype=torch.uint8, device=device)
    except RuntimeError as error:
        if lacks_gpu_memory(error):
            return True, "it is recognized as a lack of GPU memory"
        text = f"it is not recognized, so jobs would fail instead of waiting for memory: {headline_of(error)}"
        return False, Problem.with_fix(text, "report this result")
    return True, "the driver has granted more memory than the GPU has, so no allocation fails at once"


@contextmanager
def _without_stderr() -> Iterator[None]:
    stderr = os.dup(2)
    try:
        with open(os.devnull, "wb") as sink:
            os.dup2(sink.fileno(), 2)
        yield
    finally:
        os.dup2(stderr, 2)
        os.close(stderr)
