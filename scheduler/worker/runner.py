"""Computes a contract's instalments, in one session at a time.

A crashed session is replaced by one that reproduces the same bits from the checkpoints on disk, so a crash only costs
time. A malicious order could crash every process at one of its last units, so the work before a crash is claimed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

import trio

from ...protocol.errors import ExecutionFailed, LocalError, SlotLost
from ...protocol.limits.deal import MOVES_MAX, PROGRESS_MIN_INTERVAL_S, SLOT_WAIT_S, WORK_TRIES
from ...protocol.messages.deal import ClaimFile
from ...protocol.ports.compute import BatchDone, Compute, Order, WorkDone, WorkSession
from ...protocol.slots import DeviceSlot, Placement
from ...protocol.units import JobId, base58
from ..contract.instalments import ClaimedOrder
from ..contract.watcher import log
from .device_turn import DeviceTurn, WorkPaused
from .session import SessionHandle, open_session

T = TypeVar("T")
SAME_HARDWARE = "restart with the GPU, driver, PyTorch, --device, --instructions and --threads of the claim"


@dataclass(frozen=True, slots=True)
class Instalment:
    """The part of a contract after its first `done` units.

    `order` extends to the end of the contract, but at most `units` of it are computed.
    """

    job: JobId
    done: int
    order: ClaimedOrder
    units: int
    claim: ClaimFile | None = None  # set while the states of this claim are restored

    @property
    def checkpoints(self) -> bytes:
        """The name of this instalment's checkpoint file."""
        return self.job + (self.done.to_bytes(4, "big") if self.done else b"")


@dataclass(slots=True)
class InstalmentRunner:
    """Runs instalments in compute sessions, and replaces sessions that fail.

    `nursery` owns the sessions. `load` gathers an instalment's blobs, and `place` chooses the slots for a session.
    `handle` is the current session, which is initially the trial's. `turn` must be set before the first use.
    """

    compute: Compute
    nursery: trio.Nursery
    load: Callable[[Instalment], Awaitable[Order]]
    place: Callable[[], Placement]
    placement: Placement = field(default_factory=Placement)  # The latest session's slots.
    handle: SessionHandle | None = None
    stopped: bool = False
    is_moving: bool = False  # The job lost its machine, and no other has taken over yet.
    turn: DeviceTurn = field(init=False)
    is_pausing: bool = False  # The session is saving its checkpoint for a pause.
    _is_working: bool = False  # The session has work in progress that is not on disk.
    _completed_units: int = 0  # Completed units of the current instalment.
    _root: bytes = b""  # The Merkle root of the states that the session holds.
    _session_lock: trio.Lock = field(default_factory=trio.Lock)

    def slots(self) -> list[DeviceSlot]:
        """Return the current state of the latest session's slots."""
        return [slot for slot in self.compute.slots if slot.name in self.placement.slots]

    @property
    def has_session(self) -> bool:
        """Whether a session is open, or is being opened or closed."""
        return self.handle is not None or self._session_lock.locked()

    def pause(self) -> bool:
        """Make a running `work` save a checkpoint and raise WorkPaused. Return whether one is running."""
        if self._is_working and self.handle is not None and not self.is_pausing:
            self.is_pausing = True
            self.handle.session.stop()
        return self._is_working

    def stop(self) -> None:
        """Stop computing permanently after the current unit."""
        self.stopped = True
        if self.handle is not None:
            self.handle.session.stop()

    async def work(self, instalment: Instalment, emit: Callable[[BatchDone], Awaitable[None]]) -> WorkDone:
        """Compute an instalment, or as much of it as succeeds. Call this within `turn.use`.

        A crash in the first half is retried. After a later crash, only the units before it are reproduced and returned.
        Raises LocalError if the order is invalid, and ExecutionFailed if no unit was completed.
        """

        async def compute(session: WorkSession) -> WorkDone:
            if self.stopped:
                session.stop()
            await trio.lowlevel.checkpoint_if_cancelled()
            self._is_working = True
            try:
                done = await session.work(on_batch, instalment.units)
                if not self.is_pausing:  # Even a complete instalment may have lost its validation to the pause.
                    return done
            except ExecutionFailed as error:
                if not self.is_pausing:  # Before the machine sleeps, a session that is slow to pause is killed.
                    if not isinstance(error, SlotLost):
                        self.discard(instalment)  # a device that fails may have computed wrongly before
                    raise
            finally:
                self._is_working = False
                self.is_pausing = False
            await self._close()
            raise WorkPaused

        async def on_batch(event: BatchDone) -> None:
            if self.is_pausing and event.validation_micro is not None:
                return  # A session evaluates when it stops, which the buyer would take for the end of an epoch.
            if self.is_moving:
                self.is_moving = False
                log.info("job moved", job=base58(instalment.job), slots=self.placement.slots, step=event.step)
            self._completed_units = min(instalment.units, max(0, event.step - instalment.order.before))
            await emit(event)

        async with self._session_lock:
            self._completed_units = 0
            try:
                return await self._run_with_retries(
                    instalment, compute, lambda: 2 * self._completed_units < instalment.units, wait_for_slot=True
                )
            except ExecutionFailed as error:
                if not self._completed_units:
                    raise
                done = await self._run_with_retries(instalment, lambda session: session.repeat(self._completed_units))
                return replace(done, ended=str(error), fault=False)

    def has_states_of(self, claim: ClaimFile) -> bool:
        """Return whether the open session holds the states of `claim`."""
        return self._root == claim.root

    async def ask(self, instalment: Instalment, claim: ClaimFile, query: Callable[[WorkSession], Awaitable[T]]) -> T:
        """Call `query` with a session that holds the claim's states, restoring them in a new session if necessary.

        Raises ExecutionFailed, or LocalError if this machine does not reproduce the states.
        """
        return await self.turn.use("claim", lambda: self._ask(instalment, claim, query))

    async def _ask(self, instalment: Instalment, claim: ClaimFile, query: Callable[[WorkSession], Awaitable[T]]) -> T:
        async with self._session_lock:
            for tries_left in reversed(range(WORK_TRIES)):
                if not self.has_states_of(claim):
                    await self._restore(instalment, claim)
                assert self.handle is not None
                try:
                    return await query(self.handle.session)
                except ExecutionFailed:
                    await self._close()
                    if not tries_left:
                        raise
        raise AssertionError("unreachable")

    async def close(self) -> None:
        """Free the device once pending calls have finished. The checkpoints stay on disk."""
        async with self._session_lock:
            await self._close()

    def discard(self, instalment: Instalment) -> None:
        """Delete an instalment's checkpoints."""
        self.compute.discard_checkpoints(lambda name: name == instalment.checkpoints)

    async def _restore(self, instalment: Instalment, claim: ClaimFile) -> None:
        """Recompute a claim's states in a new session.

        Different hardware is tried too, since it may give the same bits.
        """
        await self._close()
        done = await self._run_with_retries(
            replace(instalment, claim=claim), lambda session: session.repeat(claim.units)
        )
        if done.root == claim.root:
            return
        await self._close()
        raise LocalError("this machine does not reproduce the claimed checkpoints", field="device", fix=SAME_HARDWARE)

    async def _run_with_retries(
        self,
        instalment: Instalment,
        action: Callable[[WorkSession], Awaitable[WorkDone]],
        should_retry: Callable[[], bool] = lambda: True,
        *,
        wait_for_slot: bool = False,
    ) -> WorkDone:
        """Run `action` in a session, and retry in a new session after a failure while `should_retry` returns True.

        Losing a machine does not count as an attempt. With `wait_for_slot`, the retry then waits for a slot that can
        use the checkpoints.
        """
        tries = 1
        moves = 0
        began_s = trio.current_time()
        if self.handle is not None and self.handle.job != instalment.checkpoints:
            await self._close()
        while True:
            try:
                if self.handle is None:
                    order = await self.load(instalment)
                    self.placement = self.place()
                    order = replace(order, job=instalment.checkpoints, placement=self.placement)
                    self.handle = await open_session(self.nursery, self.compute, order)
                self._root = b""
                done = await action(self.handle.session)
                self._root = done.root
                self.is_moving = False
                return done
            except SlotLost:
                await self._close()
                self.is_moving = True
                moves = moves + 1
                if moves > MOVES_MAX:
                    raise
                if wait_for_slot and not await self._wait_for_slot(trio.current_time() - began_s):
                    moves = MOVES_MAX
            except ExecutionFailed:
                await self._close()
                if tries == WORK_TRIES or not should_retry():
                    raise
                tries += 1
            except trio.Cancelled:  # the session is in the middle of a command
                await self._close()
                raise

    async def _wait_for_slot(self, worked_s: float) -> bool:
        """Wait for a slot that reproduces the job's fingerprint, and return whether one appeared.

        If the job could restart on other hardware, the wait is limited to `worked_s`, which is what a restart would
        cost.
        """
        began_s = trio.current_time()
        while True:
            working_slots = [slot for slot in self.compute.slots if not slot.failure]
            if any(slot.reproduces(self.placement.fingerprint) for slot in working_slots):
                return True
            if self.stopped or trio.current_time() - began_s >= min(
                SLOT_WAIT_S, worked_s if working_slots else SLOT_WAIT_S
            ):
                return False
            await trio.sleep(PROGRESS_MIN_INTERVAL_S)

    async def _close(self) -> None:
        handle = self.handle
        self.handle = None
        self._root = b""
        if handle is not None:
            with trio.CancelScope(shield=True):
                await handle.close()
