"""Tries the first unit of an awarded order, and checks it against the announcement and the bid."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import replace

import msgspec
import trio

from ....protocol.evidence.ranking import AwardAudit, attempt_ms
from ....protocol.job_kinds import traits
from ....protocol.limits.trade import GPU_STARTS_IN_MS, RANKS_START_MS, UNSOLD_AFTER_S
from ....protocol.messages.trade import Reason
from ....protocol.ports.compute import Order, TrialResult
from ....protocol.slots import Placement
from ..bidding.leaser import SlotLeaser
from ..bidding.quoting import Unfit, objection, overstated, too_slow
from ..bidding.throughput import serial_slowdown
from ..training.self_checks import perturbed_runs
from ..training.session import SessionHandle, open_session
from .awarded_job import AwardedJob

SETUP_MAX_MS = GPU_STARTS_IN_MS + RANKS_START_MS


async def run_trial(
    leaser: SlotLeaser, job: AwardedJob, order: Order, nursery: trio.Nursery, confirm: Callable[[AwardedJob], None]
) -> SessionHandle | None:
    """Run the trial on the job's slots, `confirm` it, and return its session. Any failure closes the session.

    Each of the job's earlier timeouts doubles the time limit. A kind that is not tried first gets no session.
    """
    award = job.award
    if not traits(award.announce.kind).is_tried_first:
        _check_still_served(leaser, award)
        confirm(job)
        return None
    placement = Placement(leaser.active_leases[award.job].slots)
    order = replace(
        order, placement=placement, has_jury=bool(award.terms.min_jury), limits_speed=job.limits.limits_speed
    )
    # After `attempt_ms` the buyer also awards the next bid, if there is one. Our award stays valid for longer.
    bid_without_wait = msgspec.structs.replace(award.bid, starts_in_ms=min(award.bid.starts_in_ms, SETUP_MAX_MS))
    timeout_s = max(attempt_ms(award.announce, bid_without_wait) / 1_000, UNSOLD_AFTER_S) * 2**job.timeouts
    runs = perturbed_runs(award.terms, leaser.config)
    with trio.move_on_after(timeout_s) as timeout:
        handle = await open_session(nursery, leaser.compute.work, order)
        try:
            attempt = await handle.session.attempt(min(runs, job.limits.perturbed_runs_max))
            timeout.deadline = math.inf
            _check_attempt(leaser, job, attempt)
            await trio.lowlevel.checkpoint_if_cancelled()
            confirm(job)
        except BaseException:
            with trio.CancelScope(shield=True):
                await handle.close()
            raise
        return handle
    raise Unfit(Reason.SLOW, f"the first steps take more than {timeout_s:.0f} s on this node: the machine may be busy")


def _check_still_served(leaser: SlotLeaser, award: AwardAudit) -> None:
    if award.announce.pool not in leaser.pools:
        raise Unfit(Reason.DRAINING, "this node no longer serves the model")


def _check_attempt(leaser: SlotLeaser, job: AwardedJob, attempt: TrialResult) -> None:
    award = job.award
    _check_still_served(leaser, award)
    group = leaser.group_of(award.job)
    if problem := objection(award.announce, attempt):
        # Without the tokenizer, a buyer cannot know whether its prompt fits the model.
        is_honest_mistake = traits(award.announce.kind).counts_tokens and bool(attempt.objection)
        raise Unfit(Reason.ORDER, problem, blamed=not is_honest_mistake)
    if problem := overstated(award.announce, award.terms, attempt):
        raise Unfit(Reason.FEE, problem)
    if len(group) == 1:
        work_mflop = attempt.computed_mflop or attempt.work_mflop
        leaser.throughput_of(group[0]).observe_job(award.announce, 1, attempt.unit_ms, work_mflop)
    problem = too_slow(award.announce, award.bid, attempt, serial_slowdown(group))
    if problem and job.limits.limits_speed:
        raise Unfit(Reason.SLOW, problem)
