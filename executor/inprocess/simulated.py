"""The port Compute without a computation: states that follow from one another by hashes, with real trees and proofs.

A machine takes `unit_s` for a unit of one batch, and claims, shows and judges as a real one does. Its data may break
an order on the way (`broken_data`), and it may lie (`Misbehavior`). Replays and, for an order with a `Workload`, steps,
uploads and judging take the time that `costs.py` gives them. For simulated worlds, tests, and trying a network.
"""

from __future__ import annotations

import math
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from hashlib import sha256, shake_256

import trio
from msgspec import UNSET

from ...protocol.contract.statements import pool_id
from ...protocol.envelope import codec
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import ExecutionFailed, LocalError
from ...protocol.limits.shared import MICRO, SPEC_MAX_BYTES
from ...protocol.limits.trade import STEPS_CHECKED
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
from ...protocol.probe import PROBE_BINS, PROBE_BYTES
from ...protocol.slots import DeviceSlot
from ...protocol.tree import LOSS_BYTES, STATE, Part, PartHashes, ShownState, Tree, leaf_hash, part_hash
from ...protocol.units import Buffer
from ..data.mapped import bytes_of
from .costs import STATES_SHOWN, Hardware, StoredStates, Uplink, Workload, workload_in

POOL = pool_id("float32")
STATE_SIZES = 256, 16, 0, 4
STATE_BYTES = sum(STATE_SIZES)
REFERENCE_ENTRIES = 64
REPORTS, REPORT_MOST_S = 8, 60.0  # of one order, about; of a long one more, each with a checkpoint
_LOST = bytes(32)
"""Weights that no step changes any more: every step from there is right, and dead."""
_BROKEN = b"broken in unit "
Emit = Callable[[BatchDone], Awaitable[None]]
Says = Callable[[JudgingTask], Awaitable[Finding]]


@dataclass(frozen=True, slots=True)
class Misbehavior:
    """What a worker does wrong, in each instalment: units count from the instalment's start. Its states before and
    after a false unit are as they should be."""

    false_units: frozenset[int] = frozenset()
    false_share: float = 0.0  # of all units, others in each order
    jumps: bool = False  # the first unit leads to a state in which all others are right, and dead
    costs: float = 1.0  # the share of the time that is left to spend
    quits: int = 0  # units after which it claims what it has, and leaves the rest to others; 0: none
    hides: Callable[[int], bool] = lambda leaf: False
    other_result: bool = False
    faulty_hardware: bool = False  # the false units are not on purpose, so the worker's recheck finds them

    def next_to(self, weights: bytes, order: bytes, unit: int) -> bytes:
        """What the worker says that a unit leads to."""
        if self.jumps:
            return _LOST
        lot = int.from_bytes(sha256(order + unit.to_bytes(4, "big")).digest()[:4], "big") if self.false_share else 0
        if unit in self.false_units or lot < self.false_share * 2**32:
            return sha256(weights + b"lie").digest()
        return _step(weights)


HONEST = Misbehavior()


def _step(weights: bytes) -> bytes:
    """What a unit really leads to."""
    return weights if weights == _LOST else sha256(weights).digest()


def states(order: bytes, units: int, lies: Misbehavior = HONEST, first: bytes = b"") -> list[bytes]:
    """The weights at each leaf, 32 bytes. They begin with `first` where the order goes on from an earlier one."""
    found = [first or sha256(order).digest()]
    for unit in range(1, units + 1):
        found.append(lies.next_to(found[-1], order, unit))
    return found


def validation_at(step: int) -> int:
    """The validation loss after a step, scale 10^6."""
    return int.from_bytes(sha256(step.to_bytes(4, "big")).digest()[:2], "big")


def parts_of(weights: bytes) -> dict[Part, bytes]:
    """A whole state, of STATE_BYTES in all."""
    return {Part.WEIGHTS: weights * 8, Part.MOMENTS: weights[:16], Part.SQUARES: b"", Part.BUFFERS: weights[16:20]}


def gradient_at(weights: bytes) -> bytes:
    """Of the unit that begins with these weights."""
    return (_LOST if weights == _LOST else sha256(weights + b"gradient").digest()) * 8


def probe_at(weights: bytes, key: bytes) -> bytes:
    """Of the unit that begins with these weights."""
    return struct.pack(f"<{PROBE_BINS}f", *(byte - 127.5 for byte in shake_256(weights + key).digest(PROBE_BINS)))


def hashes_of(weights: bytes, before: bytes = b"") -> PartHashes:
    """Of a whole state, and of the unit that led there from the weights `before`."""
    parts, step = parts_of(weights), (part_hash(gradient_at(before)), bytes(LOSS_BYTES)) if before else ()
    return PartHashes(*(part_hash(parts[part]) for part in STATE), *step)


def broken_data(unit: int) -> bytes:
    """Training data with which nobody can compute this unit, counted from the job's start."""
    return _BROKEN + str(unit).encode()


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


def _broken_unit(order: Order) -> int:
    """Counted from the order's start; below 1 if there is none."""
    spec = _decode(order)
    data = bytes(bytes_of(order.blobs.get(spec.train, b"")))
    return int(data.removeprefix(_BROKEN)) - spec.first_step if data.startswith(_BROKEN) else 0


def _first_weights(order: Order) -> bytes:
    spec = _decode(order)
    state = bytes(bytes_of(order.blobs.get(spec.first_state, b""))) if spec.first_step else b""
    return state[:32] if len(state) >= 32 else sha256(order.encoded).digest()


def _workload(order: Order) -> Workload | None:
    return workload_in(bytes(bytes_of(order.blobs.get(_decode(order).program, b""))))


def _decode(order: Order) -> TrainOrder:
    return codec.decode(order.encoded, TrainOrder, max_bytes=SPEC_MAX_BYTES)


@dataclass
class SimulatedWork:
    """A WorkSession."""

    compute: SimulatedCompute
    order: Order
    stopped: trio.Event = field(default_factory=trio.Event)
    tree: Tree | None = None
    weights: list[bytes] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.spec = _decode(self.order)
        self.workload = workload = _workload(self.order)
        hardware = self.compute.hardware
        batch_s = self.compute.unit_s if workload is None else hardware.step_s(workload.step_mflop, workload.precision)
        self.unit_s = batch_s * self.spec.accumulation / self.spec.ranks
        self._stored = StoredStates(1, 0)
        self._result_mb = 0.0  # that the buyer has still to fetch

    async def attempt(self) -> TrialResult:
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
        total, broken = min(units or self.spec.units, self.spec.units), _broken_unit(self.order)
        last, done = (broken - 1 if 0 < broken <= total else total), min(total, self._checkpoint)
        stretch, end = max(4, total // REPORTS), min(last, self.compute.lies.quits or last)
        stretch = min(stretch, max(4, int(REPORT_MOST_S / max(1e-9, self.unit_s))))
        while done < end and not self.stopped.is_set():
            every, first = self.spec.eval_steps, self.spec.first_step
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
        compute, unit_s = self.compute, self.unit_s * self.compute.lies.costs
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
        compute, weights = self.compute, self.weights
        for unit in units:
            await self._replay(unit - 1)
        await self._spend(compute.judging_s(self.workload) * len(units) / STEPS_CHECKED)
        false = (unit for unit in units if compute.lies.faulty_hardware and _step(weights[unit - 1]) != weights[unit])
        return next((f"unit {unit} is invalid" for unit in false), "")

    async def probes(self, unit: int, keys: Sequence[bytes]) -> tuple[bytes, ...]:
        """See the port."""
        await self._replay(unit - 1)
        await self._spend(self.unit_s / self.spec.accumulation)
        return tuple(probe_at(self.weights[unit - 1], key) for key in keys)

    async def _replay(self, leaf: int, *, gradient: bool = False) -> None:
        """Take as long as rebuilding a state does."""
        compute, unit_s = self.compute, self.unit_s * self.compute.lies.costs
        replay_s = await self._stored.open(leaf, unit_s)
        if gradient:
            replay_s += await self._stored.open_gradient(leaf, unit_s)
        compute.worked_s += replay_s
        compute.replayed_s += replay_s

    def _done(self, units: int, ended: str, *, fault: bool = False) -> WorkDone:
        self._stored = StoredStates(self.compute.hardware.checkpoint_spacing(self.workload, units, self.unit_s), units)
        self._result_mb = 0.0 if self.workload is None else self.workload.weights_mb
        self.weights = states(self.order.encoded, units, self.compute.lies, _first_weights(self.order))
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
        weights, before = self.weights[leaf], self.weights[leaf - 1] if leaf else b""
        parts = parts_of(weights) | {Part.GRADIENT: before and gradient_at(before)}
        return ShownState({part: parts.get(part, b"")}, hashes_of(weights, before), self.tree.proof(leaf))

    async def _upload(self) -> None:
        """Wait for as long as uploading a state takes. The buyer's result shares the line."""
        compute = self.compute
        if self.workload is not None:
            mb, self._result_mb = self.workload.juror_states_mb / STATES_SHOWN + self._result_mb, 0.0
            await compute.uplink.send(mb, compute.hardware.uplink_bytes_per_s)


class _Refused(Exception):
    """A juror's status and reason for a claim that it does not approve."""


async def _fetch(show: RevealState, leaf: int, *parts: Part) -> ShownState:
    if (shown := await show(leaf, parts)) is None:
        raise _Refused(ClaimStatus.UNAVAILABLE, f"the checkpoint of leaf {leaf} was not provided")
    return shown


async def _check_unit(order: Order, unit: int, show: RevealState) -> bytes:
    """Raises _Refused unless this unit is right, and was work. Returns the weights before it."""
    before = _first_weights(order)
    if unit > 1:
        before = bytes((await _fetch(show, unit - 1, Part.WEIGHTS)).parts[Part.WEIGHTS][:32])
    after = await _fetch(show, unit, Part.WEIGHTS, Part.GRADIENT)
    weights, gradient = bytes(after.parts[Part.WEIGHTS]), bytes(after.parts[Part.GRADIENT])
    if gradient != gradient_at(before) or _step(before) != weights[:32]:
        raise _Refused(ClaimStatus.INVALID, f"unit {unit} is invalid")
    if not any(gradient) and _decode(order).reference_entries != 0:
        raise _Refused(ClaimStatus.INVALID, f"unit {unit} is dead")
    return before


async def _check_claim(order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> bytes:
    """Raises _Refused. Returns the probe."""
    claim = task.claim
    if (await _fetch(show, 0, Part.BUFFERS)).hashes != hashes_of(_first_weights(order)):
        raise _Refused(ClaimStatus.INVALID, "it started from a different checkpoint")
    before = [await _check_unit(order, unit, show) for unit in task.drawn]
    if claim.fault is not UNSET and _broken_unit(order) != claim.units + 1:
        raise _Refused(ClaimStatus.INVALID, "the order does not fail at this unit")
    last = bytes((await _fetch(show, claim.units, Part.WEIGHTS)).parts[Part.WEIGHTS])
    if last != result:
        raise _Refused(ClaimStatus.INVALID, "the result does not match the final checkpoint")
    if last[:32] == _LOST:
        await _check_unit(order, claim.units, show)
    return probe_at(before[0], task.probe_key)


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
        try:
            probe = await _check_claim(order, task, result, show)
        except _Refused as refused:
            return Finding(*refused.args)
        return Finding(ClaimStatus.VALID, probe=probe, state_sizes=STATE_SIZES)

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
