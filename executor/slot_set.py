"""All slots of a node, of whatever kind: sends each session to its slot, and each claim to a slot that can judge it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from typing import Protocol, Self

from ..protocol.contract.pools import precision_of
from ..protocol.errors import DeviceFailed
from ..protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkSession
from ..protocol.slots import DeviceSlot
from ..protocol.units import Buffer


class SlotRunner(Protocol):
    """One slot: a GPU or a group of CPU cores (`ProcessRunner`), on this machine or on another."""

    @property
    def slot(self) -> DeviceSlot:
        """As it is right now. It is read for every announce, so it must not wait for a network."""

    @property
    def description(self) -> dict[str, str]:
        """See the port Compute."""

    def prepare(self) -> None:
        """Work will come soon: warm up in the background."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """See the port Compute."""

    def suspend(self, suspended: bool) -> None:
        """Freeze the slot's work sessions where they are, or let them continue."""

    def interrupt(self) -> None:
        """Have the slot's work sessions drop the step that they are in, and end their work before it."""

    def work(self, order: Order, others: Sequence[Self] = ()) -> AbstractAsyncContextManager[WorkSession]:
        """A session on this slot, together with `others` of the same fingerprint and host."""

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """See the port Compute. Judging takes no lease."""


class SlotSet:
    """Slots may be added and removed while the node runs. The scheduler decides which job has which.

    `open_spare` opens a CPU runner for the replay of a contract whose fingerprint no slot has any more.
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
        """The node bids with it from now on."""
        self.runners[runner.slot.name] = runner

    def remove(self, name: str) -> None:
        """Whoever removes a slot makes its open sessions raise ExecutionFailed. Their jobs move to other slots."""
        self.runners.pop(name, None)

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        return (*(runner.slot for runner in self.runners.values()), *self.unusable)

    @property
    def description(self) -> dict[str, str]:
        """Of the first slot."""
        first = next(iter(self.runners.values()), None)
        return {"device": "none", "memory_mb": "0", "sandbox": "none"} if first is None else first.description

    def prepare(self) -> None:
        for runner in self.runners.values():
            runner.prepare()

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        for runner in self.runners.values():
            runner.discard_checkpoints(is_obsolete)

    def suspend(self, slot: str, suspended: bool) -> None:
        if slot in self.runners:
            self.runners[slot].suspend(suspended)

    def interrupt(self, slot: str) -> None:
        if slot in self.runners:
            self.runners[slot].interrupt()

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[WorkSession]:
        """On the slots of the order's placement. Raises DeviceFailed when one of them is gone."""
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
        """On the working GPU with the most free memory, else on a CPU. Raises DeviceFailed without any slot."""
        precision = precision_of(task.pool)

        def suitability(runner: SlotRunner) -> tuple[bool, bool, bool, int]:
            slot = runner.slot
            return precision in slot.precisions, not slot.failure, slot.kind == "cuda", slot.memory_mb

        if not self.runners:
            raise DeviceFailed("this node has no slot at the moment")
        return await max(self.runners.values(), key=suitability).judge(order, task, result, show)
