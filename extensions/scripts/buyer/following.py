"""Shows a script's output while its job is followed to its end."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

import trio

from ....client.limits import LOG_END_TIMEOUT_S, LOG_POLL_S, LOG_RETRY_S
from ....client.requester.result import Result
from ....client.requester.session import JobSession
from ....protocol.errors import CyxError
from ....scheduler.wire.supervision import plain_nursery
from .logs import LogReader, needs_worker


async def wait_with_output(
    session: JobSession,
    reader: LogReader,
    wait_for_result: Callable[[], Awaitable[Result]],
    show: Callable[[str], Awaitable[None]],
) -> Result:
    """Pass a script's output to `show` until `wait_for_result` returns, and then the rest of it.

    Only the job decides how this ends, so a request for the log that fails is repeated until then.
    """

    async def show_next() -> None:
        if text := await session.read_log(reader):
            with trio.CancelScope(shield=True):  # The reader is past this text already.
                await show(text)

    async def follow() -> None:
        while not reader.name:  # noqa: ASYNC110 -- The job gets its id well before it can start.
            await trio.sleep(LOG_POLL_S)
        while not reader.is_finished:
            try:
                await show_next()
            except CyxError:
                await trio.sleep(LOG_RETRY_S)

    reader.keeps_copy = True
    try:
        async with plain_nursery() as nursery:
            nursery.start_soon(follow)
            result = await wait_for_result()
            nursery.cancel_scope.cancel()
    finally:
        reader.stop_copying()
    script = session.script(reader.name)
    if script.job_log.ended:
        with trio.move_on_after(LOG_END_TIMEOUT_S if needs_worker(script) else float("inf")), suppress(CyxError):
            while not reader.is_finished:
                await show_next()
    return result
