"""Handles Ctrl-C while a job runs: the first press cancels the job, and the second detaches from it."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from contextvars import ContextVar
from typing import Any

import trio
from rich.console import Console

from ...protocol.errors import CyxError

JOB_TIMEOUT_S = ContextVar[int | None]("job_timeout_s", default=None)
"""If set, the number of seconds after which the job is cancelled as if by Ctrl-C."""
UNDELIVERED = "the cancellation has not reached the worker yet, so run `cyxnode job cancel ID` to deliver it"


@asynccontextmanager
async def cancelling(
    cancel: Callable[[], Awaitable[None]], is_delivered: Callable[[], bool], console: Console
) -> AsyncIterator[None]:
    """Call `cancel` at the first Ctrl-C inside the context, and raise KeyboardInterrupt at the second.

    Detaching loses nothing, because `cyxnode job result` resumes following the job.
    """

    async def request_cancel() -> None:
        try:
            await cancel()
        except CyxError as error:
            console.print(f"the worker could not be notified: {error}", markup=False)

    async def time_out(seconds: int) -> None:
        await trio.sleep(seconds)
        console.print(f"cancelling after {seconds} s: only the work that is complete is paid")
        await request_cancel()

    async def handle_interrupts(task_status: Any) -> None:
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            task_status.started()
            cancel_requested = False
            async for _ in signals:
                if cancel_requested:
                    if not is_delivered():
                        console.print(UNDELIVERED)
                    console.print("detached: `cyxnode job result ID` resumes it, and `cyxnode job list` has its id")
                    raise KeyboardInterrupt
                cancel_requested = True
                console.print("cancelling: completed work is paid; press Ctrl-C again to detach from the job")
                nursery.start_soon(request_cancel)

    async with trio.open_nursery() as nursery:
        await nursery.start(handle_interrupts)
        if (timeout_s := JOB_TIMEOUT_S.get()) is not None:
            nursery.start_soon(time_out, timeout_s)
        yield
        nursery.cancel_scope.cancel()
