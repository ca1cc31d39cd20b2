"""A simulated `Compute` port for simulations, tests and trying out a network.

A simulated machine computes the states of `hash_chain.py`, sleeping `unit_s` per batch, and claims, reveals and
verifies them like a real one. An order can be made to fail (`broken_data`), and a worker can cheat (`Misbehavior`).
`costs.py` gives the duration of replays and, for orders with a `Workload`, of trials, steps, uploads and
verification. `device.py` adds the faults of a real machine.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import trio

from ...protocol.early_stopping import after_evaluation
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import DeviceFailed, ExecutionFailed, LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import STEPS_CHECKED
from ...protocol.limits.verification import PERTURBED_RUNS_MAX, SLICED_FROM_BYTES
from ...protocol.messages.presence import ModelOffer
from ...protocol.order import TrainOrder
from ...protocol.pool_ids import pool_id
from ...protocol.ports.compute import (
    BatchDone,
    ClaimStatus,
    ComputeMode,
    Finding,
    JudgingTask,
    Order,
    RevealState,
    TrialResult,
    WorkDone,
)
from ...protocol.probe import PROBE_BYTES
from ...protocol.slots import SLOT_MEMORY_MIN_MB, DeviceSlot
from ...protocol.tree import Part, PartHashes, ShownState, Tree, leaf_hash
from ...protocol.units import Buffer
from ..data.mapped import bytes_of
from ..training.trial_plan import count_perturbed_runs
from .costs import STATES_SHOWN, Hardware, StoredStates, Uplink, Workload, carries_upload, workload_in
from .device import DEVICE_ERROR, Device, Process
from .hash_chain import (
    HONEST,
    STATE_BYTES,
    STATE_SIZES,
    Misbehavior,
    broken_unit,
    first_weights_of,
    gradient_at,
    hashes_of,
    judge_claim,
    next_weights,
    parts_of,
    probe_at,
    spec_of,
    states,
    validation_at,
)

POOL = pool_id("float32")
REFERENCE_ENTRIES = 64
REPORTS = 8  # approximate number of progress reports per order, each with a checkpoint
REPORT_INTERVAL_MAX_S = 60.0  # long orders report more often, to stay within this interval
Emit = Callable[[BatchDone], Awaitable[None]]
VerdictOverride = Callable[[JudgingTask], Awaitable[Finding]]


def simulated_order(
    steps: int, *, data: bytes = b"data", batches: int = 1, seed: int = 1, secret: bytes = bytes(32)
) -> tuple[TrainOrder, dict[str, bytes]]:
    """Build a simulated training order and its blobs. `batches` is the number of batches per step."""
    cid = cid_of(data)
    order = TrainOrder(
        program=cid,
        train=cid,
        first_state=cid,
        optimizer="sgd",
        learning_rate_nano=1,
        accumulation=batches,
        epochs=1,
        steps=steps,
        seed=seed,
        secret=secret,
    )
    return order, {cid: data}


def _workload(order: Order) -> Workload | None:
    return workload_in(bytes(bytes_of(order.blobs.get(spec_of(order).program, b""))))


def _memory_mb(workload: Workload | None) -> int:
    return SLOT_MEMORY_MIN_MB if workload is None else workload.memory_mb


@dataclass
class SimulatedWork:
    """A `WorkSession` that sleeps instead of computing. The port documents its methods."""

    compute: SimulatedCompute
    order: Order
    stopped: trio.Event = field(default_factory=trio.Event)
    tree: Tree | None = None
    weights: list[bytes] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.spec = spec_of(self.order)
        self.workload = workload = _workload(self.order)
        hardware = self.compute.hardware
        batch_s = self.compute.unit_s if workload is None else hardware.step_s(workload.step_mflop, workload.precision)
        self.unit_s = batch_s * self.spec.accumulation / self.spec.ranks
        self._stored = StoredStates(1, 0)
        self._result_mb = 0.0  # size of the result that the buyer has yet to download
        self.process = Process()
        self._is_plain = self.order.mode == ComputeMode.PLAIN

    @property
    def step_s(self) -> float:
        """The time that a unit really takes at the moment. `unit_s` is the time on a device without faults."""
        return self.compute.device.step_s(self.unit_s, self.order.mode)

    async def _load(self, mode: ComputeMode) -> None:
        """Load the model if necessary, and crash in the first step if the device cannot compute in `mode`."""
        device = self.compute.device
        await device.load(self.process, _memory_mb(self.workload))
        if mode in device.failing_modes:
            await self._spend(self.step_s)
            self.process.crash(DeviceFailed(DEVICE_ERROR))
        self.process.check_alive()

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        mode = max(self.order.mode, ComputeMode.NO_GRAPHS)  # A trial ends before a graph would be captured.
        await self._load(mode)
        step_s = self.compute.device.step_s(self.unit_s, mode)
        trial_s = step_s if self.workload is None else self._trial_s(self.workload, step_s, perturbed_runs)
        self.compute.tried_s += trial_s
        await self._spend(trial_s)
        state_bytes = STATE_BYTES if self.workload is None else self.workload.state_mb * MICRO
        memory_bytes = 0 if self.workload is None else self.workload.memory_mb * MICRO
        return TrialResult(round(1_000 * step_s), state_bytes, work_mflop=0, objection="", memory_bytes=memory_bytes)

    def _trial_s(self, workload: Workload, step_s: float, perturbed_runs: int) -> float:
        hardware = self.compute.hardware
        remaining_s = trio.current_effective_deadline() - trio.current_time()
        timing_s = hardware.timing_runs(self.order, step_s, remaining_s) * step_s
        one_device_s = self.spec.ranks * step_s
        runs = count_perturbed_runs(one_device_s, remaining_s - timing_s, perturbed_runs)
        return timing_s + hardware.trial_checks(self.order, workload, runs) * one_device_s

    def stop(self) -> None:
        self.stopped.set()

    async def work(self, emit: Emit, units: int = 0) -> WorkDone:
        """Simulate the units, waking only to report progress, so that long jobs are cheap to simulate."""
        await self._load(self.order.mode)
        total = min(units or self.spec.units, self.spec.units)
        failing_unit = broken_unit(self.order)
        last = failing_unit - 1 if 0 < failing_unit <= total else total
        done_count = min(total, self._checkpoint)
        end = min(last, self.compute.lies.quits or last)
        plateau = self.spec.plateau
        while done_count < end and not self.stopped.is_set():
            if self.spec.stops_early(plateau, self.spec.first_step + done_count):
                break
            self.compute.device.disk.check_room()
            report_units = max(4, min(total // REPORTS, int(REPORT_INTERVAL_MAX_S / max(1e-9, self.step_s))))
            eval_steps = self.spec.eval_steps
            first = self.spec.first_step
            done_count += await self._compute(
                min(
                    report_units,
                    end - done_count,
                    eval_steps - (first + done_count) % eval_steps if eval_steps else end,
                ),
                done_count,
            )
            self._save_checkpoint(done_count)
            evaluates = eval_steps and ((first + done_count) % eval_steps == 0 or first + done_count == self.spec.steps)
            step = first + done_count
            if eval_steps and step % eval_steps == 0 and self.spec.patience:
                plateau = after_evaluation(plateau, step, validation_at(step))
            validation = (validation_at(step),) if evaluates else None
            step_us = max(1, round(MICRO * self.step_s))
            await emit(BatchDone(step, 0, (5,), step_us, 1, validation, plateau=plateau or None))
        if self.spec.stops_early(plateau, self.spec.first_step + done_count):
            return self._finish(done_count, str(plateau))
        if done_count == last < total:
            return self._finish(done_count, "a label does not exist", fault=True)
        return self._finish(done_count, "" if done_count == total else "stopped on request")

    @property
    def _checkpoint(self) -> int:
        """The number of units that earlier sessions of this job have checkpointed in a mode with the same bits."""
        has_same_bits = self._is_plain == (self.order.job in self.compute.plain_checkpoints)
        return self.compute.checkpoints.get(self.order.job, 0) if has_same_bits else 0

    def _save_checkpoint(self, units: int) -> None:
        compute = self.compute
        if units > self._checkpoint:
            compute.device.disk.check_room()
        if self.order.job:
            if not self._checkpoint:
                compute.corrupt_units.pop(self.order.job, None)
                compute.plain_checkpoints.discard(self.order.job)
            if self._is_plain:
                compute.plain_checkpoints.add(self.order.job)
            compute.checkpoints[self.order.job] = units

    def _corrupt_checkpoint(self) -> None:
        """Make the latest checkpoint wrong, so that a worker that resumes from it delivers false weights."""
        if self._checkpoint:
            self.compute.corrupt_units[self.order.job] = self._checkpoint

    async def _compute(self, units: int, done_count: int) -> int:
        """Sleep for `units` units, or until stopped, and return how many were completed."""
        compute = self.compute
        unit_s = self.step_s * self.compute.lies.costs
        if done_count < compute.dies_at <= done_count + units:
            await self._spend((compute.dies_at - done_count) * unit_s)
            compute.dies_at *= compute.dies_always
            raise ExecutionFailed("the process died")
        start_s = trio.current_time()
        try:
            with self.process.running(), trio.move_on_after(units * unit_s):
                await self.stopped.wait()
        except DeviceFailed:
            self._corrupt_checkpoint()
            raise
        spent_s = trio.current_time() - start_s
        if self.stopped.is_set() and unit_s:
            units = min(units, math.ceil(spent_s / unit_s))
            await trio.sleep(units * unit_s - spent_s)
        compute.worked_s += units * unit_s
        return units

    async def _spend(self, seconds: float) -> None:
        self.compute.worked_s += seconds
        with self.process.running():
            await trio.sleep(seconds)

    async def repeat(self, units: int) -> WorkDone:
        await self._load(self.order.mode)
        await self._spend(max(0, units - self._checkpoint) * self.step_s * self.compute.lies.costs)
        self._save_checkpoint(max(units, self._checkpoint))
        return self._finish(units, "")

    async def recheck(self, units: Sequence[int]) -> str:
        """Detect units that faulty hardware got wrong. A deliberate cheater reports nothing."""
        compute = self.compute
        weights = self.weights
        for unit in units:
            await self._recheck(unit)
        wrong_units = (
            unit for unit in units if compute.lies.faulty_hardware and next_weights(weights[unit - 1]) != weights[unit]
        )
        return next((f"unit {unit} is invalid" for unit in wrong_units), "")

    async def _recheck(self, unit: int) -> None:
        """Sleep for as long as replaying a step and checking it would take."""
        compute = self.compute
        await self._replay(unit - 1)
        if self.workload is None:
            return await self._spend(compute.judging_s(None) / STEPS_CHECKED)
        is_sliced = self.workload.state_mb * MICRO > SLICED_FROM_BYTES
        await self._replay(unit, gradient=not is_sliced)
        if is_sliced:  # Only slices of this gradient are kept, and jurors ask for other ones.
            compute.replayed_s += self.step_s
            await self._spend(self.step_s)
        await self._spend(compute.device.slowdown * compute.hardware.recheck_s(self.workload))

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        await self._replay(unit - 1)
        await self._spend(self.step_s / self.spec.accumulation)
        return tuple(probe_at(self.weights[unit - 1], key) for key in keys)

    async def _replay(self, leaf: int, *, gradient: bool = False) -> None:
        """Sleep for as long as rebuilding the state at `leaf` would take."""
        compute = self.compute
        unit_s = self.step_s * self.compute.lies.costs
        with self.process.running():
            replay_s = await self._stored.open(leaf, unit_s)
            if gradient:
                replay_s += await self._stored.open_gradient(leaf, unit_s)
        compute.worked_s += replay_s
        compute.replayed_s += replay_s

    def _finish(self, units: int, stop_reason: str, *, fault: bool = False) -> WorkDone:
        spacing = self.compute.hardware.checkpoint_spacing(self.workload, units, self.unit_s)
        self._stored = StoredStates(spacing, units, has_state_before_last=not stop_reason)
        self._result_mb = 0.0 if self.workload is None else self.workload.weights_mb
        lies = self.compute.lies
        if corrupt_unit := self.compute.corrupt_units.get(self.order.job):
            lies = replace(lies, false_units=lies.false_units | {corrupt_unit})
        self.weights = states(self.order.encoded, units, lies, first_weights_of(self.order))
        self.tree = Tree(list(map(leaf_hash, map(self._hashes, self.weights, [b"", *self.weights]))))
        result = b"rubbish" if self.compute.lies.other_result else self.weights[-1] * 8
        return WorkDone(
            units,
            self.tree.root,
            b"",
            result,
            fault,
            stop_reason,
            reference_entries=REFERENCE_ENTRIES,
            units_after_checkpoints=self._stored.units_after_checkpoints(),
        )

    def _hashes(self, weights: bytes, before: bytes) -> PartHashes:
        return hashes_of(weights, before, is_plain=self._is_plain)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        state = await self.copy(leaf, part)
        if carries_upload(leaf, part):
            await self._upload()
        return state

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """Return one part of a state, after the time that rebuilding it would take."""
        await trio.lowlevel.checkpoint()
        compute = self.compute
        if self.tree is None or compute.lies.hides(leaf):
            raise LocalError("the simulated worker withholds this checkpoint")
        await self._replay(leaf, gradient=part is Part.GRADIENT and self.workload is not None)
        weights = self.weights[leaf]
        before = self.weights[leaf - 1] if leaf else b""
        parts = parts_of(weights) | {Part.GRADIENT: before and gradient_at(before)}
        return ShownState({part: parts.get(part, b"")}, self._hashes(weights, before), self.tree.proof(leaf))

    async def _upload(self) -> None:
        """Sleep for the upload of a state, and of the buyer's result if that is still pending."""
        compute = self.compute
        if self.workload is not None:
            mb = self.workload.juror_states_mb / STATES_SHOWN + self._result_mb
            self._result_mb = 0.0
            await compute.uplink.send(mb, compute.hardware.uplink_bytes_per_s)


@dataclass
class SimulatedCompute:
    """One simulated machine, which implements the `Compute` port.

    `says` overrides its findings as a juror. Its worker process dies in unit `dies_at`: once, or every time with
    `dies_always`.
    """

    unit_s: float = 1.0
    judge_s: float = 2.0
    memory_mb: int = 64_000
    lies: Misbehavior = HONEST
    says: VerdictOverride | None = None
    dies_at: int = 0
    dies_always: bool = False
    judged: int = 0
    worked_s: float = 0.0
    judged_s: float = 0.0
    hardware: Hardware = field(default_factory=Hardware)
    uplink: Uplink = field(default_factory=Uplink)
    replayed_s: float = 0.0  # the part of `worked_s` spent on replays
    tried_s: float = field(default=0.0, kw_only=True)  # the part of `worked_s` spent on trials
    judged_core_s: float = 0.0  # CPU time for verification, in addition to the device time `judged_s`
    checkpoints: dict[bytes, int] = field(default_factory=dict)  # units on disk, by job
    sessions: int = 0  # number of open sessions
    device: Device = field(default_factory=Device)
    plain_checkpoints: set[bytes] = field(default_factory=set)  # the jobs whose checkpoints the plain mode wrote
    corrupt_units: dict[bytes, int] = field(default_factory=dict)  # a wrong unit in the checkpoints, by job
    _unmeasured_slot: tuple[Hardware, int, DeviceSlot] | None = field(default=None, init=False)

    pools = (POOL,)

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        # A node reads this ten times a second during an auction.
        if self._unmeasured_slot is None or self._unmeasured_slot[:2] != (self.hardware, self.memory_mb):
            self._unmeasured_slot = self.hardware, self.memory_mb, self.hardware.slot(self.memory_mb)
        return (self.device.measure(self._unmeasured_slot[2]),)

    @property
    def description(self) -> dict[str, str]:
        return {"device": self.hardware.kind, "memory_mb": str(self.memory_mb), "sandbox": "simulated"}

    def offers(self) -> tuple[ModelOffer, ...]:
        """Return no offers, since a simulated machine serves no language models."""
        return ()

    def prepare(self, within_s: float = 0.0) -> None:
        """Do nothing, since there is no process to warm up."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        self.checkpoints = {job: units for job, units in self.checkpoints.items() if not is_obsolete(job)}
        self.plain_checkpoints.intersection_update(self.checkpoints)
        self.corrupt_units = {job: unit for job, unit in self.corrupt_units.items() if job in self.checkpoints}

    def _new_session(self, order: Order) -> SimulatedWork:
        return SimulatedWork(self, order)

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[SimulatedWork]:
        await trio.lowlevel.checkpoint()
        self.sessions += 1
        try:
            session = self._new_session(order)
            with self.device.hosting(session.process):
                yield session
        finally:
            self.sessions -= 1

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        self.judged += 1
        if self.says is not None:
            return await self.says(task)
        process = Process()
        with self.device.hosting(process), process.running():
            await self.device.load(process, _memory_mb(_workload(order)))
            return await self._verify(order, task, result, show)

    async def _verify(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        workload = _workload(order)
        judge_s = self.judging_s(workload)
        self.judged_s += judge_s
        self.judged_core_s += self.hardware.judging_core_s(workload)
        await trio.sleep(judge_s)
        return await judge_claim(order, task, result, show)

    def judging_s(self, workload: Workload | None) -> float:
        """Return the device time for verifying STEPS_CHECKED units."""
        return self.device.slowdown * (self.judge_s if workload is None else self.hardware.judging_s(workload))


def fixed_verdict(status: ClaimStatus) -> VerdictOverride:
    """Build a lazy juror that returns `status` for every claim without checking it, so its probe is wrong."""

    async def judge(task: JudgingTask) -> Finding:
        await trio.lowlevel.checkpoint()
        if status is ClaimStatus.VALID:
            return Finding(status, probe=bytes(PROBE_BYTES), state_sizes=STATE_SIZES)
        return Finding(status, "so I say")

    return judge
