"""A worker's prediction session, in which each unit is a batch and its Merkle leaf covers the outputs.

As in training, the generators yield progress events, or None as a heartbeat.
"""

from __future__ import annotations

import math
import time
from collections.abc import Generator, Sequence
from functools import partial

import torch

from ...protocol.errors import DeviceFailed, LocalError, OrderAtFault
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.order import OUTPUTS, PredictOrder, as_judged, decode_order
from ...protocol.ports.compute import BatchDone, Order, TrialResult, WorkDone
from ...protocol.tree import Part, ShownState, Tree, part_hash, single
from ..data.examples import FetchChunks
from ..data.mapped import bytes_of
from ..data.tensors import Array, bytes_of_array, write_tensors
from ..device.description import CPU
from ..device.notices import MemoryNeed, Notify, ignore_notice
from ..device.other_kernels import on_other_kernels
from ..device.plain_kernels import in_mode, kernels_of
from ..device.readback import Readback
from ..judging.outputs import batch_can_be_judged
from ..judging.rule import why_unverifiable
from ..program.interruption import INTERRUPTION, REASON, Interrupted
from ..steps.layout import array_of
from ..steps.predictions import BatchPredictor, check_predictions, empty_outputs
from ..steps.trainer import ReportTimer
from ..training.plain_comparison import compare_with_plain, has_plainer_kernels
from ..training.trial import fault_on_cpu, time_unit
from ..training.work import check_finished
from .juror import BatchJuror
from .saved_outputs import SavedOutputs


def load(
    order: Order,
    device: torch.device,
    *,
    judging: bool = False,
    fetch_chunks: FetchChunks | None = None,
    notify: Notify = ignore_notice,
) -> BatchPredictor:
    """Validate a prediction order and build its predictor.

    See `Examples` for `fetch_chunks`. Raises LocalError if the order is of another kind or does not match its data.
    """
    predict_order = decode_order(order.encoded)
    predict_order = as_judged(predict_order) if judging else predict_order
    if not isinstance(predict_order, PredictOrder):
        raise LocalError("is not a prediction order", field="order", fix="use the executor for this kind of order")
    blobs = {cid: bytes_of(blob) for cid, blob in order.blobs.items()}
    checked = check_predictions(predict_order, blobs, fetch_chunks)
    notify(MemoryNeed(checked.memory_bytes))
    with kernels_of(order.mode):
        return BatchPredictor(checked, device)


class PredictionWork:
    """The worker's session for one prediction order. The result is saved in `scratch` if it fits `scratch_bytes`."""

    def __init__(
        self,
        order: Order,
        device: torch.device,
        scratch_bytes: int = 0,
        scratch: int | None = None,
        notify: Notify = ignore_notice,
    ) -> None:
        self._mode = order.mode
        self._has_jury = order.has_jury
        self._notify = notify
        self._saved_outputs = SavedOutputs(scratch, scratch_bytes)
        self._units = 0
        self.predictions = load(order, device, notify=notify)
        self._checked = self.predictions.checked
        self._earlier_outputs = self._read_earlier_outputs(order)
        self._device = device
        self._outputs: Array | None = None
        self._tree: Tree | None = None
        self._stop_reason = ""

    def _read_earlier_outputs(self, order: Order) -> Array | None:
        """Return the outputs of earlier instalments, if any.

        Raises LocalError if the order is inconsistent, and RemoteError if the outputs do not match it.
        """
        predict_order = self._checked.order
        if (predict_order.first_batch > 0) != (predict_order.first_outputs is not None):
            fix = "set both, or neither"
            raise LocalError("does not match the completed batches", field="first_outputs", fix=fix)
        if predict_order.first_outputs is None:
            return None
        return self._checked.read(bytes_of(order.blobs[predict_order.first_outputs]), predict_order.first_batch)

    def attempt(
        self, deadline: float = math.inf, perturbed_runs: int = PERTURBED_RUNS_MAX
    ) -> Generator[None, None, TrialResult]:
        """Run the order's trial. See `training/trial.py`."""
        return in_mode(self._attempt(deadline, perturbed_runs if self._has_jury else 0), self._mode)

    def _attempt(self, deadline: float, perturbed_runs: int) -> Generator[None, None, TrialResult]:
        checked = self._checked
        batch = self._checked.order.first_batch
        size = checked.result_bytes
        mflop = checked.work_mflop
        juror_bytes = checked.judged_bytes
        outputs = partial(self.predictions.outputs, batch)
        try:
            timing = yield from time_unit(
                lambda: part_hash(bytes_of_array(array_of(outputs()))), self._device, deadline, has_jury=self._has_jury
            )
        except OrderAtFault as fault:
            return TrialResult(0, size, mflop, str(fault), juror_bytes)
        except DeviceFailed:
            unit_mflop = mflop / checked.order.units
            if self._device != CPU:
                reason = fault_on_cpu(lambda: BatchPredictor(checked, CPU).outputs(batch), unit_mflop, deadline)
                if reason:
                    return TrialResult(0, size, mflop, reason, juror_bytes)
            raise
        if has_plainer_kernels(self._device, self._mode):
            yield from compare_with_plain(
                {OUTPUTS: outputs()}, lambda: {OUTPUTS: outputs()}, checked.order.precision, self._notify
            )
        runs = timing.perturbed_runs(deadline, perturbed_runs)
        verifiable = not runs or (yield from batch_can_be_judged(self.predictions, batch, outputs(), 0, runs))
        objection = "" if verifiable else why_unverifiable(checked.order.precision, "batch")
        return TrialResult(
            max(1, round(1_000 * timing.device_s)),
            size,
            mflop,
            objection,
            juror_bytes,
            memory_bytes=checked.memory_bytes,
        )

    def work(self, units: int = 0) -> Generator[BatchDone | None, None, WorkDone]:
        """Compute `units` batches, or all if 0. This ends early if a batch fails or `stop` is called."""
        units = min(units, self._checked.order.units) or self._checked.order.units
        return in_mode(self._predict(units, interruptible=True), self._mode)

    def repeat(self, units: int) -> Generator[BatchDone | None, None, WorkDone]:
        """Reproduce the first `units` batches, so that they can be revealed again."""
        self._stop_reason = ""
        return in_mode(self._predict(units), self._mode)

    def stop(self) -> None:
        """Stop after the current batch."""
        self._stop_reason = "stopped"

    def show(self, leaf: int, part: Part, slices: bytes = b"") -> Generator[None, None, ShownState]:
        """Reveal the outputs at Merkle leaf `leaf`. Leaf 0 holds those of earlier instalments."""
        order = self._checked.order
        if self._outputs is None or self._tree is None:
            raise LocalError("there is no checkpoint or output yet", field="leaf", fix="run the job first")
        yield
        rows = self._checked.rows(order.first_batch + leaf - 1)
        data = bytes(bytes_of_array(self._outputs[rows if leaf else slice(0, rows.stop)]))
        return ShownState({part: data if part is Part.WEIGHTS else b""}, single(data), self._tree.proof(leaf))

    def recheck(self, units: Sequence[int]) -> Generator[None, None, str]:
        """Verify our own `units` with different kernels. Return the reason for a rejection, or an empty string."""
        check_finished(units, self._units)
        assert self._outputs is not None
        juror = BatchJuror(self.predictions, self._outputs)
        finding = yield from in_mode(on_other_kernels(juror.judge(units), self._device), self._mode)
        return finding.reason

    def probes(self, unit: int, keys: Sequence[bytes]) -> Generator[None, None, tuple[bytes, ...]]:
        """Return one probe per key for a finished unit."""
        check_finished([unit], self._units)
        yield
        with kernels_of(self._mode):
            return self.predictions.probes(self._checked.order.first_batch + unit - 1, keys)

    def _restore(self, outputs: Array) -> int:
        """Copy the results of earlier sessions into `outputs`, and return how many batches they cover."""
        batches = self._checked.order.first_batch
        earlier_outputs = self._earlier_outputs
        if (saved := self._saved_outputs.read()) is not None:
            batches = saved[0]
            earlier_outputs = self._checked.read(saved[1], saved[0])
        if earlier_outputs is not None:
            outputs[: len(earlier_outputs)] = earlier_outputs
        return batches

    def _predict(self, units: int, *, interruptible: bool = False) -> Generator[BatchDone | None, None, WorkDone]:
        checked = self._checked
        order = self._checked.order
        outputs = empty_outputs(checked.form)
        end = order.first_batch + units
        fault = False
        done_count = restored_count = min(end, self._restore(outputs))
        report_timer = ReportTimer()
        start_s = time.monotonic()
        next_batch = done_count
        results = Readback[int](self._device)
        while done_count < next_batch or (next_batch < end and not self._stop_reason):
            if next_batch < end and not self._stop_reason:
                try:
                    with INTERRUPTION.allowed(interruptible):
                        batch_outputs = self.predictions.outputs(next_batch)
                    results.put(next_batch, [batch_outputs])
                    next_batch += 1
                except Interrupted:
                    self._stop_reason = REASON
                except OrderAtFault as error:
                    self._stop_reason = str(error)
                    fault = True
            ready_batches = results.take(wait=next_batch == end or bool(self._stop_reason))
            for batch, (values,) in ready_batches:
                outputs[checked.rows(batch)] = array_of(values)
                done_count = batch + 1
            if ready_batches and self._saved_outputs.is_due(checked.result_bytes):
                finished_outputs = outputs[: checked.rows(done_count - 1).stop]
                self._saved_outputs.write(done_count, write_tensors({OUTPUTS: finished_outputs}))
            batch_us = round(1e6 * (time.monotonic() - start_s) / max(1, done_count - restored_count))
            yield (
                BatchDone(done_count, 0, (), batch_us, 0)
                if ready_batches and (done_count == end or report_timer.progress_due())
                else None
            )
        outputs = self._outputs = outputs[: checked.rows(done_count - 1).stop if done_count else 0]
        self._tree = checked.tree(outputs)
        result = write_tensors({OUTPUTS: outputs})
        if done_count > restored_count:
            self._saved_outputs.write(done_count, result)
        self._units = done_count - order.first_batch
        return WorkDone(self._units, self._tree.root, b"", result, fault, self._stop_reason if done_count < end else "")
