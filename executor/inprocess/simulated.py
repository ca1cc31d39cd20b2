"""The port Compute without a computation: machines that take their time over the states of `hash_chain.py`.

A machine takes `unit_s` for a unit of one batch, and claims, shows and judges as a real one does. Its data may break
an order on the way (`broken_data`), and it may lie (`Misbehavior`). Replays and, for an order with a `Workload`, steps,
uploads and judging take the time that `costs.py` gives them. For simulated worlds, tests, and trying a network.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import trio

from ...protocol.contract.statements import pool_id
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import STEPS_CHECKED
from ...protocol.limits.verification import PERTURBED_RUNS_MAX
from ...protocol.messages.presence import ModelOffer
from ...protocol.order import TrainOrder
from ...protocol.ports.compute import (
    BatchDone,
    ClaimStatus,
    Finding,
    JudgingTask,
    Order,
    RevealState,
    TrialResult,
    WorkDone,
)
from ...protocol.probe import PROBE_BYTES
from ...protocol.slots import DeviceSlot
from ...protocol.tree import Part, ShownState, Tree, leaf_hash
from ...protocol.units import Buffer
from ..data.mapped import bytes_of
from .costs import STATES_SHOWN, Hardware, StoredStates, Uplink, Workload, workload_in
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
REPORTS, REPORT_MOST_S = 8, 60.0  # of one order, about; of a long one more, each with a checkpoint
Emit = Callable[[BatchDone], Awaitable[None]]
Says = Callable[[JudgingTask], Awaitable[Finding]]


def simulated_order(
    steps: int, *, data: bytes = b"data", batches: int = 1, seed: int = 1, secret: bytes = bytes(32)
) -> tuple[TrainOrder, dict[str, bytes]]:
    """A training for such machines, and its blobs. `batches` make one step."""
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


@dataclass
class SimulatedWork:
    """A WorkSession."""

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
        self._result_mb = 0.0  # that the buyer has still to fetch

    async def attempt(self, perturbed_runs: int = PERTURBED_RUNS_MAX) -> TrialResult:
        """See the port."""
        await self._spend(self.unit_s)
        state_bytes = STATE_BYTES if self.workload is None else self.workload.state_mb * MICRO
        memory_bytes = 0 if self.workload is None else self.workload.memory_mb * MICRO
        return TrialResult(
            round(1_000 * self.unit_s), state_bytes, work_mflop=0, objection="", memory_bytes=memory_bytes
        )

    def stop(self) -> None:
        """See the port."""
        self.stopped.set()

    async def work(self, emit: Emit, units: int = 0) -> WorkDone:
        """See the port. Wakes to report only, so that a unit costs next to nothing."""
        total = min(units or self.spec.units, self.spec.units)
        broken = broken_unit(self.order)
        last = broken - 1 if 0 < broken <= total else total
        done = min(total, self._checkpoint)
        stretch = max(4, total // REPORTS)
        end = min(last, self.compute.lies.quits or last)
        stretch = min(stretch, max(4, int(REPORT_MOST_S / max(1e-9, self.unit_s))))
        while done < end and not self.stopped.is_set():
            every = self.spec.eval_steps
            first = self.spec.first_step
            done += await self._compute(
                min(stretch, end - done, every - (first + done) % every if every else end), done
            )
            self._keep(done)
            evaluates = every and ((first + done) % every == 0 or first + done == self.spec.steps)
            await emit(BatchDone(first + done, 0, (5,), 1, 1, (validation_at(first + done),) if evaluates else None))
        if done == last < total:
            return self._done(done, "a label does not exist", fault=True)
        return self._done(done, "" if done == total else "stopped on request")

    @property
    def _checkpoint(self) -> int:
        """Units that an earlier session of this job has left on the disk."""
        return self.compute.checkpoints.get(self.order.job, 0)

    def _keep(self, units: int) -> None:
        if self.order.job:
            self.compute.checkpoints[self.order.job] = units

    async def _compute(self, units: int, done: int) -> int:
        """Some units, or fewer when we are told to stop: how many are done."""
        compute = self.compute
        unit_s = self.unit_s * self.compute.lies.costs
        if done < compute.dies_at <= done + units:
            await self._spend((compute.dies_at - done) * unit_s)
            compute.dies_at *= compute.dies_always
            raise ExecutionFailed("the process died")
        began = trio.current_time()
        with trio.move_on_after(units * unit_s):
            await self.stopped.wait()
        spent_s = trio.current_time() - began
        if self.stopped.is_set() and unit_s:
            units = min(units, math.ceil(spent_s / unit_s))
            await trio.sleep(units * unit_s - spent_s)
        compute.worked_s += units * unit_s
        return units

    async def _spend(self, seconds: float) -> None:
        self.compute.worked_s += seconds
        await trio.sleep(seconds)

    async def repeat(self, units: int) -> WorkDone:
        """See the port."""
        await self._spend(max(0, units - self._checkpoint) * self.unit_s * self.compute.lies.costs)
        self._keep(max(units, self._checkpoint))
        return self._done(units, "")

    async def recheck(self, units: Sequence[int]) -> str:
        """See the port. A liar's recheck finds nothing."""
        compute = self.compute
        weights = self.weights
        for unit in units:
            await self._replay(unit - 1)
        await self._spend(compute.judging_s(self.workload) * len(units) / STEPS_CHECKED)
        false = (
            unit for unit in units if compute.lies.faulty_hardware and next_weights(weights[unit - 1]) != weights[unit]
        )
        return next((f"unit {unit} is invalid" for unit in false), "")

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """See the port."""
        await self._replay(unit - 1)
        await self._spend(self.unit_s / self.spec.accumulation)
        return tuple(probe_at(self.weights[unit - 1], key) for key in keys)

    async def _replay(self, leaf: int, *, gradient: bool = False) -> None:
        """Take as long as rebuilding a state does."""
        compute = self.compute
        unit_s = self.unit_s * self.compute.lies.costs
        replay_s = await self._stored.open(leaf, unit_s)
        if gradient:
            replay_s += await self._stored.open_gradient(leaf, unit_s)
        compute.worked_s += replay_s
        compute.replayed_s += replay_s

    def _done(self, units: int, ended: str, *, fault: bool = False) -> WorkDone:
        self._stored = StoredStates(self.compute.hardware.checkpoint_spacing(self.workload, units, self.unit_s), units)
        self._result_mb = 0.0 if self.workload is None else self.workload.weights_mb
        self.weights = states(self.order.encoded, units, self.compute.lies, first_weights_of(self.order))
        self.tree = Tree(list(map(leaf_hash, map(hashes_of, self.weights, [b"", *self.weights]))))
        result = b"rubbish" if self.compute.lies.other_result else self.weights[-1] * 8
        return WorkDone(units, self.tree.root, b"", result, fault, ended, reference_entries=REFERENCE_ENTRIES)

    async def show(self, leaf: int, part: Part, slices: bytes = b"") -> ShownState:
        """See the port."""
        shown = await self.copy(leaf, part)
        if part is not Part.GRADIENT:  # its bytes count with those of the state
            await self._upload()
        return shown

    async def copy(self, leaf: int, part: Part) -> ShownState:
        """See the port. Takes as long as rebuilding the state does."""
        await trio.lowlevel.checkpoint()
        compute = self.compute
        if self.tree is None or compute.lies.hides(leaf):
            raise LocalError("the simulated worker withholds this checkpoint")
        await self._replay(leaf, gradient=part is Part.GRADIENT and self.workload is not None)
        weights = self.weights[leaf]
        before = self.weights[leaf - 1] if leaf else b""
        parts = parts_of(weights) | {Part.GRADIENT: before and gradient_at(before)}
        return ShownState({part: parts.get(part, b"")}, hashes_of(weights, before), self.tree.proof(leaf))

    async def _upload(self) -> None:
        """Wait for as long as uploading a state takes. The buyer's result shares the line."""
        compute = self.compute
        if self.workload is not None:
            mb = self.workload.juror_states_mb / STATES_SHOWN + self._result_mb
            self._result_mb = 0.0
            await compute.uplink.send(mb, compute.hardware.uplink_bytes_per_s)


@dataclass
class SimulatedCompute:
    """One machine. `says` replaces its findings as a juror; `dies_at` is a unit in which its process dies, once unless
    `dies_always`."""

    unit_s: float = 1.0
    judge_s: float = 2.0
    memory_mb: int = 64_000
    lies: Misbehavior = HONEST
    says: Says | None = None
    dies_at: int = 0
    dies_always: bool = False
    judged: int = 0
    worked_s: float = 0.0
    judged_s: float = 0.0
    hardware: Hardware = field(default_factory=Hardware)
    uplink: Uplink = field(default_factory=Uplink)
    replayed_s: float = 0.0  # of `worked_s`
    judged_core_s: float = 0.0  # of a CPU core, beside `judged_s` of the device
    checkpoints: dict[bytes, int] = field(default_factory=dict)  # units on disk, by job
    sessions: int = 0  # that are open

    pools = (POOL,)

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        """See the port."""
        return (self.hardware.slot(self.memory_mb),)

    @property
    def description(self) -> dict[str, str]:
        """See the port."""
        return {"device": self.hardware.kind, "memory_mb": str(self.memory_mb), "sandbox": "simulated"}

    def offers(self) -> tuple[ModelOffer, ...]:
        """None."""
        return ()

    def prepare(self) -> None:
        """Nothing to warm up."""

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """See the port."""
        self.checkpoints = {job: units for job, units in self.checkpoints.items() if not is_obsolete(job)}

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[SimulatedWork]:
        """See the port."""
        await trio.lowlevel.checkpoint()
        self.sessions += 1
        try:
            yield SimulatedWork(self, order)
        finally:
            self.sessions -= 1

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        """See the port."""
        self.judged += 1
        if self.says is not None:
            return await self.says(task)
        workload = _workload(order)
        judge_s = self.judging_s(workload)
        self.judged_s += judge_s
        self.judged_core_s += self.hardware.judging_core_s(workload)
        await trio.sleep(judge_s)
        return await judge_claim(order, task, result, show)

    def judging_s(self, workload: Workload | None) -> float:
        """For how long the device checks STEPS_CHECKED units."""
        return self.judge_s if workload is None else self.hardware.judging_s(workload)


def fixed_verdict(status: ClaimStatus) -> Says:
    """A juror who says the same of every claim, without a look. So its probe is wrong."""

    async def say(task: JudgingTask) -> Finding:
        await trio.lowlevel.checkpoint()
        if status is ClaimStatus.VALID:
            return Finding(status, probe=bytes(PROBE_BYTES), state_sizes=STATE_SIZES)
        return Finding(status, "so I say")

    return say
