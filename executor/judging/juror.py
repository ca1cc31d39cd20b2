"""What one juror does with a claim: it asks for states, judges steps, and comes to one answer.

A generator, so that whoever drives it decides how states are fetched. It yields what it asks for and is sent what was
shown, or None if nothing was; it also yields None to show that it is alive, and is sent None. Everything shown is held
against the claim before it is used. What does not fit it counts as not shown: then there is nothing to sign.

Of a state above SLICED_FROM_BYTES it fetches the weights before a step, and of all else a sample: see `sampling.py`.
"""

from __future__ import annotations

import math
import random
from collections.abc import Generator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import Enum
from functools import partial
from typing import TypeVar, cast

from msgspec import UNSET
from torch import Tensor

from ...protocol.dead_steps import JUROR_FLOOR, ROUNDING_MARGIN, dead_step
from ...protocol.envelope.cid import cid_of
from ...protocol.errors import OrderAtFault, RemoteError
from ...protocol.evidence.slices import check_slices
from ...protocol.limits.verification import SLICED_FROM_BYTES
from ...protocol.tree import HASHED, STATE, Part, PartHashes, ShownState
from ..device.gradients import count_active, gradients_of
from .arithmetic import of_kinds
from .perturbation import failures
from .port import OrderPort, State, TrainingPort
from .rule import StepFinding, attempt_gradient, judge_gradient
from .sampling import Sample, SampledTraining, draw_slices, spans_of
from .update import check_update


@dataclass(frozen=True, slots=True)
class ClaimedSteps:
    """What a worker has bound itself to, as far as a juror needs it. Raises RemoteError if it contradicts itself."""

    order: OrderPort
    root: bytes
    units: int  # steps done: leaves from 0 to `units` lie under the root
    weights: str  # CID of the weights that it delivers
    fault: bool = False  # it says that nobody can do the next step, or that it is dead
    draw: bytes = b""  # the draw's seed, which nobody knew at the claim: all jurors choose alike by it
    reference_entries: int = 0  # the reference for dead steps by which it has worked

    def __post_init__(self) -> None:
        if not 1 <= self.units <= self.order.units - self.fault:
            raise RemoteError(f"the order has fewer than {self.units + self.fault} units")

    def step_of_leaf(self, leaf: int) -> int:
        """How many steps of the training are done at `leaf`."""
        return self.order.first_step + leaf


@dataclass(frozen=True, slots=True)
class StateQuery:
    """Parts of the state after `step` steps of the whole training; no part at all for its hashes and their proof."""

    step: int
    parts: tuple[Part, ...]
    slices: bytes = b""  # see `protocol/evidence/slices.py`; empty: the parts whole


class Verdict(Enum):
    """What a juror can say."""

    RIGHT = "right"
    FALSE = "false"
    NOT_SHOWN = "not shown"
    UNCLEAR = "cannot be judged"  # no step is false, and one cannot be judged
    INCONCLUSIVE = "inconclusive"  # no step is false, and one lies just beyond a limit of bf16


@dataclass(frozen=True, slots=True)
class Judgement:
    """`reason` is for people. `unit` is the one that it is about."""

    verdict: Verdict
    reason: str = ""
    unit: int | None = None
    probe: bytes = b""  # of a claim that is right


T = TypeVar("T")
Asking = Generator[StateQuery | None, ShownState | None, T]
Work = Asking[Judgement]
_COMPUTED_FROM = Part.WEIGHTS, Part.BUFFERS  # all that a gradient needs
_DEAD = "it is dead: it has a gradient for under a tenth as many weights as the job's first step"
_LOW, _HIGH = 0.9, 1.1
"""Times the threshold for active entries. Each count errs in the worker's favour, since an order could put all entries
right at the threshold."""


def judge_claim(
    compute: TrainingPort, claimed: ClaimedSteps, drawn: Sequence[int], *, seed: int, probe_key: bytes = b""
) -> Work:
    """Judge the `drawn` units and both ends of the claim. `seed` is the juror's own secret.

    No other unit is drawn in the place of one that cannot be judged: a worker could make all its faked steps so."""
    juror = _Juror(compute, claimed, seed, {drawn[0]: probe_key} if drawn and probe_key else {})
    try:
        yield from juror.check_ends(drawn)
        for unit in drawn:
            yield from juror.check_unit(unit)
        if claimed.fault:
            yield from juror.check_unit(claimed.units, must_be_clear=False)
            yield from juror.check_failure()
    except _Settled as settled:
        return settled.judgement
    return juror.doubt or Judgement(Verdict.RIGHT, probe=juror.probe)


def judge_units(compute: TrainingPort, claimed: ClaimedSteps, units: Sequence[int], *, seed: int) -> Work:
    """Judge these units as drawn ones, and nothing else of the claim: a worker's check of its own work."""
    juror = _Juror(compute, claimed, seed, {})
    try:
        for unit in units:
            yield from juror.check_unit(unit)
    except _Settled as settled:
        return settled.judgement
    return juror.doubt or Judgement(Verdict.RIGHT)


class _Settled(Exception):
    """There is nothing left to look at."""

    def __init__(self, judgement: Judgement) -> None:
        self.judgement = judgement


class _Juror:
    """One claim under judgement. It keeps no state in memory between two checks."""

    def __init__(self, compute: TrainingPort, claimed: ClaimedSteps, seed: int, probe_keys: dict[int, bytes]) -> None:
        self._probe_keys, self.probe = probe_keys, b""  # by unit
        self._compute = compute
        self._claimed = claimed
        self._rng = random.Random(seed)
        first = compute.new_first()
        self._spans = spans_of(first)
        self._device = next(iter(first.values())).device
        self._sliced = sum(value.nbytes for value in first.values()) > SLICED_FROM_BYTES
        self._moments = tuple(part for part in STATE[1:3] if of_kinds(first, part.value))
        self._first_gradient: State | None = None
        """Kept from the check of the reference if it is small, in case the first step is drawn too."""
        self._findings: dict[int, StepFinding] = {}
        stated = claimed.order.reference_entries
        self._reference = claimed.reference_entries if stated is UNSET else stated
        """The reference for dead steps that the worker is bound to."""
        self._floor = JUROR_FLOOR * self._reference
        self.doubt: Judgement | None = None
        """The first reason not to approve the claim. It counts only if no step is false."""

    def _seed(self) -> int:
        return self._rng.getrandbits(60)

    def _fetch(
        self, leaf: int, parts: tuple[Part, ...], sample: Sample | None = None
    ) -> Asking[tuple[PartHashes, dict[str, Tensor]]]:
        """Ask for a state, or a sample of it, and hold it against its leaf."""
        claimed = self._claimed
        step = self._claimed.step_of_leaf(leaf)
        shown = yield StateQuery(step, parts, b"" if sample is None else sample.request)
        if shown is None:
            raise _Settled(Judgement(Verdict.NOT_SHOWN, f"the checkpoint after step {step} was not provided"))
        state: dict[str, Tensor] = {}
        try:
            (shown if sample is None else replace(shown, parts={})).check(claimed.root, claimed.units + 1, leaf)
            for part in parts:
                data = shown.parts.get(part, b"")
                if sample is None:
                    state |= self._compute.layout.read(part, data)
                else:
                    state |= sample.read(part, *check_slices(data, sample.request, shown.hashes.of(part)))
        except RemoteError as error:
            raise _Settled(Judgement(Verdict.NOT_SHOWN, f"the checkpoint after step {step}: {error}")) from None
        return shown.hashes, state

    def _state(self, leaf: int, parts: tuple[Part, ...] = STATE, sample: Sample | None = None) -> Asking[State]:
        """Parts of the state at a leaf, whole or sampled. The first state is the order's."""
        if leaf:
            return (yield from self._fetch(leaf, parts, sample))[1]
        first = of_kinds(self._compute.new_first(), "".join(part.value for part in parts))
        return first if sample is None else sample.of(first)

    def _doubt(self, verdict: Verdict, reason: str, unit: int) -> None:
        self.doubt = self.doubt or Judgement(verdict, reason, unit)

    def _take_probe(self, unit: int, before: State) -> None:
        """While the state before the unit is at hand. A step that fails here is not approved anyway."""
        if (key := self._probe_keys.pop(unit, None)) is not None:
            with suppress(OrderAtFault):
                (self.probe,) = self._compute.probes(before, self._claimed.step_of_leaf(unit - 1), [key])

    def _is_dead(self, gradient: State, floor: float) -> bool:
        return count_active(gradients_of(gradient), scale=_LOW, enough=floor) < floor

    def check_ends(self, drawn: Sequence[int]) -> Asking[None]:
        """The first leaf must be the order's first state, and the delivered weights those of the last leaf."""
        claimed = self._claimed
        compute = self._compute
        hashes, _ = yield from self._fetch(0, ())
        if hashes != compute.layout.hashes(compute.new_first()):
            raise _Settled(Judgement(Verdict.FALSE, "it started from a different checkpoint", 1))
        if claimed.order.reference_entries is UNSET:
            yield from self._check_reference()
        last = yield from self._state(claimed.units, STATE if claimed.order.also_deliver else _COMPUTED_FROM)
        if cid_of(compute.deliver(last)) != claimed.weights:
            reason = "the delivered weights do not match the final checkpoint"
            raise _Settled(Judgement(Verdict.FALSE, reason, claimed.units))
        if not self._floor or claimed.units in drawn:
            return
        # The delivered weights are here already, so they tell without a download whether the last step may be dead.
        last = of_kinds(last, "wb")
        gradient = attempt_gradient(compute, last, claimed.step_of_leaf(claimed.units - 1))
        is_suspect = gradient is None or self._is_dead(gradient, self._floor)
        del last, gradient
        if is_suspect:
            yield from self.check_unit(claimed.units, must_be_clear=False)

    def _check_reference(self) -> Asking[None]:
        """The claim's reference must be that of the first step: later instalments inherit it."""
        weights = yield from self._state(0, _COMPUTED_FROM)
        gradient = attempt_gradient(self._compute, weights, self._claimed.step_of_leaf(0))
        if gradient is None:
            return self._doubt(Verdict.UNCLEAR, "the first step fails when it is recomputed", 1)
        self._first_gradient = None if self._sliced else gradient
        least, most = (count_active(gradients_of(gradient), scale=scale) for scale in (_HIGH, _LOW))
        if not ROUNDING_MARGIN * least <= self._reference <= most / ROUNDING_MARGIN:
            reason = f"the first step has about {least} active gradient entries, and the claim says {self._reference}"
            self._doubt(Verdict.UNCLEAR, reason, 1)
        self._floor = max(self._floor, JUROR_FLOOR * least)

    def check_unit(self, unit: int, *, must_be_clear: bool = True) -> Asking[None]:
        """Judge the step between two leaves. One that was not drawn need not be clear: it adds no assurance, and the
        last step before a training diverges seldom is."""
        if unit not in self._findings:
            passed = self._sliced and (yield from self._sample_passes(unit))
            self._findings[unit] = StepFinding(0.0) if passed else (yield from self._judge_whole(unit))
        finding = self._findings[unit]
        reason = f"step {self._claimed.step_of_leaf(unit - 1)}: {finding.reason}"
        measured = f"{reason} ({finding.excess:.3g} times the limit)" if math.isfinite(finding.excess) else reason
        if finding.false:
            raise _Settled(Judgement(Verdict.FALSE, measured, unit))
        if finding.inconclusive:
            self._doubt(Verdict.INCONCLUSIVE, measured, unit)
        elif finding.unclear and (must_be_clear or finding.reason == _DEAD):
            self._doubt(Verdict.UNCLEAR, reason, unit)

    def _sample_passes(self, unit: int) -> Asking[bool]:
        claimed = self._claimed
        step = self._claimed.step_of_leaf(unit - 1)
        drawn = draw_slices(self._spans, claimed.draw + claimed.root + (unit - 1).to_bytes(4, "little"))
        sample = Sample(self._spans, drawn, self._device)
        weights = yield from self._state(unit - 1, _COMPUTED_FROM)
        self._take_probe(unit, weights)
        own = attempt_gradient(self._compute, weights, step)
        if own is None or self._is_dead(own, self._floor):
            return False
        own = sample.of(own)
        before = {**sample.of(weights), **(yield from self._state(unit - 1, self._moments, sample))}
        after = {**(yield from self._state(unit, (Part.WEIGHTS, *self._moments, Part.GRADIENT), sample))}
        after |= yield from self._state(unit, (Part.BUFFERS,))
        if check_update(self._compute.optimizer(step), before, after).false:
            return False
        compute = cast(TrainingPort, SampledTraining(self._compute, weights, sample))
        finding = yield from self._judge_gradient(compute, unit, before, after, own)
        return not (finding.false or finding.unclear or finding.inconclusive)

    def _judge_whole(self, unit: int) -> Asking[StepFinding]:
        step = self._claimed.step_of_leaf(unit - 1)
        before = yield from self._state(unit - 1)
        after = yield from self._state(unit, HASHED)
        if (update := check_update(self._compute.optimizer(step), before, after)).false:
            return update
        before, after = of_kinds(before, "wb"), of_kinds(after, "gb")  # the activations need the memory
        self._take_probe(unit, before)
        known = self._first_gradient if unit == 1 else None
        own = known or attempt_gradient(self._compute, before, step)
        # The worker has counted these very numbers, so rounding is no excuse. But it could add noise to them.
        shown_is_dead = self._is_dead(after, JUROR_FLOOR * self._reference)
        own_is_dead = own is not None and self._is_dead(own, max(1, self._floor))
        is_empty = own_is_dead and self._compute.has_no_items(before, step)
        if shown_is_dead and not is_empty:
            return StepFinding(math.inf, _DEAD)
        finding = yield from self._judge_gradient(self._compute, unit, before, after, own)
        if is_empty and finding.excess <= 1:  # half of nothing passes too, which makes no step unclear
            return StepFinding(finding.excess)
        if not finding.false and own_is_dead and self._floor:
            return StepFinding(finding.excess, _DEAD, unclear=True)
        return finding

    def _judge_gradient(
        self, compute: TrainingPort, unit: int, before: State, after: State, own: State | None
    ) -> Asking[StepFinding]:
        step = self._claimed.step_of_leaf(unit - 1)
        elsewhere = partial(self._taking_sides, compute, unit)
        return judge_gradient(compute, step, before, after, own, self._seed(), elsewhere)

    def _taking_sides(self, compute: TrainingPort, unit: int) -> Asking[TrainingPort]:
        """The same steps, where numbers near an edge fall as they did for the worker in this unit."""
        step = self._claimed.step_of_leaf(unit)
        shown = yield StateQuery(step, (Part.SIDES,))
        try:
            if shown is not None:
                return compute.taking(bytes(shown.parts.get(Part.SIDES, b"")))
            problem = "was not provided"
        except RemoteError as error:
            problem = str(error)
        raise _Settled(Judgement(Verdict.NOT_SHOWN, f"the activation masks of step {step - 1}: {problem}"))

    def check_failure(self) -> Asking[None]:
        """The step after the last one must fail or be dead here too, if need be with other rounding."""
        failed = self._claimed.step_of_leaf(self._claimed.units)
        state = yield from self._state(self._claimed.units)

        def attempt() -> None:
            gradient = self._compute.gradient(state, failed)
            active = count_active(gradients_of(gradient), scale=_HIGH)
            dead = dead_step(failed, int(ROUNDING_MARGIN * active), self._reference)
            if dead and not self._compute.has_no_items(state, failed):
                raise dead
            self._compute.update(state, gradient, failed)

        try:
            attempt()
        except OrderAtFault:
            return
        if not (yield from failures(attempt, self._seed())):
            reason = f"step {failed} does not fail, and the order is not at fault"
            raise _Settled(Judgement(Verdict.FALSE, reason, self._claimed.units))
