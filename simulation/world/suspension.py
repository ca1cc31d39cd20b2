"""Stops a simulated process as SIGSTOP does: none of its tasks runs, and all of its timers are late afterwards."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import trio
import trio._core._run as trio_run
from trio.lowlevel import Task


class _Suspension(trio.abc.Instrument):
    """Takes the tasks under `root` out of trio's run queue as they become ready."""

    def __init__(self, root: Task) -> None:
        self._root = root
        self._queue: deque[Any] = trio_run.GLOBAL_RUN_CONTEXT.runner.runq
        self._held = list[Task]()

    def task_scheduled(self, task: Task) -> None:
        above: Task | None = task
        while above is not None and above is not self._root:
            above = above.parent_nursery.parent_task if above.parent_nursery is not None else None
        if above is not None:
            self._queue.remove(task)
            self._held.append(task)

    def release(self) -> None:
        self._queue.extend(self._held)


@contextmanager
def suspended(root: Task) -> Iterator[None]:
    """`root` and all tasks under it stand still while the context is open. The caller must not be one of them."""
    suspension = _Suspension(root)
    trio.lowlevel.add_instrument(suspension)
    try:
        yield
    finally:
        trio.lowlevel.remove_instrument(suspension)
        suspension.release()
