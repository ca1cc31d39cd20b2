"""Routes work sessions and verification tasks to a node's device slots, local or remote."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import replace
from typing import Protocol, Self

from ..protocol.contract.pools import precision_of
from ..protocol.errors import DeviceFailed
from ..protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkSession
from ..protocol.slots import DeviceSlot, device_text
from ..protocol.units import Buffer


class SlotRunner(Protocol):
    """One slot: a GPU or a group of CPU cores (`ProcessRunner`), on this machine or on another."""

    @property
    def slot(self) -> DeviceSlot:
        """The slot's current state. This is read for every announce, so it must not block on the network."""

    @property
    def description(self) -> dict[str, str]:
        """The device, memory and sandbox of this slot, for status output."""

    def prepare(self, within_s: float = 0.0) -> None:
        """Warm up in the background, because a job is expected soon or within `within_s`."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Delete the stored checkpoints of the jobs for which `is_obsolete` returns True."""

    def suspend(self, suspended: bool) -> None:
        """Freeze the slot's work sessions where they are, or let them continue."""

    def interrupt(self) -> None:
        """End the slot's work sessions, discarding the step in progress."""

    def set_released(self, is_released: bool) -> None:
        """Keep warm workers and jurors off the slot's GPU, or allow them again."""

    def work(self, order: Order, others: Sequence[Self] = ()) -> AbstractAsyncContextManager[WorkSession]:
        """Open a work session on this slot and on `others`, which must have the same fingerprint and host."""

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim without leasing the slot. See `Compute.judge`."""


class SlotSet:
    """A node's slots, which may be added and removed while it runs.

    The scheduler assigns them to jobs. `open_spare` opens a CPU runner to replay a contract whose hardware fingerprint
    no longer matches any slot.
    """

    def __init__(
        self,
        runners: Iterable[SlotRunner] = (),
        open_spare: Callable[[], AbstractAsyncContextManager[SlotRunner]] | None = None,
    ) -> None:
        self.runners = {runner.slot.name: runner for runner in runners}
        self.unusable = list[DeviceSlot]()
        """GPUs on which no worker could be started. They are listed, so that their owner sees why."""
        self._open_spare = open_spare

    def add(self, runner: SlotRunner) -> None:
        """Add a slot, making it available for bids."""
        self.runners[runner.slot.name] = runner

    def remove(self, name: str) -> None:
        """Remove a slot.

        The caller must make the slot's open sessions raise ExecutionFailed, so that their jobs move to other slots.
        """
        self.runners.pop(name, None)

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        return (*(runner.slot for runner in self.runners.values()), *self.unusable)

    @property
    def description(self) -> dict[str, str]:
        """The description of the first slot."""
        first = next(iter(self.runners.values()), None)
        return {"device": "none", "memory_mb": "0", "sandbox": "none"} if first is None else first.description

    def prepare(self, within_s: float = 0.0) -> None:
        for runner in self.runners.values():
            runner.prepare(within_s)

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        for runner in self.runners.values():
            runner.discard_checkpoints(is_obsolete)

    def suspend(self, slot: str, suspended: bool) -> None:
        if slot in self.runners:
            self.runners[slot].suspend(suspended)

    def interrupt(self, slot: str) -> None:
        if slot in self.runners:
            self.runners[slot].interrupt()

    def set_released(self, slots: Collection[str]) -> None:
        """Release the GPUs of these slots, and use all others again."""
        for name, runner in self.runners.items():
            runner.set_released(name in slots)

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[WorkSession]:
        """Open a session on the slots in the order's placement. Raises DeviceFailed if one has been removed."""
        names = order.placement.slots or tuple(self.runners)[:1]
        if not names or not all(name in self.runners for name in names):
            raise DeviceFailed(f"the slot is gone: {', '.join(names) or 'this node has none'}")
        first, *others = (self.runners[name] for name in names)
        async with AsyncExitStack() as stack:
            if not first.slot.reproduces(order.placement.fingerprint) and self._open_spare is not None:
                spare = await stack.enter_async_context(self._open_spare())
                if spare.slot.reproduces(order.placement.fingerprint):
                    first = spare
                    others = []
            yield await stack.enter_async_context(first.work(order, others))

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """Verify a claim on the working GPU with the most free memory, or else on a CPU.

        Raises DeviceFailed if the node has no slot.
        """
        precision = precision_of(task.pool)

        def suitability(runner: SlotRunner) -> tuple[bool, bool, bool, bool, int]:
            slot = runner.slot
            is_gpu = slot.kind == "cuda"
            return precision in slot.precisions, not slot.failure, is_gpu, not slot.is_released, slot.memory_mb

        if not self.runners:
            raise DeviceFailed("this node has no slot at the moment")
        runner = max(self.runners.values(), key=suitability)
        return replace(await runner.judge(order, task, result, show), device=device_text(runner.slot))
