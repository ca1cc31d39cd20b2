"""The trial: a worker tries an order's first unit on its device before it binds itself on the chain.

It learns how long a unit takes, whether the device repeats its bits, and whether jurors could judge the order. The
buyer waits only so long (`ranking.attempt_ms`), so the trial plans by a deadline, a value of `time.monotonic`. Whether
a GPU agrees with a CPU is not asked here, but once for each node and version.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator
from contextlib import suppress
from dataclasses import dataclass, replace

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from ...protocol.dead_steps import dead_step
from ...protocol.errors import DeviceFailed, OrderAtFault
from ...protocol.limits.trade import LONG_STEP_MFLOP, LONG_STEP_UNITS, REFERENCE_MFLOP_PER_S
from ...protocol.ports.compute import TrialResult
from ...protocol.tree import state_hash
from ..device.description import CPU
from ..device.gradients import count_active, flatten, gradients_of
from ..judging.perturbation import REPETITIONS
from ..judging.rule import can_be_judged, why_unverifiable
from ..kernels.registry import kernels_for
from ..steps.computation import Computation
from ..steps.layout import bytes_of, hash_pieces
from ..steps.model import State
from ..steps.order import (
    checkpoint_bytes,
    held_out_batches,
    judged_bytes,
    memory_bytes,
    priced_step_mflop,
    step_mflop,
    work_mflop,
)
from ..steps.unequal_steps import step_to_time
from ..steps.validation import batch_metrics, validation_batches

TIMED_RUNS = 2  # after the warm-up; one only for a long unit, or above TIMING_SHARE of the time that is left
LONG_UNIT_S = 0.4  # from this duration on, one run times a unit well enough
TIMING_SHARE = 0.2
BINDING_S = 4.0  # of the buyer's patience, for starting the contract on the chain
PERTURBED_COST = 3.0  # of a gradient whose operands are perturbed, in plain steps
PERTURBED_MIN = 2  # that a deadline cannot take away
PERTURBED_FREE_S = 2.0  # perturbed runs that fit into this time are done even if fewer were asked for
CPU_CONFIRMATION_MAX_S = 60.0
LATER_STEPS = 3  # that a CPU tries after the first one
LATER_STEPS_MAX_S = 0.25  # of a first step, for that: beside a longer one they would cost too much time and memory
SLOWER_TIMES = 3  # from which on a later step is slower, and not only disturbed
EARLY_COST_MAX = 2  # times the mean, that the steps up to any point may cost
EARLY_COST_SLACK = 32  # mean steps beyond that, which shuffled batches of unequal length do not reach


@dataclass(frozen=True, slots=True)
class UnitTime:
    """Of the quickest run. `device_s` leaves out the time that other programs had the CPU; `wall_s` does not."""

    device_s: float
    wall_s: float

    def perturbed_runs(self, deadline: float, requested: int = REPETITIONS) -> int:
        """How many perturbed runs to do: more than `requested` if they are quick, and fewer if the deadline is near.

        Time is left for the two plain runs that they may be compared with.
        """
        if not requested:
            return 0
        wanted = max(requested, PERTURBED_FREE_S / (PERTURBED_COST * self.wall_s))
        units = (deadline - BINDING_S - time.monotonic()) / self.wall_s - 2
        return int(min(REPETITIONS, wanted, max(PERTURBED_MIN, units / PERTURBED_COST)))


def time_unit(unit: Callable[[], object], device: torch.device, deadline: float) -> Generator[None, None, UnitTime]:
    """Run `unit` once to warm up, then time it. It returns a digest of what it computed, which also waits for the
    device. Raises DeviceFailed when two digests differ."""
    clock = clock_of(device)
    device_s = math.inf
    wall_s = math.inf
    expected = unit()
    for _ in range(TIMED_RUNS):
        yield
        began = clock()
        began_wall = time.monotonic()
        if unit() != expected:
            raise DeviceFailed("this machine is not bitwise deterministic, so its work could not be verified")
        device_s = min(device_s, clock() - began)
        wall_s = min(wall_s, time.monotonic() - began_wall)
        if device_s > LONG_UNIT_S or wall_s > TIMING_SHARE * (deadline - time.monotonic()):
            break
    return UnitTime(device_s, max(wall_s, 1e-6))


def _time_other_unit(
    unit: Callable[[], object], device: torch.device, deadline: float, first: UnitTime
) -> Generator[None, None, float]:
    """The device seconds of a unit of another shape. After a long `first` step, a CPU needs no second warm-up."""
    if device != CPU or first.device_s <= LONG_UNIT_S:
        return (yield from time_unit(unit, device, deadline)).device_s
    yield
    clock = clock_of(device)
    start_s = clock()
    unit()
    return clock() - start_s


def fault_on_cpu(unit: Callable[[], object], unit_mflop: float, deadline: float) -> str:
    """After a GPU has failed at a unit: why the CPU cannot compute it either, or empty if it can or has no time to try.
    A GPU reports an order's bad index just as it reports its own failures."""
    if unit_mflop / REFERENCE_MFLOP_PER_S < min(CPU_CONFIRMATION_MAX_S, (deadline - time.monotonic()) / 2):
        try:
            unit()
        except OrderAtFault as fault:
            return str(fault)
    return ""


def try_training(
    compute: Computation, device: torch.device, deadline: float, perturbed_runs: int = REPETITIONS
) -> Generator[None, None, TrialResult]:
    """The trial of a training. Raises DeviceFailed when this machine cannot do it.

    With 0 `perturbed_runs`, as for a job without a jury, it does not check whether jurors could verify the order.
    """
    checked = compute.checked
    order = compute.order
    devices = 1 if compute.other_ranks is None else order.ranks
    sizes = TrialResult(0, compute.layout.state_bytes, work_mflop(checked), "", judged_bytes(checked))
    sizes = replace(sizes, saved_bytes=len(order.saved_steps()) * checkpoint_bytes(checked.program))
    first_gradient: dict[str, Tensor] = {}

    def first_step() -> bytes:
        first_gradient.clear()  # the step needs its memory
        first_gradient.update(compute.gradient(compute.first, order.first_step))
        return _leaf_of(compute, first_gradient, order.first_step, order.reference_entries or 0)

    try:
        step = yield from time_unit(first_step, device, deadline)
        if device != CPU:  # VRAM is scarcer than the time of one more step
            first_gradient.clear()
        unit_s = step.device_s
        if checked.program.other_shapes:  # steps differ: time an expensive one, which also needs more memory
            costs = step_mflop(checked)
            priced = priced_step_mflop(checked)
            long_step = LONG_STEP_UNITS * priced + LONG_STEP_MFLOP if order.data_format else 0
            if why := why_front_loaded(costs, priced, long_step):
                return replace(sizes, objection=why)
            timed = step_to_time(costs) if order.data_format else int(costs.argmax())
            dearest = order.first_step + timed
            dearest_s = unit_s
            if dearest != order.first_step:
                dearest_s = yield from _time_other_unit(lambda: _leaf_after(compute, dearest), device, deadline, step)
            unit_s = dearest_s * priced / float(costs[timed])
            if costs[0] <= costs.mean():  # a cheap step shows the overhead that does not shrink with the batch
                unit_s = max(unit_s, min(step.device_s, dearest_s))
        if device == CPU and step.wall_s < LATER_STEPS_MAX_S:
            unit_s = yield from _time_later_steps(compute, unit_s, deadline)
        if batches := validation_batches(compute):  # each step's share of them; repr, because a metric may be NaN
            batch_s = yield from _time_other_unit(
                lambda: repr(batch_metrics(compute, compute.first, 0)), device, deadline, step
            )
            unit_s += batch_s * held_out_batches(checked) / min(devices, batches) / order.units
    except OrderAtFault as fault:
        return replace(sizes, objection=str(fault))
    except DeviceFailed:
        unit_mflop = sizes.work_mflop / order.units
        if device != CPU and (
            why := fault_on_cpu(lambda: _first_unit(Computation(checked, CPU)), unit_mflop, deadline)
        ):
            return replace(sizes, objection=why)
        raise
    runs = replace(step, wall_s=devices * step.wall_s).perturbed_runs(deadline, perturbed_runs)
    as_juror = compute.on_one_device()
    clear = not runs or (yield from can_be_judged(as_juror, order.first_step, compute.first, 0, runs, first_gradient))
    against = "" if clear else why_unverifiable(order.precision, "step")
    return replace(sizes, unit_ms=max(1, round(1_000 * unit_s)), objection=against, memory_bytes=memory_bytes(checked))


def why_front_loaded(costs: NDArray[np.float64], priced: float = 0, long_step: float = 0) -> str:
    """The reason to decline steps of these costs, or nothing. Every step is paid alike, so a buyer could put the
    expensive ones first and cancel the rest.

    A step is paid as `priced`, by default the mean. One step that costs up to `long_step` may come at any time.
    """
    priced = priced or float(costs.mean())
    spent = np.cumsum(costs) / priced
    excess = spent - EARLY_COST_MAX * np.arange(1, len(costs) + 1)
    if excess.max() <= EARLY_COST_SLACK + long_step / priced:
        return ""
    steps = int(excess.argmax()) + 1
    times = spent[steps - 1] / steps
    return f"its first {steps} steps cost {times:.1f} times the mean, but all steps are paid alike: shuffle the batches"


def _time_later_steps(compute: Computation, unit_s: float, deadline: float) -> Generator[None, None, float]:
    """The time of a step soon after the first, if that is much longer than `unit_s`. A CPU computes subnormal numbers
    many times more slowly. What a later step fails at is no objection: the work is paid up to there."""
    order = compute.order
    clock = clock_of(CPU)
    state = compute.first

    def advance(before: State, step: int) -> State:
        return compute.update(before, compute.gradient(before, step), step)

    costs = step_mflop(compute.checked)
    with suppress(OrderAtFault):
        for step in range(order.first_step, order.first_step + min(order.units, 1 + LATER_STEPS)):
            if costs[step - order.first_step] > EARLY_COST_MAX * costs.mean():
                continue  # It is slow by its size, which the price includes.
            yield
            began = clock()
            before, state = state, advance(state, step)
            if (took_s := clock() - began) > TIMING_SHARE * (deadline - time.monotonic()):
                return max(unit_s, took_s)
            if took_s > SLOWER_TIMES * unit_s:
                began = clock()
                advance(before, step)
                if (took_s := min(took_s, clock() - began)) > SLOWER_TIMES * unit_s:
                    return took_s
    return unit_s


def first_leaf(compute: Computation) -> bytes:
    """Do the first step and hash its state and gradient. Raises OrderAtFault if it fails or is dead."""
    return _leaf_after(compute, compute.order.first_step, compute.order.reference_entries or 0)


def _leaf_after(compute: Computation, step: int, reference: int = 0) -> bytes:
    return _leaf_of(compute, compute.gradient(compute.first, step), step, reference)


def _leaf_of(compute: Computation, found: State, step: int, reference: int) -> bytes:
    state = state_hash(compute.layout.hashes(compute.update(compute.first, found, step)))
    gradients = gradients_of(found)
    dead = dead_step(step, count_active(gradients), reference) if reference else None
    if dead and not compute.has_no_items(compute.first, step):
        raise dead
    if (kernels := kernels_for(compute.device)) is not None:
        return state + bytes(bytes_of(kernels.blake3([flatten(gradients)])))
    return state + hash_pieces(map(bytes_of, gradients), 1)


def _first_unit(compute: Computation) -> None:
    compute.gradient(compute.first, compute.order.first_step)
    if validation_batches(compute):
        batch_metrics(compute, compute.first, 0)


def clock_of(device: torch.device) -> Callable[[], float]:
    """Wall time for a GPU. For a CPU, the CPU time of the calling thread, which takes part in every operator.

    That is the wall time of an idle machine, however well the step uses the other threads.
    """
    return time.thread_time if device.type == "cpu" else time.monotonic
