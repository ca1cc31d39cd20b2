"""Opens runners with real workers, and inspects their processes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from multiprocessing import resource_tracker

import psutil

from cyxnode.executor.sandbox.runner import ProcessRunner, open_runner
from cyxnode.protocol.ports.compute import BatchDone
from support.harness.patience import until


def descendants(pid: int | None = None) -> list[psutil.Process]:
    """Children and theirs, of this process or another.

    The resource tracker of `multiprocessing` is left out. From Python 3.14 on, any earlier test that has created a
    multiprocessing lock, as tqdm does, has started it for the rest of the run.
    """
    tracker_pid = resource_tracker._resource_tracker._pid
    return [process for process in psutil.Process(pid).children(recursive=True) if process.pid != tracker_pid]


def running(processes: list[psutil.Process]) -> list[psutil.Process]:
    """Return the processes that are alive and not zombies."""
    return [process for process in processes if _is_running(process)]


def _is_running(process: psutil.Process) -> bool:
    try:
        return process.is_running() and process.status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


async def gone(processes: list[psutil.Process]) -> None:
    """Wait until none of them runs."""
    await until(lambda: not running(processes))


def only_worker() -> psutil.Process:
    """Return the worker of the only session, which is the leaf of the process tree."""
    (worker,) = (one for one in descendants() if "python" in one.name() and not one.children())
    return worker


def warm_parent() -> psutil.Process:
    """The process that forks workers."""
    return next(one for one in descendants() if "python" in one.name())


async def ignore(_: BatchDone) -> None:
    """Discard a progress event."""


@asynccontextmanager
async def runner_without_leaks(**options: object) -> AsyncIterator[ProcessRunner]:
    before = set(descendants())
    async with open_runner(**{"device": "cpu", "warm": 0, **options}) as runner:  # type: ignore[arg-type]
        yield runner
    await gone([process for process in descendants() if process not in before])
