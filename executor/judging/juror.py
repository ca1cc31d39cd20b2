"""A juror's check of a training claim: recomputes the drawn steps from the worker's states, and reaches a verdict.

The first state must be the order's, and the last must hold the delivered weights. In each drawn step, the worker's
gradient must match the juror's within a tolerance for rounding (`rule.py`), and the next state must follow from it.

The logic is a generator, so the caller decides how states are fetched. It yields a `StateQuery` and receives the
worker's reply, or None if there was none. It also yields None as a sign of life. Every reply is checked against the
claim's Merkle root before use. A reply that does not match counts as missing, and the juror then signs nothing.

For a state larger than SLICED_FROM_BYTES, the juror fetches the weights before a step and only a sample of everything
else. See `sampling.py`.
"""

from __future__ import annotations

import math
import random
from collections.abc import Generator, Sequence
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
from ...protocol.tree import STATE, Part, PartHashes, ShownState
from ..device.gradients import count_active, gradients_of
from .arithmetic import select_parts
from .perturbation import count_failures
from .port import OrderPort, State, TrainingPort
from .rule import StepFinding, attempt_gradient, if_finite, judge_gradient
from .sampling import Sample, SampledTraining, draw_slices, spans_of
from .update import check_update


@dataclass(frozen=True, slots=True)
class ClaimedSteps:
    """The parts of a worker's claim that a juror needs. Raises RemoteError if it claims more than was ordered."""

    order: OrderPort
    root: bytes
    units: int  # completed steps; `root` commits to leaves 0 to `units`
    weights: str  # CID of the delivered weights
    fault: bool = False  # the worker claims that the next step fails on any machine, or is dead
    draw: bytes = b""  # seed of the jury selection: unknown when the claim was made, and shared by all jurors
    reference_entries: int = 0  # the reference count that the worker used to detect dead steps

    def __post_init__(self) -> None:
        if not 1 <= self.units <= self.order.units - self.fault:
            raise RemoteError(f"the order has fewer than {self.units + self.fault} units")

    def step_of_leaf(self, leaf: int) -> int:
        """Return the number of the job's steps that are complete at `leaf`."""
        return self.order.first_step + leaf


@dataclass(frozen=True, slots=True)
class StateQuery:
    """A request for parts of the state after `step` steps of the job. Empty `parts` requests only hashes and proof."""

    step: int
    parts: tuple[Part, ...]
    slices: bytes = b""  # see `protocol/evidence/slices.py`; empty to request whole parts


class Verdict(Enum):
    """The possible outcomes of verifying a claim."""

    RIGHT = "right"
    FALSE = "false"
    NOT_SHOWN = "not shown"
    UNCLEAR = "cannot be judged"  # no step is invalid, and one cannot be verified
    INCONCLUSIVE = "inconclusive"  # no step is invalid, and one lies just beyond a limit of bf16


@dataclass(frozen=True, slots=True)
class Judgement:
    """A verdict, with a human-readable `reason` and the `unit` that it concerns."""

    verdict: Verdict
    reason: str = ""
    unit: int | None = None
    probe: bytes = b""  # set only for a valid claim


T = TypeVar("T")
QueryGenerator = Generator[StateQuery | None, ShownState | None, T]
Work = QueryGenerator[Judgement]
_GRADIENT_INPUTS = Part.WEIGHTS, Part.BUFFERS
_GRADIENT_OUTPUTS = Part.GRADIENT, Part.BUFFERS
_DEAD_REASON = "it is dead: it has a gradient for under a tenth as many weights as the job's first step"
# Factors for the threshold above which a gradient entry counts as active. Each count uses the one that favours the
# worker, because an order could put all entries exactly at the threshold.
_LOW_THRESHOLD_SCALE = 0.9
_HIGH_THRESHOLD_SCALE = 1.1


def judge_claim(
    compute: TrainingPort, claim: ClaimedSteps, selection: Sequence[int], *, seed: int, probe_key: bytes = b""
) -> Work:
    """Verify the selected units and the claim's first and last states. `seed` must be the juror's secret.

    An unverifiable unit is not replaced by another, because a worker could make all its faked steps unverifiable.
    """
    juror = _Juror(compute, claim, seed, {selection[0]: probe_key} if selection and probe_key else {})
    try:
        yield from juror.check_ends(selection)
        for unit in selection:
            yield from juror.check_unit(unit)
        if claim.fault:
            yield from juror.check_unit(claim.units, require_stable=False)
            yield from juror.check_failure()
    except _VerdictReached as outcome:
        return outcome.judgement
    return juror.doubt or Judgement(Verdict.RIGHT, probe=juror.probe)


def judge_units(compute: TrainingPort, claim: ClaimedSteps, units: Sequence[int], *, seed: int) -> Work:
    """Verify only the given units, as a juror would. A worker uses this to check its own work."""
    juror = _Juror(compute, claim, seed, {})
    try:
        for unit in units:
            yield from juror.check_unit(unit)
    except _VerdictReached as outcome:
        return outcome.judgement
    return juror.doubt or Judgement(Verdict.RIGHT)


class _VerdictReached(Exception):
    """Raised to end the verification early with a final judgement."""

    def __init__(self, judgement: Judgement) -> None:
        self.judgement = judgement


class _Juror:
    """Verifies one claim, without keeping training states in memory between checks."""

    def __init__(self, compute: TrainingPort, claim: ClaimedSteps, seed: int, probe_keys: dict[int, bytes]) -> None:
        self._probe_keys = probe_keys  # by unit
        self.probe = b""
        self._compute = compute
        self._claim = claim
        self._rng = random.Random(seed)
        first = compute.new_first()
        self._spans = spans_of(first)
        self._device = next(iter(first.values())).device
        self._sliced = sum(value.nbytes for value in first.values()) > SLICED_FROM_BYTES
        self._moments = tuple(part for part in STATE[1:3] if select_parts(first, part.value))
        self._first_gradient: State | None = None
        """Cached by `_check_reference` if it is small, in case the first step is also selected."""
        self._findings: dict[int, StepFinding] = {}
        order_reference = claim.order.reference_entries
        self._reference = claim.reference_entries if order_reference is UNSET else order_reference
        """The reference for dead steps that the worker is bound to."""
        self._min_active_entries = JUROR_FLOOR * self._reference
        self.doubt: Judgement | None = None
        """The first reason not to approve the claim. It counts only if no step is invalid."""

    def _next_seed(self) -> int:
        return self._rng.getrandbits(60)

    def _fetch(
        self, leaf: int, parts: tuple[Part, ...], sample: Sample | None = None
    ) -> QueryGenerator[tuple[PartHashes, dict[str, Tensor]]]:
        """Request a state, or a sample of it, and check it against its Merkle leaf."""
        claim = self._claim
        step = self._claim.step_of_leaf(leaf)
        reply = yield StateQuery(step, parts, b"" if sample is None else sample.request)
        if reply is None:
            raise _VerdictReached(Judgement(Verdict.NOT_SHOWN, f"the checkpoint after step {step} was not provided"))
        state: dict[str, Tensor] = {}
        try:
            (reply if sample is None else replace(reply, parts={})).check(claim.root, claim.units + 1, leaf)
            for part in parts:
                data = reply.parts.get(part, b"")
                if sample is None:
                    state |= self._compute.layout.read(part, data)
                else:
                    state |= sample.read(part, *check_slices(data, sample.request, reply.hashes.of(part)))
        except RemoteError as error:
            raise _VerdictReached(Judgement(Verdict.NOT_SHOWN, f"the checkpoint after step {step}: {error}")) from None
        return reply.hashes, state

    def _state(self, leaf: int, parts: tuple[Part, ...] = STATE, sample: Sample | None = None) -> QueryGenerator[State]:
        """Return parts of the state at `leaf`, whole or sampled. The initial state comes from the order."""
        if leaf:
            return (yield from self._fetch(leaf, parts, sample))[1]
        first = select_parts(self._compute.new_first(), "".join(part.value for part in parts))
        return first if sample is None else sample.of(first)

    def _record_doubt(self, verdict: Verdict, reason: str, unit: int) -> None:
        self.doubt = self.doubt or Judgement(verdict, reason, unit)

    def _gradient(self, unit: int, before: State) -> State | None:
        """Return the juror's own gradient as `attempt_gradient` does, and take the probe if it lies in this unit."""
        step = self._claim.step_of_leaf(unit - 1)
        if (key := self._probe_keys.pop(unit, None)) is None:
            return attempt_gradient(self._compute, before, step)
        try:
            gradient, self.probe = self._compute.gradient_and_probe(before, step, key)
        except OrderAtFault:
            return None
        return if_finite(gradient)

    def _is_dead(self, gradient: State, floor: float) -> bool:
        return count_active(gradients_of(gradient), scale=_LOW_THRESHOLD_SCALE, enough=floor) < floor

    def check_ends(self, selection: Sequence[int]) -> QueryGenerator[None]:
        """Check that the first leaf matches the order's initial state, and the last leaf the delivered weights."""
        claim = self._claim
        compute = self._compute
        hashes, _ = yield from self._fetch(0, ())
        if hashes != compute.layout.hashes(compute.new_first()):
            raise _VerdictReached(Judgement(Verdict.FALSE, "it started from a different checkpoint", 1))
        if claim.order.reference_entries is UNSET:
            yield from self._check_reference()
        final_state = yield from self._state(claim.units, STATE if claim.order.also_deliver else _GRADIENT_INPUTS)
        if cid_of(compute.deliver(final_state)) != claim.weights:
            reason = "the delivered weights do not match the final checkpoint"
            raise _VerdictReached(Judgement(Verdict.FALSE, reason, claim.units))
        if not self._min_active_entries or claim.units in selection:
            return
        # The delivered weights are here already, so they tell without a download whether the last step may be dead.
        final_state = select_parts(final_state, "wb")
        gradient = attempt_gradient(compute, final_state, claim.step_of_leaf(claim.units - 1))
        is_suspect = gradient is None or self._is_dead(gradient, self._min_active_entries)
        del final_state, gradient
        if is_suspect:
            yield from self.check_unit(claim.units, require_stable=False)

    def _check_reference(self) -> QueryGenerator[None]:
        """Check the claimed dead-step reference against the first step, since later instalments inherit it."""
        weights = yield from self._state(0, _GRADIENT_INPUTS)
        gradient = self._gradient(1, weights)
        if gradient is None:
            return self._record_doubt(Verdict.UNCLEAR, "the first step fails when it is recomputed", 1)
        self._first_gradient = None if self._sliced else gradient
        min_active, max_active = (
            count_active(gradients_of(gradient), scale=scale) for scale in (_HIGH_THRESHOLD_SCALE, _LOW_THRESHOLD_SCALE)
        )
        if not ROUNDING_MARGIN * min_active <= self._reference <= max_active / ROUNDING_MARGIN:
            reason = (
                f"the first step has about {min_active} active gradient entries, and the claim says {self._reference}"
            )
            self._record_doubt(Verdict.UNCLEAR, reason, 1)
        self._min_active_entries = max(self._min_active_entries, JUROR_FLOOR * min_active)

    def check_unit(self, unit: int, *, require_stable: bool = True) -> QueryGenerator[None]:
        """Verify the step between leaves `unit - 1` and `unit`.

        Without `require_stable`, numerical instability is tolerated. This is for steps that were not randomly selected:
        they add no assurance, and the last step before training diverges is rarely stable.
        """
        if unit not in self._findings:
            passed = self._sliced and (yield from self._sample_passes(unit))
            self._findings[unit] = StepFinding(0.0) if passed else (yield from self._judge_whole(unit))
        finding = self._findings[unit]
        reason = f"step {self._claim.step_of_leaf(unit - 1)}: {finding.explanation}"
        if finding.invalid:
            raise _VerdictReached(Judgement(Verdict.FALSE, reason, unit))
        if finding.inconclusive:
            self._record_doubt(Verdict.INCONCLUSIVE, reason, unit)
        elif finding.unverifiable and (require_stable or finding.is_dead):
            self._record_doubt(Verdict.UNCLEAR, reason, unit)

    def _sample_passes(self, unit: int) -> QueryGenerator[bool]:
        claim = self._claim
        step = self._claim.step_of_leaf(unit - 1)
        selection = draw_slices(self._spans, claim.draw + claim.root + (unit - 1).to_bytes(4, "little"))
        sample = Sample(self._spans, selection, self._device)
        weights = yield from self._state(unit - 1, _GRADIENT_INPUTS)
        juror_gradient = self._gradient(unit, weights)
        if juror_gradient is None or self._is_dead(juror_gradient, self._min_active_entries):
            return False
        juror_gradient = sample.of(juror_gradient)
        before = {**sample.of(weights), **(yield from self._state(unit - 1, self._moments, sample))}
        after = {**(yield from self._state(unit, (Part.WEIGHTS, *self._moments, Part.GRADIENT), sample))}
        after |= yield from self._state(unit, (Part.BUFFERS,))
        if check_update(self._compute.optimizer(step), before, after).invalid:
            return False
        compute = cast(TrainingPort, SampledTraining(self._compute, weights, sample))
        finding = yield from self._judge_gradient(compute, unit, before, after, juror_gradient)
        return finding.is_approved

    def _judge_whole(self, unit: int) -> QueryGenerator[StepFinding]:
        step = self._claim.step_of_leaf(unit - 1)
        before = yield from self._state(unit - 1)
        hashes, after = yield from self._fetch(unit, _GRADIENT_OUTPUTS)
        updated = self._reproduced(step, before, after, hashes) or (
            yield from self._state(unit, (Part.WEIGHTS, *self._moments))
        )
        update = check_update(self._compute.optimizer(step), before, {**updated, **after})
        if update.invalid:
            return update
        # Drop the tensors that are no longer needed, to free memory for activations.
        del updated
        before = select_parts(before, "wb")
        cached_gradient = self._first_gradient if unit == 1 else None
        juror_gradient = cached_gradient or self._gradient(unit, before)
        # The worker counted the revealed gradient itself, so rounding cannot excuse a dead one. It could have added
        # noise to it, though, so the juror's gradient is counted too.
        dead_for_worker = self._is_dead(after, JUROR_FLOOR * self._reference)
        dead_for_juror = juror_gradient is not None and self._is_dead(juror_gradient, max(1, self._min_active_entries))
        is_empty = dead_for_juror and self._compute.has_no_items(before, step)
        if dead_for_worker and not is_empty:
            return StepFinding(math.inf, _DEAD_REASON, is_dead=True)
        finding = yield from self._judge_gradient(self._compute, unit, before, after, juror_gradient)
        if is_empty and finding.excess <= 1:  # half of an empty batch also passes, which is no sign of instability
            return StepFinding(finding.excess)
        if not finding.invalid and dead_for_juror and self._min_active_entries:
            return StepFinding(finding.excess, _DEAD_REASON, unverifiable=True, is_dead=True)
        return finding

    def _reproduced(self, step: int, before: State, gradient: State, hashes: PartHashes) -> State | None:
        """Return the worker's state after `step` without a download, if our optimizer gives exactly its hashes.

        That is usual on the same kind of hardware.
        """
        try:
            updated = self._compute.update(before, gradient, step)
        except OrderAtFault:
            return None
        return updated if self._compute.layout.hashes(updated).state == hashes.state else None

    def _judge_gradient(
        self, compute: TrainingPort, unit: int, before: State, after: State, juror_gradient: State | None
    ) -> QueryGenerator[StepFinding]:
        step = self._claim.step_of_leaf(unit - 1)
        fetch_masks = partial(self._with_worker_masks, compute, unit)
        return judge_gradient(compute, step, before, after, juror_gradient, self._next_seed(), fetch_masks)

    def _with_worker_masks(self, compute: TrainingPort, unit: int) -> QueryGenerator[TrainingPort]:
        """Fetch the worker's activation masks for `unit`, and return a computation that follows them."""
        step = self._claim.step_of_leaf(unit)
        reply = yield StateQuery(step, (Part.SIDES,))
        try:
            if reply is not None:
                return compute.with_masks(bytes(reply.parts.get(Part.SIDES, b"")))
            problem = "was not provided"
        except RemoteError as error:
            problem = str(error)
        raise _VerdictReached(Judgement(Verdict.NOT_SHOWN, f"the activation masks of step {step - 1}: {problem}"))

    def check_failure(self) -> QueryGenerator[None]:
        """Check that the step after the last claimed one also fails or is dead here, trying perturbed rounding too."""
        failed_step = self._claim.step_of_leaf(self._claim.units)
        state = yield from self._state(self._claim.units)

        def attempt() -> None:
            gradient = self._compute.gradient(state, failed_step)
            active = count_active(gradients_of(gradient), scale=_HIGH_THRESHOLD_SCALE)
            fault = dead_step(failed_step, int(ROUNDING_MARGIN * active), self._reference)
            if fault and not self._compute.has_no_items(state, failed_step):
                raise fault
            self._compute.update(state, gradient, failed_step)

        try:
            attempt()
        except OrderAtFault:
            return
        if not (yield from count_failures(attempt, self._next_seed())):
            reason = f"step {failed_step} does not fail, and the order is not at fault"
            raise _VerdictReached(Judgement(Verdict.FALSE, reason, self._claim.units))
