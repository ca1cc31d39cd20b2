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
        self._suspended_tasks = list[Task]()

    def task_scheduled(self, task: Task) -> None:
        ancestor: Task | None = task
        while ancestor is not None and ancestor is not self._root:
            ancestor = ancestor.parent_nursery.parent_task if ancestor.parent_nursery is not None else None
        if ancestor is not None:
            self._queue.remove(task)
            self._suspended_tasks.append(task)

    def release(self) -> None:
        self._queue.extend(self._suspended_tasks)


@contextmanager
def suspended(root: Task) -> Iterator[None]:
    """Suspend `root` and all its descendant tasks while the context is open. The caller must not be one of them."""
    suspension = _Suspension(root)
    trio.lowlevel.add_instrument(suspension)
    try:
        yield
    finally:
        trio.lowlevel.remove_instrument(suspension)
        suspension.release()
