"""A worker's training: on from any state, leaf by leaf, with any of its states again afterwards.

Its generators yield events, and None where they merely show that they are alive, so the same code runs in a process of
its own and in the caller's. A training ends early when it is told to stop, or when the order is at fault: its next step
fails or is dead. What was done until then counts.

The loop only launches work. Leaves, metrics and faults of a step arrive some steps later, from a `StepRecorder`.
"""

from __future__ import annotations

import math
import operator
import os
import struct
import time
from collections.abc import Collection, Generator, Iterable

from blake3 import blake3
from msgspec import UNSET

from ...protocol.dead_steps import dead_step
from ...protocol.errors import CyxError, DeviceFailed, OrderAtFault
from ...protocol.limits.shared import PROGRESS_INTERVAL_MS
from ...protocol.ports.compute import SavedCheckpoint
from ...protocol.tree import STATE, Part, PartHashes, ShownState, part_hash, state_hash
from ..device.gradients import count_active, gradients_of
from ..program.interruption import INTERRUPTION, REASON, Interrupted
from .checkpoints import Checkpoints, Scratch
from .computation import Computation
from .events import EpochDone, Event, Leaves, StepProgress, TrainingOutcome
from .model import State
from .recorder import StepRecord, open_recorder
from .replay import Replay, gradient_bytes, gradients_to_keep, pieces_of, rebuild
from .step_journal import StepDigest, StepJournal, journal_bytes
from .validation import evaluate, to_micro

LAST_LOOK_S = 20.0  # for held-out examples, once it was told to stop: its deadline may be a minute away


class Trainer:
    """One order at work, with room for `bytes_max` bytes of checkpoints in `file`, or in a temporary one.

    A file that has a name outlives the process. Then the leaves are written to it too, and a training goes on from the
    latest checkpoint that it finds there.
    """

    def __init__(self, computation: Computation, *, bytes_max: int, file: int | None = None) -> None:
        self._computation = computation
        self._order = computation.order
        self._journal = StepJournal(file, self._order.units) if file is not None and os.fstat(file).st_nlink else None
        self._scratch = Scratch(bytes_max, file, 0 if self._journal is None else self._journal.size)
        self.replay: Replay | None = None
        self._stopped = ""
        self._progress: tuple[Checkpoints, _StepLog] | None = None
        self._looks_until_s = math.inf
        self._figures: tuple[int, tuple[int, ...]] = -1, ()

    def stop(self, reason: str) -> None:
        """End the training after the steps that are already launched."""
        self._stopped = reason or "stopped"
        self._looks_until_s = min(self._looks_until_s, time.monotonic() + LAST_LOOK_S)

    def saved_checkpoint(self) -> SavedCheckpoint | None:
        """The latest one whose leaves are in the file too."""
        if self._journal is None or self._progress is None:
            return None
        (checkpoints, log) = self._progress
        size = self._computation.layout.state_bytes
        if (found := checkpoints.locate(log.journaled_step)) is None:
            return None
        step, offset = found
        return SavedCheckpoint(step, offset, size, journal_bytes(step - self._order.first_step), self._journal.size)

    def train(
        self, units: int | None = None, *, repeating: bool = False
    ) -> Generator[Event | None, None, TrainingOutcome]:
        """From the first state to the end, or as far as it goes; only so many `units` if they are given.
        `repeating`: they were claimed before, so no interruption drops a step, and no validation runs."""
        order = self._order
        compute = self._computation
        end = order.steps if units is None else min(order.steps, order.first_step + units)
        step = order.first_step
        layout = compute.layout
        pace = ReportTimer()
        on_cpu = compute.device.type == "cpu"
        checkpoints = Checkpoints(
            self._scratch, first_step=step, units=end - step, state_bytes=layout.state_bytes, on_cpu=on_cpu,
            pinned=order.saved_steps(step, end - step),
        )  # fmt: skip
        state = compute.new_first()
        log = _StepLog(step, state_hash(layout.hashes(state)), self._journal)
        self._progress = checkpoints, log
        if (step := (yield from self._recover(checkpoints, log, end))) > order.first_step:
            del state
            state = yield from rebuild(compute, checkpoints, step)
            if order.eval_steps and compute.evaluates_after(step) and not repeating:  # it may have died in this one
                yield EpochDone(compute.epoch_of(step - 1), (yield from self._evaluate(step, state)))
        refusal: OrderAtFault | None = None
        kept_gradients: dict[int, memoryview] = {}
        keep_after = end - gradients_to_keep(compute)
        with (
            open_recorder(compute, checkpoints, self._reference(log)) as recorder,
            compute.batches.prefetching(),
            compute.graphed(end - step),
        ):
            while step < end and not self._stopped and log.fault is None:
                try:
                    with INTERRUPTION.allowed(not repeating):
                        attempt = compute.attempt(state, step)  # forward, backward and clipping: `state` is only read
                    recorder.release_state()
                    state = compute.update(state, attempt.tensors, step, inplace=True)
                except OrderAtFault as error:
                    refusal = error
                    break
                except Interrupted:
                    self._stopped = REASON
                    break
                step += 1
                recorder.record(step, state, attempt)  # leaf, faults, and a checkpoint if one is due
                if step > keep_after:
                    kept_gradients[step] = gradient_bytes(attempt)
                del attempt  # the next step needs the gradients' memory
                evaluates = compute.evaluates_after(step)
                log.extend(recorder.take(wait=evaluates))
                if pace.progress_due() or evaluates:
                    yield from log.news(compute)
                if evaluates and log.fault is None and not repeating:
                    yield EpochDone(compute.epoch_of(step - 1), (yield from self._evaluate(step, state)))
            log.extend(recorder.take(wait=True))
        fault = log.fault or refusal  # a step that was found late came before the one that torch refused
        if fault is not None:
            self._stopped = str(fault)
            step = log.step
            del state
            state = yield from self._state_before_fault(checkpoints, log)
        checkpoints.end(step, lambda: pieces_of(layout, state))
        yield from log.news(compute)
        due = self._stopped or step == order.steps or compute.evaluates_after(step)
        figures = (yield from self._evaluate(step, state)) if due and not repeating else None
        self.replay = Replay(compute, checkpoints, log.leaves, log.digests, kept_gradients)
        weights = compute.deliver(state)
        units = len(log.digests)
        reference = self._reference(log) or 0
        ended = self._stopped if step < end else ""
        return TrainingOutcome(units, step, self.replay.root, weights, figures, ended, fault is not None, reference)

    def _reference(self, log: _StepLog) -> int | None:
        """For dead steps: the order's, or that of the first step once it is done."""
        if self._order.reference_entries is not UNSET:
            return self._order.reference_entries
        return log.digests[0].reference_entries if log.digests else None

    def _recover(self, checkpoints: Checkpoints, log: _StepLog, end: int) -> Generator[Event | None, None, int]:
        """Fill `log` up to the latest checkpoint of an earlier process, but not beyond `end`; returns its step."""
        first = self._order.first_step
        layout = self._computation.layout
        digests = self._journal.read() if self._journal is not None else []
        steps = dict(zip((one.state for one in digests), range(first + 1, end + 1), strict=False))

        def step_of(data: memoryview) -> int | None:
            hashes = []
            for size in map(layout.part_bytes, STATE):
                hashes.append(part_hash(data[:size], blake3.AUTO))
                data = data[size:]
            return steps.get(state_hash(PartHashes(*hashes)))

        step = (yield from checkpoints.recover(step_of)) if steps else first
        if done := step - first:
            yield log.resume(digests[:done])
            (loss,) = struct.unpack("<f", digests[done - 1].loss)
            yield StepProgress(step, self._computation.epoch_of(step - 1), (to_micro(loss),))
        return step

    def _state_before_fault(self, checkpoints: Checkpoints, log: _StepLog) -> Generator[None, None, State]:
        """Rebuilds the last good state, which later steps have overwritten.

        A worker loses its deposit for a fault that jurors cannot reproduce, so a GPU must find it twice, or
        DeviceFailed is raised."""
        compute = self._computation
        state = yield from rebuild(compute, checkpoints, log.step)
        if compute.device.type == "cpu":
            return state
        if state_hash(compute.layout.hashes(state)) == (log.digests[-1].state if log.digests else log.leaves[0]):
            try:
                gradient = compute.gradient(state, log.step)
                if dead_step(log.step, count_active(gradients_of(gradient)), self._reference(log) or 0):
                    return state
                compute.update(state, gradient, log.step)
            except OrderAtFault:
                return state
        raise DeviceFailed(
            f"step {log.step} was not finite or was dead on {compute.device}, and a second run gave other numbers"
        )

    def _evaluate(self, step: int, state: State) -> Generator[None, None, tuple[int, ...]]:
        """Held-out metrics. No juror looks at them, so they must not cost the work either: where they fail, or are not
        there in time, there are none."""
        if self._figures[0] == step:
            return self._figures[1]
        self._figures, looking = (step, ()), evaluate(self._computation, state)
        while time.monotonic() < self._looks_until_s and not INTERRUPTION.requested:
            try:
                next(looking)
            except StopIteration as ended:
                self._figures = step, ended.value
                break
            except CyxError:
                break
            yield
        return self._figures[1]

    def show(self, step: int, parts: Collection[Part], slices: bytes = b"") -> Generator[None, None, ShownState]:
        """See `Replay.show`. Only after `train`."""
        assert self.replay is not None, "nothing is shown before all is done"
        return self.replay.show(step, parts, slices)


class _StepLog:
    """The steps that are known to have succeeded, up to the first one that has not."""

    def __init__(self, step: int, leaf: bytes, journal: StepJournal | None) -> None:
        self.step = step
        self.leaves = [leaf]
        self._journal = journal
        self.digests: list[StepDigest] = []  # of each leaf after the first
        self.fault: OrderAtFault | None = None
        self.journaled_step = step
        self._reported = 0  # leaves
        self._unreported: list[StepRecord] = []
        self._epoch = -1
        self._epoch_steps = 0
        self._epoch_sums = list[float]()

    def resume(self, digests: list[StepDigest]) -> Leaves:
        """Take over the first steps from an earlier process."""
        self.digests += digests
        self.leaves += [one.leaf for one in digests]
        self.step, self._reported = self.step + len(digests), len(self.leaves)
        self.journaled_step = self.step
        return Leaves(0, tuple(self.leaves), b"".join(one.loss for one in digests))

    def extend(self, records: Iterable[StepRecord]) -> None:
        for record in records:
            self.fault = self.fault or record.fault
            if self.fault is None:
                self.step = record.step
                self.digests.append(record.digest)
                self.leaves.append(record.digest.leaf)
                self._unreported.append(record)

    def news(self, compute: Computation) -> Generator[Event | None, None, None]:
        """The latest progress and the leaves since the last call; None if there are none."""
        records = self._unreported
        self._unreported = []
        first = self._reported
        self._reported = len(self.leaves)
        for record in records:
            if (epoch := compute.epoch_of(record.step - 1)) != self._epoch:
                self._epoch, self._epoch_steps, self._epoch_sums = epoch, 0, [0.0] * len(record.metrics)
            self._epoch_steps += 1
            self._epoch_sums = list(map(operator.add, self._epoch_sums, record.metrics))
        if records:
            means = tuple(to_micro(total / self._epoch_steps) for total in self._epoch_sums)
            yield StepProgress(self.step, self._epoch, tuple(map(to_micro, records[-1].metrics)), means)
        losses = b"".join(record.digest.loss for record in records)
        if records and self._journal is not None:
            self._journal.write(len(self.leaves) - len(records), self.digests[-len(records) :])
            self.journaled_step = self.step
        yield Leaves(first, tuple(self.leaves[first:]), losses) if first < len(self.leaves) else None


class ReportTimer:
    """When it is time to say something again."""

    def __init__(self) -> None:
        self._reported = float("-inf")

    def progress_due(self) -> bool:
        now = time.monotonic()
        due = now - self._reported >= PROGRESS_INTERVAL_MS / 1000
        self._reported = now if due else self._reported
        return due
