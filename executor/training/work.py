"""A worker's session: try the first unit, train, and show any state afterwards.

Generators yield what happens, and None to show that they are alive.
"""

from __future__ import annotations

import time
from collections.abc import Generator
from dataclasses import replace

import torch

from ...protocol.errors import LocalError, OrderAtFault
from ...protocol.limits.deal import LOSSES_MAX
from ...protocol.order import TrainOrder, as_judged, decode_order
from ...protocol.ports.compute import Attempt, BatchDone, Order, WorkDone
from ...protocol.tree import Part, ShownState, leaf_hash
from ..data.examples import Bring
from ..data.mapped import bytes_of
from ..device.speed import clock_of
from ..judging.rule import can_be_judged
from ..limits import STATES_KEPT_BYTES
from ..steps import events
from ..steps.computation import Computation
from ..steps.model import State
from ..steps.order import check_order, held_out_batches, judged_bytes, memory_bytes, work_mflop
from ..steps.trainer import Trainer
from .fitness import PROCESSOR, check_arithmetic, room_for, tried


def load(order: Order, device: torch.device, *, judging: bool = False, bring: Bring | None = None) -> Computation:
    """The steps of an order. Raises LocalError when it is no training, or does not fit its data. `bring`: see
    `Examples`."""
    asked = as_judged(decode_order(order.encoded)) if judging else decode_order(order.encoded)
    if not isinstance(asked, TrainOrder):
        raise LocalError("is not a training", field="order", fix="send it to nodes that serve its model")
    return Computation(check_order(asked, {cid: bytes_of(blob) for cid, blob in order.blobs.items()}, bring), device)


def start_threads(count: int) -> None:
    """Compute with so many from now on."""
    if count > 1:
        torch.set_num_threads(count)


class TrainingWork:
    """One order at work."""

    def __init__(self, order: Order, device: torch.device) -> None:
        self._computation = load(order, device)
        self._other = device != PROCESSOR
        """The device is none that the judging was measured with."""
        self._clock = clock_of(device)
        self._trainer: Trainer | None = None

    def attempt(self) -> Generator[None, None, Attempt]:
        """The first unit, some times, with no more memory than there will be for the last one."""
        compute = self._computation
        step, mflop, needed = compute.order.first_step, work_mflop(compute.checked), judged_bytes(compute.checked)

        def unit() -> tuple[State, bytes]:
            after = compute.update(compute.first, compute.gradient(compute.first, step), step)
            return after, leaf_hash(compute.layout.hashes(after))

        with room_for(min(STATES_KEPT_BYTES, compute.order.units * compute.layout.state_bytes)):
            try:
                after, took_s = yield from tried(unit, self._clock)
                if compute.held_out:
                    # its share of what nobody judges, but a worker does
                    _, look_s = yield from tried(lambda: (compute.look(after, 0), b""), self._clock)
                    took_s += look_s * held_out_batches(compute.checked) / compute.order.units
            except OrderAtFault as fault:
                return Attempt(0, compute.layout.state_bytes, mflop, str(fault), needed)
            if self._other:
                yield from check_arithmetic(compute, after)
            clear = yield from can_be_judged(compute, step, compute.first, seed=0)
        against = "" if clear else "rounding decides about its first step, so no juror could judge it"
        unit_ms, memory = max(1, round(1_000 * took_s)), memory_bytes(compute.checked)
        return Attempt(unit_ms, compute.layout.state_bytes, mflop, against, needed, memory_bytes=memory)

    def work(self) -> Generator[BatchDone | None, None, WorkDone]:
        """Until the last unit, until one fails, or until `stop`."""
        return self._train(None)

    def repeat(self, units: int) -> Generator[BatchDone | None, None, WorkDone]:
        """The first units once more, so that they can be shown."""
        return self._train(units)

    def stop(self) -> None:
        """End after the unit that it is at."""
        if self._trainer is not None:
            self._trainer.stop("stopped")

    def show(self, leaf: int, part: Part) -> Generator[None, None, ShownState]:
        """Any part of any state that was worked through."""
        if self._trainer is None:
            raise LocalError("there is nothing to show yet", field="leaf", fix="work first")
        order = self._computation.order
        return (yield from self._trainer.show(order.first_step + leaf, (part,)))

    def _train(self, units: int | None) -> Generator[BatchDone | None, None, WorkDone]:
        order = self._computation.order
        trainer = self._trainer = Trainer(self._computation, bytes_max=STATES_KEPT_BYTES)
        losses, training, began = bytearray(), trainer.train(units), time.monotonic()
        last = BatchDone(order.first_step, self._computation.epoch_of(order.first_step), (), 0, 0)
        while True:
            try:
                event = next(training)
            except StopIteration as ended:
                outcome: events.Outcome = ended.value
                break
            match event:
                case None:
                    yield None
                case events.Leaves():
                    losses += event.losses
                case events.Progress(step, epoch, metrics):
                    each_us = round(1e6 * (time.monotonic() - began) / max(1, step - order.first_step))
                    rate = self._computation.optimizer(step - 1).rate
                    last = BatchDone(step, epoch, metrics, each_us, round(1e9 * rate))
                    yield last
                case events.EpochDone(_, metrics):
                    yield replace(last, validation_micro=metrics)
        yield replace(last, validation_micro=outcome.metrics_micro)
        shown = _thinned(bytes(losses))
        return WorkDone(outcome.units, outcome.root, shown, outcome.weights, outcome.fault, outcome.reason)


def _thinned(losses: bytes) -> bytes:
    """At most LOSSES_MAX of them, evenly spread, the last one always."""
    count = len(losses) // 4
    apart = -(-count // LOSSES_MAX) or 1
    kept = [losses[4 * at : 4 * at + 4] for at in range((count - 1) % apart, count, apart)]
    return b"".join(kept)
