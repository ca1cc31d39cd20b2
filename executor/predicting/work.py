"""A worker's session at predictions: a unit is a batch, and its leaf covers the outputs.

Generators yield what happens, and None to show that they are alive, as those of trainings.
"""

from __future__ import annotations

import math
import time
from collections.abc import Generator, Sequence
from functools import partial

import torch

from ...protocol.errors import DeviceFailed, LocalError, OrderAtFault
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.order import PredictOrder, as_judged, decode_order
from ...protocol.ports.compute import BatchDone, Order, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState, Tree, part_hash, single
from ..data.examples import Bring
from ..data.mapped import bytes_of
from ..data.tensors import Array, bytes_of_array, write_tensors
from ..device.description import CPU
from ..device.other_kernels import on_other_kernels
from ..device.readback import Readback
from ..judging.outputs import batch_can_be_judged
from ..judging.rule import why_unverifiable
from ..program.interruption import INTERRUPTION, REASON, Interrupted
from ..steps.layout import array_of
from ..steps.predictions import OUTPUTS, BatchPredictor, check_predictions, empty_outputs
from ..steps.trainer import ReportTimer
from ..training.trial import fault_on_cpu, time_unit
from ..training.work import check_finished
from .juror import BatchJuror
from .saved_outputs import SavedOutputs


def load(order: Order, device: torch.device, *, judging: bool = False, bring: Bring | None = None) -> BatchPredictor:
    """The batches of an order. Raises LocalError when it is none of predictions, or does not fit its data. `bring`: see
    `Examples`."""
    asked = decode_order(order.encoded)
    asked = as_judged(asked) if judging else asked
    if not isinstance(asked, PredictOrder):
        raise LocalError("is not a prediction order", field="order", fix="use the executor for this kind of order")
    blobs = {cid: bytes_of(blob) for cid, blob in order.blobs.items()}
    return BatchPredictor(check_predictions(asked, blobs, bring), device)


class PredictionWork:
    """One order at work. Its result is kept in the open file `scratch`, if it fits `scratch_bytes`."""

    def __init__(self, order: Order, device: torch.device, scratch_bytes: int = 0, scratch: int | None = None) -> None:
        self._saved = SavedOutputs(scratch, scratch_bytes)
        self._units = 0
        self.predictions = load(order, device)
        self._checked = self.predictions.checked
        self._before = self._done_before(order)
        self._device = device
        self._outputs: Array | None = None
        self._tree: Tree | None = None
        self._stopped = ""

    def _done_before(self, order: Order) -> Array | None:
        """The outputs with which the result begins. Raises LocalError, or RemoteError when they are others."""
        asked = self._checked.order
        if (asked.first_batch > 0) != (asked.first_outputs is not None):
            fix = "set both, or neither"
            raise LocalError("does not match the completed batches", field="first_outputs", fix=fix)
        if asked.first_outputs is None:
            return None
        return self._checked.read(bytes_of(order.blobs[asked.first_outputs]), asked.first_batch)

    def attempt(
        self, deadline: float = math.inf, perturbed_runs: int = PERTURBED_RUNS_MAX
    ) -> Generator[None, None, TrialResult]:
        """The trial: see `training/trial.py`."""
        checked = self._checked
        batch = self._checked.order.first_batch
        size = checked.result_bytes
        mflop = checked.work_mflop
        needed = checked.judged_bytes
        outputs = partial(self.predictions.outputs, batch)
        try:
            took = yield from time_unit(lambda: part_hash(bytes_of_array(array_of(outputs()))), self._device, deadline)
        except OrderAtFault as fault:
            return TrialResult(0, size, mflop, str(fault), needed)
        except DeviceFailed:
            unit_mflop = mflop / checked.order.units
            if self._device != CPU and (
                why := fault_on_cpu(lambda: BatchPredictor(checked, CPU).outputs(batch), unit_mflop, deadline)
            ):
                return TrialResult(0, size, mflop, why, needed)
            raise
        runs = took.perturbed_runs(deadline, perturbed_runs)
        clear = not runs or (yield from batch_can_be_judged(self.predictions, batch, outputs(), 0, runs))
        against = "" if clear else why_unverifiable(checked.order.precision, "batch")
        return TrialResult(
            max(1, round(1_000 * took.device_s)), size, mflop, against, needed, memory_bytes=checked.memory_bytes
        )

    def work(self, units: int = 0) -> Generator[BatchDone | None, None, WorkDone]:
        """The first `units` (0: all), or until one fails, or until `stop`."""
        return self._predict(min(units, self._checked.order.units) or self._checked.order.units, may_drop=True)

    def repeat(self, units: int) -> Generator[BatchDone | None, None, WorkDone]:
        """The first units once more."""
        self._stopped = ""
        return self._predict(units)

    def stop(self) -> None:
        """End after the batch that it is at."""
        self._stopped = "stopped"

    def show(self, leaf: int, part: Part, slices: bytes = b"") -> Generator[None, None, ShownState]:
        """The outputs of a batch; of leaf 0 those that were there before."""
        order = self._checked.order
        if self._outputs is None or self._tree is None:
            raise LocalError("there is no checkpoint or output yet", field="leaf", fix="run the job first")
        yield
        rows = self._checked.rows(order.first_batch + leaf - 1)
        data = bytes(bytes_of_array(self._outputs[rows if leaf else slice(0, rows.stop)]))
        return ShownState({part: data if part is Part.WEIGHTS else b""}, single(data), self._tree.proof(leaf))

    def recheck(self, units: Sequence[int]) -> Generator[None, None, str]:
        """Why a juror with other kernels would refuse these units, or nothing."""
        check_finished(units, self._units)
        assert self._outputs is not None
        return (
            yield from on_other_kernels(BatchJuror(self.predictions, self._outputs).judge(units), self._device)
        ).reason

    def probes(self, unit: int, keys: Sequence[bytes]) -> Generator[None, None, tuple[bytes, ...]]:
        """The probe of a finished unit for each key."""
        check_finished([unit], self._units)
        yield
        return self.predictions.probes(self._checked.order.first_batch + unit - 1, keys)

    def _restore(self, outputs: Array) -> int:
        """Fill in what was computed before this session. Returns how many batches of the job that are."""
        batches = self._checked.order.first_batch
        before = self._before
        if (saved := self._saved.read()) is not None:
            batches = saved[0]
            before = self._checked.read(saved[1], saved[0])
        if before is not None:
            outputs[: len(before)] = before
        return batches

    def _predict(self, units: int, *, may_drop: bool = False) -> Generator[BatchDone | None, None, WorkDone]:
        checked = self._checked
        order = self._checked.order
        outputs = empty_outputs(checked.form)
        end = order.first_batch + units
        fault = False
        done = restored = min(end, self._restore(outputs))
        pace = ReportTimer()
        began = time.monotonic()
        launched = done
        results = Readback[int](self._device)
        while done < launched or (launched < end and not self._stopped):
            if launched < end and not self._stopped:
                try:
                    with INTERRUPTION.allowed(may_drop):
                        computed = self.predictions.outputs(launched)
                    results.put(launched, [computed])
                    launched += 1
                except Interrupted:
                    self._stopped = REASON
                except OrderAtFault as error:
                    self._stopped = str(error)
                    fault = True
            arrived = results.take(wait=launched == end or bool(self._stopped))
            for batch, (values,) in arrived:
                outputs[checked.rows(batch)], done = array_of(values), batch + 1
            each_us = round(1e6 * (time.monotonic() - began) / max(1, done - restored))
            yield BatchDone(done, 0, (), each_us, 0) if arrived and (done == end or pace.progress_due()) else None
        outputs = self._outputs = outputs[: checked.rows(done - 1).stop if done else 0]
        self._tree = checked.tree(outputs)
        result = write_tensors({OUTPUTS: outputs})
        if done > restored:
            self._saved.write(done, result)
        self._units = done - order.first_batch
        return WorkDone(self._units, self._tree.root, b"", result, fault, self._stopped if done < end else "")
