"""The worker's training loop, which commits to every step and can reveal any state afterwards.

Each step's weights, optimizer state, gradient and loss are hashed into a leaf of a Merkle tree (`protocol/tree.py`),
whose root goes into the worker's claim for payment. Only some states are kept as checkpoints, and `Trainer.show`
replays from one of them to a step that a juror asks for.

The generators yield events, or None as a sign of life, so the same code runs in a sandboxed process or in the caller's.
Training ends early if it is stopped, if its `patience` runs out, or if the job itself is at fault: its next step fails,
or is "dead", with almost no gradient. The steps before that can still be claimed.

The loop only launches kernels. A step's leaf, metrics and faults arrive a few steps later, from a `StepRecorder`.
"""

from __future__ import annotations

import math
import operator
import os
import struct
import time
from collections.abc import Collection, Generator, Iterable
from dataclasses import dataclass

from blake3 import blake3
from msgspec import UNSET

from ...protocol.dead_steps import WARNING_STEPS, DeadStep, dead_steps_warning, is_dead, sparse_batch
from ...protocol.early_stopping import after_evaluation
from ...protocol.errors import DeviceFailed, DiskFull, LocalError, OrderAtFault
from ...protocol.limits.shared import PROGRESS_INTERVAL_MS
from ...protocol.loss_curve import to_micro
from ...protocol.ports.compute import SavedCheckpoint
from ...protocol.tree import STATE, Part, PartHashes, ShownState, part_hash, state_hash
from ..device.gradients import count_active, gradients_of
from ..device.notices import Notice
from ..device.plain_kernels import plain_kernels
from ..program.interruption import INTERRUPTION, REASON, Interrupted
from .checkpoints import Checkpoints, Scratch
from .computation import Computation, StepGradient
from .events import (
    EpochDone,
    EvaluationStarted,
    Event,
    Leaves,
    StartEvaluated,
    StepProgress,
    StepsStarted,
    TrainingOutcome,
)
from .model import State
from .recorder import StepRecord, open_recorder
from .replay import Replay, gradient_bytes, gradients_to_keep, pieces_of, rebuild
from .restart_checkpoints import RestartCheckpoints
from .step_journal import StepDigest, StepJournal, journal_bytes
from .validation import evaluate

FINAL_EVALUATION_TIMEOUT_S = 20.0  # validation time after a stop, when the deadline may be a minute away


@dataclass(frozen=True, slots=True)
class TriedStep:
    """An order's first step, as its trial has computed it."""

    gradient: StepGradient
    duration_s: float


class Trainer:
    """Trains one order, keeping up to `bytes_max` bytes of checkpoints in `file` or in a temporary file.

    A named file outlives the process. In that case the step journal is written to it too, and training resumes from the
    latest checkpoint in it. Without `has_jury`, few checkpoints are written, so revealing an early state is slow.
    Gradients that jurors may request are kept in `spare_ram_bytes`; see `gradients_to_keep`.
    """

    def __init__(
        self,
        computation: Computation,
        *,
        bytes_max: int,
        file: int | None = None,
        has_jury: bool = True,
        spare_ram_bytes: int = 0,
    ) -> None:
        self._spare_ram_bytes = spare_ram_bytes
        self._checkpoints_type = Checkpoints if has_jury else RestartCheckpoints
        self._computation = computation
        self._order = computation.order
        self._journal = StepJournal(file, self._order.units) if file is not None and os.fstat(file).st_nlink else None
        self._scratch = Scratch(bytes_max, file, 0 if self._journal is None else self._journal.size)
        self.replay: Replay | None = None
        self._stop_reason = ""
        self._plateau = self._order.plateau
        self._progress: tuple[Checkpoints, _StepLog] | None = None
        self._evaluation_deadline_s = math.inf
        self._last_evaluation: tuple[int, tuple[int, ...]] = -1, ()

    def stop(self, reason: str) -> None:
        """End the training after the steps that are already launched."""
        self._stop_reason = reason or "stopped"
        self._evaluation_deadline_s = min(self._evaluation_deadline_s, time.monotonic() + FINAL_EVALUATION_TIMEOUT_S)

    def saved_checkpoint(self) -> SavedCheckpoint | None:
        """Return the location of the latest checkpoint whose steps are also in the journal."""
        if self._journal is None or self._progress is None:
            return None
        (checkpoints, log) = self._progress
        size = self._computation.layout.state_bytes
        if (location := checkpoints.locate(log.journaled_step)) is None:
            return None
        step, offset = location
        return SavedCheckpoint(step, offset, size, journal_bytes(step - self._order.first_step), self._journal.size)

    def train(
        self, units: int | None = None, *, repeating: bool = False, tried: TriedStep | None = None
    ) -> Generator[Event | None, None, TrainingOutcome]:
        """Train to the end of the order, or for at most `units` steps, and return the outcome.

        Set `repeating` to reproduce steps that were already claimed. No step is then interrupted, and validation is
        skipped. A first step that was `tried` is not computed again. A fault of the machine raises DiskFull or
        ExecutionFailed, and never gives a shorter outcome.
        """
        order = self._order
        compute = self._computation
        end = order.steps if units is None else min(order.steps, order.first_step + units)
        step = order.first_step
        layout = compute.layout
        if self._journal is not None and self._scratch.bytes_max < self._scratch.start + layout.state_bytes:
            raise DiskFull(f"there is no room for a checkpoint of {math.ceil(layout.state_bytes / 1e6)} MB")
        report_timer = ReportTimer()
        on_cpu = compute.device.type == "cpu"
        checkpoints = self._checkpoints_type(
            self._scratch,
            first_step=step,
            units=end - step,
            state_bytes=layout.state_bytes,
            on_cpu=on_cpu,
            pinned=order.saved_steps(step, end - step),
            elapsed_s=0.0 if tried is None else tried.duration_s,
        )
        state = compute.new_first()
        log = _StepLog(step, state_hash(layout.hashes(state)), self._journal)
        self._progress = checkpoints, log
        step = yield from self._recover(checkpoints, log, end)
        if step > order.first_step:
            del state
            state = yield from rebuild(compute, checkpoints, step)
            # The earlier process may have died or been paused during this evaluation.
            if compute.evaluates_after(step) and not repeating:
                yield from self._evaluate_as_scheduled(step, state)
        evaluates_start = step == 0 and order.validation is not None and not repeating and not self._stop_reason
        if evaluates_start:
            yield StartEvaluated((yield from self._evaluate(step, state)))
        attempt = tried.gradient if tried is not None and step == order.first_step else None
        del tried
        refusal: OrderAtFault | None = None
        kept_gradients: dict[int, memoryview] = {}
        keep_after = end - gradients_to_keep(compute, end - step, self._spare_ram_bytes)
        with (
            open_recorder(compute, checkpoints, self._reference(log)) as recorder,
            compute.batches.prefetching(),
            compute.graphed(end - step),
        ):
            yield StepsStarted()
            # A stop during the first evaluation still leaves one step to claim.
            while step < end and (not self._stop_reason or (evaluates_start and step == 0)) and log.fault is None:
                try:
                    with INTERRUPTION.allowed(not repeating):  # forward, backward and clipping: `state` is only read
                        attempt = attempt or compute.attempt(state, step)
                    recorder.release_state()
                    state = compute.update(state, attempt.tensors, step, inplace=True)
                except OrderAtFault as error:
                    refusal = error
                    break
                except Interrupted:
                    self._stop_reason = REASON
                    break
                step += 1
                recorder.record(step, state, attempt)  # leaf, faults, and a checkpoint if one is due
                if step > keep_after:
                    kept_gradients[step] = gradient_bytes(attempt)
                attempt = None  # the next step needs the gradients' memory
                evaluation_due = compute.evaluates_after(step)
                log.extend(recorder.take(wait=evaluation_due))
                if report_timer.progress_due() or evaluation_due:
                    yield from log.flush_events(compute)
                if evaluation_due and log.fault is None and not repeating:
                    yield from self._evaluate_as_scheduled(step, state)
            log.extend(recorder.take(wait=True))
        fault = log.fault or refusal  # a fault reported by the recorder precedes the step that torch rejected
        if fault is not None:
            step = log.step
            del state
            is_sparse = isinstance(fault, DeadStep) and self._was_dead_at_first(log)
            self._stop_reason = str(sparse_batch(step) if is_sparse else fault)
            state = yield from self._state_before_fault(checkpoints, log)
        checkpoints.end(step, lambda: pieces_of(layout, state))
        yield from log.flush_events(compute)
        due = self._stop_reason or step == order.steps or compute.evaluates_after(step)
        metrics = (yield from self._evaluate(step, state)) if due and not repeating else None
        self.replay = Replay(compute, checkpoints, log.leaves, log.digests, kept_gradients)
        weights = compute.deliver(state)
        units = len(log.digests)
        reference = self._reference(log) or 0
        stop_reason = self._stop_reason if step < end else ""
        return TrainingOutcome(
            units, step, self.replay.root, weights, metrics, stop_reason, fault is not None, reference
        )

    def _reference(self, log: _StepLog) -> int | None:
        """Return the reference count for dead steps: the order's, or else the first step's once that is known."""
        if self._order.reference_entries is not UNSET:
            return self._order.reference_entries
        return log.digests[0].reference_entries if log.digests else None

    def _was_dead_at_first(self, log: _StepLog) -> bool:
        """Return whether the next step is dead with the untrained weights too, so that its batch is the cause."""
        compute = self._computation
        if self._order.first_step or self._order.optimizer_steps or not log.digests:
            return False
        try:
            gradient = compute.gradient(compute.new_first(), log.step)
        except OrderAtFault:
            return False
        return is_dead(count_active(gradients_of(gradient)), self._reference(log) or 0)

    def _recover(self, checkpoints: Checkpoints, log: _StepLog, end: int) -> Generator[Event | None, None, int]:
        """Restore `log` up to an earlier process's latest checkpoint, at most to `end`, and return that step."""
        first = self._order.first_step
        layout = self._computation.layout
        digests = self._journal.read() if self._journal is not None else []
        steps = dict(zip((digest.state for digest in digests), range(first + 1, end + 1), strict=False))

        def step_of(data: memoryview) -> int | None:
            hashes = []
            for size in map(layout.part_bytes, STATE):
                hashes.append(part_hash(data[:size], blake3.AUTO))
                data = data[size:]
            return steps.get(state_hash(PartHashes(*hashes)))

        step = (yield from checkpoints.recover(step_of)) if steps else first
        if recovered_steps := step - first:
            leaves = log.resume(digests[:recovered_steps])
            yield leaves
            (loss,) = struct.unpack("<f", digests[recovered_steps - 1].loss)
            epoch = self._computation.epoch_of(step - 1)
            yield StepProgress(step, epoch, (to_micro(loss),), losses=leaves.losses)
        return step

    def _state_before_fault(self, checkpoints: Checkpoints, log: _StepLog) -> Generator[None, None, State]:
        """Rebuild the last good state, which later steps have overwritten.

        A worker loses its deposit for a fault that jurors cannot reproduce. On a GPU the failing step is therefore run
        again on the plain kernels, and DeviceFailed is raised unless it fails again.
        """
        compute = self._computation
        state = yield from rebuild(compute, checkpoints, log.step)
        if compute.device.type == "cpu":
            return state
        if state_hash(compute.layout.hashes(state)) == (log.digests[-1].state if log.digests else log.leaves[0]):
            try:
                with plain_kernels():
                    gradient = compute.gradient(state, log.step)
                if is_dead(count_active(gradients_of(gradient)), self._reference(log) or 0):
                    return state
                compute.update(state, gradient, log.step)
            except OrderAtFault:
                return state
        raise DeviceFailed(
            f"step {log.step} was not finite or was dead on {compute.device}, and a second run gave other numbers"
        )

    def _evaluate_as_scheduled(self, step: int, state: State) -> Generator[Event | None, None, None]:
        """Report the evaluation that is due after `step`, and end the training if that exhausts its `patience`."""
        metrics = yield from self._evaluate(step, state)
        counted = self._order.evaluations_by(self._plateau.step) if self._plateau else 0
        if metrics and self._order.patience and self._order.evaluations_by(step) > counted:
            self._plateau = after_evaluation(self._plateau, step, metrics[0])
        if self._order.stops_early(self._plateau, step):
            self._stop_reason = str(self._plateau)
        yield EpochDone(self._computation.epoch_of(step - 1), metrics, self._plateau or None)

    def _evaluate(self, step: int, state: State) -> Generator[Event | None, None, tuple[int, ...]]:
        """Return the validation metrics, or an empty tuple if the order is at fault or a stop leaves no time.

        Jurors do not verify these metrics, so an invalid validation set must not lose the completed work.
        """
        if self._last_evaluation[0] == step:
            return self._last_evaluation[1]
        self._last_evaluation = step, ()
        if not self._computation.checked.validation_batches:
            return ()
        yield EvaluationStarted()
        notice = Notice("an evaluation was skipped", f"the job was stopped after step {step}", is_warning=False)
        evaluation = evaluate(self._computation, state)
        while time.monotonic() < self._evaluation_deadline_s and not INTERRUPTION.requested:
            if step == 0 and self._stop_reason:
                break
            try:
                next(evaluation)
            except StopIteration as stop:
                self._last_evaluation = step, stop.value
                return self._last_evaluation[1]
            except (OrderAtFault, LocalError) as error:
                notice = Notice("an evaluation was skipped", f"after step {step}, {error}")
                break
            yield None
        self._computation.notify(notice)
        return ()

    def show(self, step: int, parts: Collection[Part], slices: bytes = b"") -> Generator[None, None, ShownState]:
        """Reveal parts of a state after `train` has finished. See `Replay.show`."""
        assert self.replay is not None, "states can be revealed only after training"
        return self.replay.show(step, parts, slices)


class _StepLog:
    """The steps that are known to have succeeded, up to the first one that has not."""

    def __init__(self, step: int, leaf: bytes, journal: StepJournal | None) -> None:
        self.step = step
        self.leaves = [leaf]
        self._journal = journal
        self.digests: list[StepDigest] = []  # one per leaf after the first
        self.fault: OrderAtFault | None = None
        self.journaled_step = step
        self._reported = 0  # number of leaves already reported
        self._unreported: list[StepRecord] = []
        self._epoch = -1
        self._epoch_steps = 0
        self._epoch_sums = list[float]()
        self._dead_steps = 0  # in a row
        self._warning = ""

    def resume(self, digests: list[StepDigest]) -> Leaves:
        """Take over the first steps from an earlier process."""
        self.digests += digests
        self.leaves += [digest.leaf for digest in digests]
        self.step += len(digests)
        self._reported = len(self.leaves)
        self.journaled_step = self.step
        return Leaves(0, tuple(self.leaves), b"".join(digest.loss for digest in digests))

    def extend(self, records: Iterable[StepRecord]) -> None:
        for record in records:
            self.fault = self.fault or record.fault
            if self.fault is None:
                self.step = record.step
                self.digests.append(record.digest)
                self.leaves.append(record.digest.leaf)
                self._unreported.append(record)
                self._dead_steps = self._dead_steps + 1 if record.is_dead else 0
                if self._dead_steps == WARNING_STEPS and not self._warning:
                    self._warning = dead_steps_warning(record.step, WARNING_STEPS, record.metrics[0])

    def flush_events(self, compute: Computation) -> Generator[Event | None, None, None]:
        """Journal and yield the progress and leaves since the last call, or yield None if there are none."""
        records = self._unreported
        self._unreported = []
        first = self._reported
        self._reported = len(self.leaves)
        for record in records:
            if (epoch := compute.epoch_of(record.step - 1)) != self._epoch:
                self._epoch = epoch
                self._epoch_steps = 0
                self._epoch_sums = [0.0] * len(record.metrics)
            self._epoch_steps += 1
            self._epoch_sums = list(map(operator.add, self._epoch_sums, record.metrics))
        losses = b"".join(record.digest.loss for record in records)
        if records and self._journal is not None:
            self._journal.write(len(self.leaves) - len(records), self.digests[-len(records) :])
            self.journaled_step = self.step
        if records:
            means = tuple(to_micro(total / self._epoch_steps) for total in self._epoch_sums)
            metrics = tuple(map(to_micro, records[-1].metrics))
            yield StepProgress(self.step, self._epoch, metrics, means, losses, self._warning)
        yield Leaves(first, tuple(self.leaves[first:]), losses) if first < len(self.leaves) else None


class ReportTimer:
    """Limits the rate of progress reports."""

    def __init__(self) -> None:
        self._reported = float("-inf")

    def progress_due(self) -> bool:
        now = time.monotonic()
        due = now - self._reported >= PROGRESS_INTERVAL_MS / 1000
        self._reported = now if due else self._reported
        return due
