"""Blocks automatic sleep while a process has work.

No single lock suffices. By default, polkit grants logind's `sleep` lock only to a user with a local session. Its `idle`
lock is always granted, but only logind's own timer obeys it. Before systemd 257, logind ignores a user's locks when
that user's desktop asks to sleep, so GNOME gets a lock of its own.
"""

from __future__ import annotations

import getpass
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager

import structlog
import trio

from ...common.systemd import POLKIT_RULE_PATH
from ...common.ticks import next_tick
from .bus import RETRY_S, BusError, BusRefusal, open_bus

WORK_POLL_S = 2.0
CHECK_TIMEOUT_S = 5.0  # A bus that hangs must not hold up the start.
log = structlog.get_logger()


def refusal_warning() -> str:
    rule = (
        'polkit.addRule(function(action, subject) { if (action.id == "org.freedesktop.login1.inhibit-block-sleep" '
        f'&& subject.user == "{getpass.getuser()}") return polkit.Result.YES; }});'
    )
    return (
        "this machine may sleep during a job: the system refuses a sleep lock to a user who is not logged in at its "
        f"screen (fix: run `echo '{rule}' | sudo tee {POLKIT_RULE_PATH}`, or turn off automatic suspend and give "
        "--allow-sleep)"
    )


class SleepInhibitor:
    """Holds all available sleep locks while `has_work` returns True. Only the first refusal is reported."""

    def __init__(self, why: str, has_work: Callable[[], Awaitable[bool]]) -> None:
        self._why = why
        self._has_work = has_work
        self._has_warned = False

    async def run(self) -> None:
        """Follow the work until cancelled. Locks are renewed, since a login can allow one or start a new desktop."""
        async with AsyncExitStack() as locks:
            while True:
                has_work = await self._has_work()
                async with locks.pop_all():  # The previous locks end only once the new ones are held.
                    if has_work:
                        await self._acquire(locks)
                renew_at_s = trio.current_time() + RETRY_S
                while trio.current_time() < renew_at_s and await self._has_work() == has_work:
                    await next_tick(WORK_POLL_S)

    async def _acquire(self, locks: AsyncExitStack) -> None:
        for lock in _logind_lock("sleep", self._why), _logind_lock("idle", self._why), _gnome_lock(self._why):
            try:
                await locks.enter_async_context(lock)
            except BusRefusal:
                if not self._has_warned:
                    log.warning(refusal_warning())
                self._has_warned = True
            except BusError as error:
                log.debug("a sleep lock is not available", cause=str(error))

    async def check_permission(self) -> str:
        """Try the `sleep` lock, and return a warning for the startup message if it is refused."""
        try:
            with trio.move_on_after(CHECK_TIMEOUT_S):
                async with _logind_lock("sleep", "Checking the permission"):
                    pass
        except BusError as error:
            self._has_warned = isinstance(error, BusRefusal)
        return refusal_warning() if self._has_warned else ""


@asynccontextmanager
async def _logind_lock(what: str, why: str) -> AsyncIterator[None]:
    async with open_bus("SYSTEM") as bus, bus.logind_lock(what, why, "block"):
        yield


@asynccontextmanager
async def _gnome_lock(why: str) -> AsyncIterator[None]:
    async with open_bus("SESSION") as bus:
        await bus.inhibit_gnome(why)
        yield
