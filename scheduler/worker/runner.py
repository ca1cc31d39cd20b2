"""Computes a contract's instalments, in one session at a time.

A session that dies is replaced by another, which computes the same bits again from the checkpoints on disk, so a crash
costs only time. An order can be built so that one of its last units ends every process, so what was reached is kept.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from typing import TypeVar

import trio

from ...protocol.errors import ExecutionFailed, LocalError, SlotLost
from ...protocol.limits.deal import MOVES_MAX, PROGRESS_LEAST_S, SLOT_WAIT_S, WORK_TRIES
from ...protocol.messages.deal import ClaimFile
from ...protocol.ports.compute import BatchDone, Compute, Order, WorkDone, WorkSession
from ...protocol.slots import DeviceSlot, Placement
from ...protocol.units import JobId, base58
from ..contract.instalments import ClaimedOrder
from ..contract.watcher import log
from .session import HeldSession, open_session

T = TypeVar("T")
SAME_HARDWARE = "restart with the GPU, driver, PyTorch, --device, --instructions and --threads of the claim"


@dataclass(frozen=True, slots=True)
class Instalment:
    """The part of a contract that follows its first `done` units. `order` goes on to the contract's end, and at most
    `units` of it are computed."""

    job: JobId
    done: int
    order: ClaimedOrder
    units: int

    @property
    def checkpoints(self) -> bytes:
        """The name of its checkpoint file."""
        return self.job + (self.done.to_bytes(4, "big") if self.done else b"")


@dataclass(slots=True)
class InstalmentRunner:
    """`nursery` holds the sessions that are opened here. `load` gathers an instalment's blobs, and `place` says where
    its session runs. `held` is at first the session of the trial."""

    compute: Compute
    nursery: trio.Nursery
    load: Callable[[Instalment], Awaitable[Order]]
    place: Callable[[], Placement]
    placement: Placement = field(default_factory=Placement)  # of the latest session
    held: HeldSession | None = None
    stopped: bool = False
    is_moving: bool = False  # its machine is lost, and no other has taken over yet
    _reached: int = 0  # units of the instalment that is being computed
    _root: bytes = b""  # of the states that the session can show
    _busy: trio.Lock = field(default_factory=trio.Lock)

    def slots(self) -> list[DeviceSlot]:
        """Those of the latest session, as they are right now."""
        return [slot for slot in self.compute.slots if slot.name in self.placement.slots]

    def stop(self) -> None:
        """End the computing after the unit that it is at, for good."""
        self.stopped = True
        if self.held is not None:
            self.held.session.stop()

    async def work(self, instalment: Instalment, emit: Callable[[BatchDone], Awaitable[None]]) -> WorkDone:
        """Compute an instalment, or as much of it as was reached before it died: from half of it on it is not tried
        again. Raises LocalError when it is invalid, ExecutionFailed when there is nothing to claim."""

        async def compute(session: WorkSession) -> WorkDone:
            if self.stopped:
                session.stop()
            try:
                return await session.work(hear, instalment.units)
            except ExecutionFailed as error:
                if not isinstance(error, SlotLost):
                    self.discard(instalment)  # a device that fails may have computed wrongly before
                raise

        async def hear(event: BatchDone) -> None:
            if self.is_moving:
                self.is_moving = False
                log.info("job moved", job=base58(instalment.job), slots=self.placement.slots, step=event.step)
            self._reached = min(instalment.units, max(0, event.step - instalment.order.before))
            await emit(event)

        async with self._busy:
            self._reached = 0
            try:
                return await self._try(instalment, compute, lambda: 2 * self._reached < instalment.units, waits=True)
            except ExecutionFailed as error:
                if not self._reached:
                    raise
                done = await self._try(instalment, lambda session: session.repeat(self._reached))
                return replace(done, ended=str(error), fault=False)

    def has_states_of(self, claim: ClaimFile) -> bool:
        """Whether the open session can show them."""
        return self._root == claim.root

    async def ask(self, instalment: Instalment, claim: ClaimFile, question: Callable[[WorkSession], Awaitable[T]]) -> T:
        """Put a question to a session that has the claim's states, if need be to a new one. Raises ExecutionFailed, or
        LocalError when this machine does not reproduce them."""
        async with self._busy:
            for tries_left in reversed(range(WORK_TRIES)):
                if not self.has_states_of(claim):
                    await self._restore(instalment, claim)
                assert self.held is not None
                try:
                    return await question(self.held.session)
                except ExecutionFailed:
                    await self._close()
                    if not tries_left:
                        raise
        raise AssertionError("unreachable")

    async def close(self) -> None:
        """Free the device once the open questions are answered. The checkpoints stay on disk."""
        async with self._busy:
            await self._close()

    def discard(self, instalment: Instalment) -> None:
        """Delete an instalment's checkpoints."""
        self.compute.discard_checkpoints(lambda name: name == instalment.checkpoints)

    async def _restore(self, instalment: Instalment, claim: ClaimFile) -> None:
        """Other hardware than the claim's is tried, too: it may give the same bits."""
        await self._close()
        done = await self._try(instalment, lambda session: session.repeat(claim.units))
        if done.root == claim.root:
            return
        await self._close()
        raise LocalError("this machine does not reproduce the claimed checkpoints", field="device", fix=SAME_HARDWARE)

    async def _try(
        self, instalment: Instalment, action: Callable[[WorkSession], Awaitable[WorkDone]],
        again: Callable[[], bool] = lambda: True, *, waits: bool = False,
    ) -> WorkDone:  # fmt: skip
        """A lost machine counts as no try. With `waits`, a slot that can use the checkpoints has time to appear."""
        tries = 1
        moves = 0
        began_s = trio.current_time()
        if self.held is not None and self.held.job != instalment.checkpoints:
            await self._close()
        while True:
            try:
                if self.held is None:
                    order, self.placement = await self.load(instalment), self.place()
                    order = replace(order, job=instalment.checkpoints, placement=self.placement)
                    self.held = await open_session(self.nursery, self.compute, order)
                self._root = b""
                done = await action(self.held.session)
                self._root = done.root
                self.is_moving = False
                return done
            except SlotLost:
                await self._close()
                self.is_moving = True
                moves = moves + 1
                if moves > MOVES_MAX:
                    raise
                if waits and not await self._wait_for_slot(trio.current_time() - began_s):
                    moves = MOVES_MAX
            except ExecutionFailed:
                await self._close()
                if tries == WORK_TRIES or not again():
                    raise
                tries += 1
            except trio.Cancelled:  # the session is in the middle of a command
                await self._close()
                raise

    async def _wait_for_slot(self, worked_s: float) -> bool:
        """Whether one reproduces the job's fingerprint. Where the job could start over, it waits no longer than that
        would cost."""
        began_s = trio.current_time()
        while True:
            working = [slot for slot in self.compute.slots if not slot.failure]
            if any(slot.reproduces(self.placement.fingerprint) for slot in working):
                return True
            if self.stopped or trio.current_time() - began_s >= min(SLOT_WAIT_S, worked_s if working else SLOT_WAIT_S):
                return False
            await trio.sleep(PROGRESS_LEAST_S)

    async def _close(self) -> None:
        held = self.held
        self.held = None
        self._root = b""
        if held is not None:
            with trio.CancelScope(shield=True):
                await held.close()
