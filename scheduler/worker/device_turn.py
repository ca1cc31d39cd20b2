"""Decides when a contract may use the device, and takes the device away from it at a pause.

All work in a session goes through `DeviceTurn.use`. A pause interrupts that work, which is then repeated from its
checkpoints. The rest of a contract's code therefore sees a pause only as a call that takes long.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Literal, Protocol, TypeVar

import trio

from ...protocol.limits.deal import PAUSE_SAVE_S, STOPPED_TURN_WAIT_S, TURN_IDLE_S
from ...protocol.slots import Placement
from ...protocol.units import JobId
from .queue import JobQueue

T = TypeVar("T")
Purpose = Literal["compute", "claim"]


class GiveUp(Exception):
    """The worker must close the contract early. The message gives the reason."""


class WorkPaused(Exception):
    """A session has stopped for a pause, and its checkpoints are on disk."""


class SessionOwner(Protocol):
    """Holds a contract's compute session. `InstalmentRunner` implements it."""

    placement: Placement

    @property
    def place(self) -> Callable[[], Placement]: ...
    @property
    def has_session(self) -> bool: ...
    def pause(self) -> bool: ...
    async def close(self) -> None: ...


class DeviceTurn:
    """Holds one contract's slots while it works, and gives them back while it is paused or only waits.

    `why_paused` returns the reason for which a slot is paused, or an empty string. Without `has_queue`, no job waits
    for the slots, so only a pause takes them back, and a claim may share them with another job.
    """

    def __init__(
        self,
        job: JobId,
        runner: SessionOwner,
        queue: JobQueue,
        why_paused: Callable[[str], str],
        *,
        has_queue: bool,
    ) -> None:
        self._job = job
        self._runner = runner
        self._queue = queue
        self._leases = queue.leases
        self._why_paused = why_paused
        self.has_queue = has_queue
        self.waits_to: Purpose | None = None
        self.was_interrupted = False  # The job's duration says nothing about the device's throughput.
        self.is_frozen = False  # An owner's rule has suspended the session's processes.
        self.is_handing_over = False  # The contract is ending, and makes its last claim despite a pause.
        self._serves_jury = False
        self._stop_reason = ""
        self._users = 0
        self._work_scopes = set[trio.CancelScope]()  # A pause cancels these.
        self._wait_scopes = set[trio.CancelScope]()  # Any change cancels these.

    @property
    def slots(self) -> tuple[str, ...]:
        """The names of the slots that the contract holds, or held last."""
        lease = self._leases.by_job.get(self._job)
        return lease.slots if lease is not None and lease.slots else self._runner.placement.slots

    @property
    def pause_reason(self) -> str:
        return next(filter(None, map(self._why_paused, self.slots)), "")

    @property
    def is_paused(self) -> bool:
        return bool(self.pause_reason) and not self.is_handing_over

    @property
    def holds_device(self) -> bool:
        return self._runner.has_session or self._job in self._leases.by_job

    @property
    def is_shared(self) -> bool:
        """Whether a conversation is using the contract's slots too."""
        return bool(self._leases.conversations(self.slots))

    def update(self) -> None:
        """React to a change of the paused slots or of the contract's needs."""
        if self.is_paused:
            self.was_interrupted = True
            deadline = trio.current_time() + (PAUSE_SAVE_S if self._runner.pause() else 0)
            for scope in self._work_scopes:
                scope.deadline = min(scope.deadline, deadline)
        for scope in self._wait_scopes:
            scope.cancel()

    def set_serves_jury(self, serves_jury: bool) -> None:
        """Set whether a deposit depends on the device, as it does from a claim until its drawn states are saved."""
        self._serves_jury = serves_jury
        self.update()

    def stop_waiting(self, reason: str) -> None:
        """Make further computing raise GiveUp unless the device is available, since the contract is to end."""
        self._stop_reason = reason
        self.update()

    @contextmanager
    def in_use(self) -> Iterator[None]:
        """Keep the slots from being given back as idle within this block."""
        self._users += 1
        self.update()
        try:
            yield
        finally:
            self._users -= 1
            self.update()

    async def use(self, purpose: Purpose, action: Callable[[], Awaitable[T]]) -> T:
        """Run `action` when the contract has the device, and run it again after each pause that interrupts it."""
        while True:
            await self._wait_for_device(purpose)
            with self.in_use(), trio.CancelScope() as scope, suppress(WorkPaused):
                if not self._is_urgent(purpose):
                    self._work_scopes.add(scope)
                try:
                    return await action()
                finally:
                    self._work_scopes.discard(scope)
            await self._runner.close()

    async def wait_for_pause(self) -> None:
        while not self.pause_reason:
            with self._until_change():
                await trio.sleep_forever()

    async def release_when_idle(self) -> None:
        """Close the session and give the slots back whenever they are not needed, until cancelled."""
        while True:
            with self._until_change() as scope:
                await trio.sleep(self._idle_limit_s())
            if not scope.cancel_called:
                await self._runner.close()
                if not self._runner.has_session and self._idle_limit_s() < math.inf:
                    self.release()

    def release(self) -> None:
        """Give the slots back. The session must be closed."""
        self.was_interrupted = True
        self._queue.release(self._job)

    def _idle_limit_s(self) -> float:
        if not self.holds_device or self._work_scopes:
            return math.inf
        if self.is_paused and not self._serves_jury:
            return 0
        is_wanted = self.pause_reason or (self.has_queue and not self._serves_jury)
        return TURN_IDLE_S if is_wanted and not self._users else math.inf

    def _is_urgent(self, purpose: Purpose) -> bool:
        return purpose == "claim" and self._serves_jury

    async def _wait_for_device(self, purpose: Purpose) -> None:
        while not self._take_device(purpose):
            self.was_interrupted = True
            gives_up = purpose == "compute" and self._stop_reason and not self.is_handing_over
            self.waits_to = purpose
            try:
                with trio.move_on_after(STOPPED_TURN_WAIT_S if gives_up else math.inf) as timeout, self._until_change():
                    await self._wait_for_turn()
            finally:
                self.waits_to = None
            if timeout.cancelled_caught:
                raise GiveUp(self._stop_reason)

    async def _wait_for_turn(self) -> None:
        if self.is_paused and self.holds_device:
            await self._runner.close()
            if self.is_paused:  # Otherwise a queued job would take the slots first.
                self.release()
        await self._queue.wait_for_turn(self._job)

    def _take_device(self, purpose: Purpose) -> bool:
        """Return whether the contract may use the device now. Work that cannot wait takes it out of turn."""
        if self._is_urgent(purpose) or (self.is_handing_over and self.pause_reason):
            self.lease_if_free()
            return True
        if self.is_paused:
            return False
        if purpose == "claim" and (self._runner.has_session or not self.has_queue):
            return True
        return self._job in self._leases.by_job

    def lease_if_free(self) -> None:
        """Lease the contract's slots even if they are paused, so that no other job starts beside its session."""
        if self.has_queue and self._job not in self._leases.by_job:
            names = self._runner.place().slots
            if not any(self._leases.has_job(slot) for slot in self._queue.slots() if slot.name in names):
                self._queue.take_now(self._job)

    @contextmanager
    def _until_change(self) -> Iterator[trio.CancelScope]:
        with trio.CancelScope() as scope:
            self._wait_scopes.add(scope)
            try:
                yield scope
            finally:
                self._wait_scopes.discard(scope)
