"""Spreads an export's tensors over threads.

PyTorch's own threads share each operation. Rounding consists of many short operations, between which they would mostly
wait for each other, above all on a busy machine. Here each thread takes a whole tensor instead.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import torch

_THREADS_MAX = 2  # Each holds a whole layer in float32.


@contextmanager
def without_torch_threads() -> Iterator[None]:
    """Let PyTorch compute each operation in the thread that calls it."""
    thread_count = torch.get_num_threads()
    torch.set_num_threads(1)
    try:
        yield
    finally:
        torch.set_num_threads(thread_count)


@contextmanager
def tensor_threads() -> Iterator[ThreadPoolExecutor]:
    """Yield a pool of threads in place of PyTorch's own. An error cancels the tasks that are waiting."""
    thread_count = min(torch.get_num_threads(), _THREADS_MAX)
    threads = ThreadPoolExecutor(thread_count, initializer=torch.set_num_threads, initargs=(1,))
    with without_torch_threads():
        try:
            yield threads
        finally:
            threads.shutdown(cancel_futures=True)
