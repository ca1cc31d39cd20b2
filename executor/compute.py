"""A node's implementation of the `Compute` port."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager

from ..protocol.contract.statements import FLOAT32
from ..protocol.messages.presence import ModelOffer
from ..protocol.order import ProgramOrder, decode_order
from ..protocol.ports.compute import Finding, JudgingTask, Models, Order, RevealState, WorkSession
from ..protocol.slots import DeviceSlot, main_slot
from ..protocol.units import Buffer
from .answers.compute import AnswerCompute
from .slot_set import SlotSet


class NodeCompute:
    """Routes captured graphs to device slots, and inference orders to language models.

    `models` is None on a node that serves no language model.
    """

    def __init__(self, slots: SlotSet, models: Models | None) -> None:
        self._slots = slots
        self._models = models
        self._answers = AnswerCompute(models) if models is not None else None

    @property
    def pools(self) -> tuple[bytes, ...]:
        """The IDs of the pools that this node serves, with the training pool first."""
        return (FLOAT32, *(self._answers.pools if self._answers is not None else ()))

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        return self._slots.slots

    @property
    def description(self) -> dict[str, str]:
        return self._slots.description

    def offers(self) -> tuple[ModelOffer, ...]:
        return self._models.offers() if self._models is not None else ()

    def prepare(self, within_s: float = 0.0) -> None:
        self._slots.prepare(within_s)

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        self._slots.discard_checkpoints(is_obsolete)
        if self._answers is not None:
            self._answers.discard_checkpoints(is_obsolete)

    def suspend(self, slot: str, suspended: bool) -> None:
        """Freeze the jobs on a slot, or let them continue. A model server cannot be frozen, so its jobs end."""
        self._slots.suspend(slot, suspended)
        if suspended:
            self._interrupt_answers(slot)

    def interrupt(self, slot: str) -> None:
        """End the jobs on a slot, discarding the step or response in progress."""
        self._slots.interrupt(slot)
        self._interrupt_answers(slot)

    def _interrupt_answers(self, slot: str) -> None:
        if self._answers is not None and slot == main_slot(self.slots).name:
            self._answers.interrupt()

    def work(self, order: Order) -> AbstractAsyncContextManager[WorkSession]:
        return self._slots.work(order) if self._runs_on_slot(order) else self._require_answers().work(order)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        backend = self._slots if self._runs_on_slot(order) else self._require_answers()
        return await backend.judge(order, task, result, show)

    def _runs_on_slot(self, order: Order) -> bool:
        return self._answers is None or isinstance(decode_order(order.encoded), ProgramOrder)

    def _require_answers(self) -> AnswerCompute:
        assert self._answers is not None
        return self._answers
