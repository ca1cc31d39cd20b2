"""A worker's session: try the first unit, train, and show any state afterwards.

Generators yield what happens, and None to show that they are alive.
"""

from __future__ import annotations

import math
import secrets
import time
from collections.abc import Generator, Sequence
from dataclasses import replace

import torch

from ...protocol.errors import LocalError
from ...protocol.limits.deal import INSTALMENT_LOSSES_MAX, LOSSES_MAX
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.order import TrainOrder, as_judged, decode_order
from ...protocol.ports.compute import BatchDone, Order, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState
from ..data.examples import Bring
from ..data.mapped import bytes_of
from ..device.other_kernels import on_other_kernels
from ..device.startup import gpu_memory
from ..judging.juror import ClaimedSteps, Verdict, judge_units
from ..steps import events
from ..steps.computation import Computation
from ..steps.order import check_order
from ..steps.replay import Replay
from ..steps.trainer import Trainer
from .trial import try_training

VRAM_SHARE, RAM_SHARE = 0.85, 0.7
"""Of the free memory, that a worker plans with. The rest is for other programs, and for a fragmented heap."""


def load(
    order: Order, device: torch.device, *, judging: bool = False, bring: Bring | None = None, available_bytes: int = 0
) -> Computation:
    """The steps of an order. Raises LocalError when it is no training, or does not fit its data. `bring`: see
    `Examples`. `available_bytes`: see `Computation`."""
    asked = as_judged(decode_order(order.encoded)) if judging else decode_order(order.encoded)
    if not isinstance(asked, TrainOrder):
        raise LocalError("is not a training order", field="order", fix="send it to nodes that serve its model")
    checked = check_order(asked, {cid: bytes_of(blob) for cid, blob in order.blobs.items()}, bring)
    return Computation(checked, device, available_bytes)


def start_threads(count: int) -> None:
    """Compute with so many from now on."""
    if count > 1:
        torch.set_num_threads(count)


def check_finished(units: Sequence[int], done: int) -> None:
    """Raises LocalError unless all of these units are among the first `done`."""
    if not done or not all(1 <= unit <= done for unit in units):
        raise LocalError(
            f"{list(units)} are not among the {done} finished units", field="unit", fix="run the job first"
        )


class TrainingWork:
    """One order at work. Checkpoints take `scratch_bytes` at most, in the open file `scratch` or a new one.

    It keeps as many activations as fit into the free VRAM, or on a CPU into `ram_bytes`, and recomputes the others.
    """

    def __init__(
        self, order: Order, device: torch.device, scratch_bytes: int = 0, scratch: int | None = None, ram_bytes: int = 0
    ) -> None:
        self._scratch_bytes = scratch_bytes
        self._scratch = scratch
        available = VRAM_SHARE * gpu_memory(device).free_bytes if device.type == "cuda" else RAM_SHARE * ram_bytes
        self._computation = load(order, device, available_bytes=int(available))
        self._device = device
        self._trainer: Trainer | None = None
        self._claimed: ClaimedSteps | None = None

    @property
    def computation(self) -> Computation:
        """The order's steps."""
        return self._computation

    def attempt(
        self, deadline: float = math.inf, perturbed_runs: int = PERTURBED_RUNS_MAX
    ) -> Generator[None, None, TrialResult]:
        """The trial: see `trial.py`."""
        return try_training(self._computation, self._device, deadline, perturbed_runs)

    def work(self, units: int = 0) -> Generator[BatchDone | None, None, WorkDone]:
        """The first `units` (0: all), or until one fails, or until `stop`."""
        return self._train(units, repeating=False)

    def repeat(self, units: int) -> Generator[BatchDone | None, None, WorkDone]:
        """The first units once more, so that they can be shown."""
        return self._train(units, repeating=True)

    def stop(self) -> None:
        """End after the unit that it is at."""
        if self._trainer is not None:
            self._trainer.stop("stopped")

    def show(self, leaf: int, part: Part, slices: bytes = b"") -> Generator[None, None, ShownState]:
        """Any part of any state that was worked through."""
        return (yield from self._replay.show(self._computation.order.first_step + leaf, (part,), slices))

    def recheck(self, units: Sequence[int]) -> Generator[None, None, str]:
        """Why a juror with other kernels would refuse these units, or nothing. Replays use the usual ones."""
        replay = self._replay
        claimed = self._claim_with(units)
        judging = judge_units(self._computation.on_one_device(), claimed, units, seed=secrets.randbits(60))
        looking = on_other_kernels(judging, self._device)
        shown = None
        while True:
            try:
                ask = looking.send(shown)
            except StopIteration as ended:
                return "" if ended.value.verdict is Verdict.RIGHT else str(ended.value.reason)
            shown = None if ask is None else (yield from replay.show(ask.step, ask.parts, ask.slices))
            yield

    def probes(self, unit: int, keys: Sequence[bytes]) -> Generator[None, None, tuple[bytes, ...]]:
        """The probe of a finished unit for each key."""
        step = self._claim_with([unit]).step_of_leaf(unit - 1)
        return self._computation.probes((yield from self._replay.state(step)), step, keys)

    @property
    def _replay(self) -> Replay:
        if self._trainer is None or self._trainer.replay is None:
            raise LocalError("there is no checkpoint or output yet", field="leaf", fix="run the job first")
        return self._trainer.replay

    def _claim_with(self, units: Sequence[int]) -> ClaimedSteps:
        check_finished(units, self._claimed.units if self._claimed else 0)
        assert self._claimed is not None
        return self._claimed

    def _train(self, units: int, *, repeating: bool) -> Generator[BatchDone | None, None, WorkDone]:
        order = self._computation.order
        trainer = self._trainer = Trainer(self._computation, bytes_max=self._scratch_bytes, file=self._scratch)
        losses = bytearray()
        training = trainer.train(units or None, repeating=repeating)
        began = time.monotonic()
        last = BatchDone(order.first_step, self._computation.epoch_of(order.first_step), (), 0, 0)
        means: tuple[int, ...] = ()
        names = self._computation.metrics

        def elapsed_ms() -> int:
            return round(1_000 * (time.monotonic() - began))

        while True:
            try:
                event = next(training)
            except StopIteration as ended:
                outcome: events.TrainingOutcome = ended.value
                break
            match event:
                case None:
                    yield None
                case events.Leaves():
                    losses += event.losses
                case events.StepProgress(step, epoch, metrics, means):
                    each_us = round(1e6 * (time.monotonic() - began) / max(1, step - order.first_step))
                    rate = self._computation.optimizer(step - 1).rate
                    last = BatchDone(step, epoch, metrics, each_us, round(1e9 * rate), elapsed_ms=elapsed_ms())
                    yield replace(last, checkpoint=trainer.saved_checkpoint(), metric_names=names)
                case events.EpochDone(_, metrics):
                    yield replace(last, validation_micro=metrics, epoch_micro=means, elapsed_ms=elapsed_ms())
        last = replace(last, checkpoint=trainer.saved_checkpoint())
        epoch_micro = () if outcome.metrics_micro is None else means
        yield replace(last, validation_micro=outcome.metrics_micro, epoch_micro=epoch_micro, elapsed_ms=elapsed_ms())
        if outcome.units:
            draw = secrets.token_bytes(32)
            self._claimed = ClaimedSteps(order, outcome.root, outcome.units, "", False, draw, outcome.reference_entries)
        shown = _thinned(bytes(losses), LOSSES_MAX if outcome.units == order.steps else INSTALMENT_LOSSES_MAX)
        return WorkDone(
            outcome.units,
            outcome.root,
            shown,
            outcome.weights,
            outcome.fault,
            outcome.reason,
            names,
            outcome.reference_entries,
        )


def _thinned(losses: bytes, most: int) -> bytes:
    """At most `most` of them, evenly spread, the first and the last one always."""
    if (count := len(losses) // 4) <= most:
        return losses
    places = (number * (count - 1) // (most - 1) for number in range(most))
    return b"".join(losses[4 * at : 4 * at + 4] for at in places)
