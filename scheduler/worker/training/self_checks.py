"""Decides how much a worker computes to protect itself against a claim that jurors would refuse.

A refused claim costs its deposit and its pay. The checks cost steps too, so their number grows with that loss.

Repeating the first step with perturbed rounding finds a job that is too unstable for any juror to reproduce. One that
was built to be unstable passes a single run half of the time, and eight runs once in 128.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from ....protocol.contract.accounts import Config, Terms
from ....protocol.contract.draw import drawn_units
from ....protocol.contract.money import claim_price, deposit
from ....protocol.limits.deal import RECHECKED_FROM_S, STEPS_RECHECKED
from ....protocol.limits.trade import STEPS_CHECKED
from ....protocol.limits.verification import PERTURBED_RUNS_MAX
from ....protocol.ports.compute import WorkDone
from ....protocol.units import JobId
from .backlog import GiveUp
from .runner import InstalmentRunner

UNITS_PER_PERTURBED_RUN = 16
"""A perturbed run costs about three steps, once for the whole contract."""
UNITS_PER_RECHECK = 100
"""A recheck takes about two steps on other kernels, and up to two more to replay the step's gradient and result."""


@dataclass(frozen=True, slots=True)
class RecheckPlan:
    """How many of a claim's units the worker verifies itself, on other kernels."""

    before_claim: int = 0
    """Random units; see `units_to_recheck`. A mismatch here saves the deposit."""
    after_draw: int = 0
    """Units that jurors will check. A mismatch here keeps them from getting the result without paying for it."""


def perturbed_runs(terms: Terms, config: Config) -> int:
    """Return how often the trial repeats its first step with perturbed rounding, to detect numerical instability.

    The count is also limited by the job's length, so that the trial never takes longer than a short job itself.
    """
    if not terms.min_jury:
        return 0
    units = min(_units_at_risk(terms, terms.instalment, config), terms.units)
    return max(1, min(PERTURBED_RUNS_MAX, units // UNITS_PER_PERTURBED_RUN))


def plan_rechecks(terms: Terms, claimed_units: int, config: Config, slot_s: float) -> RecheckPlan:
    """Return the rechecks for one claim. There are none without a jury, or for less than RECHECKED_FROM_S of work."""
    work_s = terms.work_slots * slot_s * claimed_units / terms.units
    if not terms.min_jury or work_s < RECHECKED_FROM_S:
        return RecheckPlan()
    max_rechecks = STEPS_RECHECKED + STEPS_CHECKED
    total = max(1, min(max_rechecks, _units_at_risk(terms, claimed_units, config) // UNITS_PER_RECHECK))
    after_draw = total * STEPS_CHECKED // max_rechecks
    return RecheckPlan(total - after_draw, after_draw)


def units_to_recheck(done: WorkDone, count: int, job: JobId, seed: bytes) -> tuple[int, ...]:
    """Draw `count` units to recheck before the claim, among those that follow a checkpoint if there are enough.

    Faulty hardware and an unstable job show in those as in any others, which would have to be replayed first.
    """
    candidates = done.units_after_checkpoints
    if len(candidates) < count:
        return drawn_units(seed, job, done.units, count)
    return tuple(candidates[number - 1] for number in drawn_units(seed, job, len(candidates), count))


async def recheck(runner: InstalmentRunner, units: Sequence[int]) -> None:
    """Recompute some of the session's units with other kernels, and raise GiveUp if the results disagree."""
    if units and (reason := await runner.ask(lambda session: session.recheck(units))):
        raise GiveUp(f"jurors could not approve the work: {reason}")


def _units_at_risk(terms: Terms, claimed_units: int, config: Config) -> int:
    """Return what a rejected claim would lose, its work plus its deposit, expressed in units of work."""
    claim_deposit = deposit(terms, claim_price(terms, 0, claimed_units), config)
    return claimed_units + claim_deposit * terms.units // max(1, terms.work_price)
