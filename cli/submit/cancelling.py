"""Handles Ctrl-C while a job runs: the first press cancels the job, and the second detaches from it."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any

import trio
from rich.console import Console

from ...protocol.errors import CyxError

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
        yield
        nursery.cancel_scope.cancel()
