"""Tries the first unit of an awarded order, and checks it against the announcement and the bid."""

from __future__ import annotations

import math
from dataclasses import replace

import msgspec
import trio

from ....protocol.evidence.ranking import (
    AwardAudit,
    attempt_ms,
)
from ....protocol.limits.trade import (
    GPU_STARTS_IN_MS,
    RANKS_START_MS,
    UNSOLD_AFTER_S,
)
from ....protocol.messages.trade import Reason
from ....protocol.ports.compute import Order
from ....protocol.slots import Placement
from ..bidding.bidding import Bidder
from ..bidding.quoting import Unfit, objection, overstated, too_slow
from ..bidding.throughput import serial_slowdown
from ..training.self_checks import perturbed_runs
from ..training.session import SessionHandle, open_session

SETUP_MAX_MS = GPU_STARTS_IN_MS + RANKS_START_MS


async def run_trial(
    bidder: Bidder, award: AwardAudit, order: Order, nursery: trio.Nursery, timeouts: int = 0
) -> SessionHandle:
    """Run the trial on the job's slots and return its session. Raise Unfit, or the error of the session.

    Each of the earlier `timeouts` doubles the time limit.
    """
    group = bidder.group_of(award.job)
    lease = bidder.active_leases[award.job]
    limits_speed = bidder.party.policy.limits_speed
    placement = Placement(lease.slots)
    order = replace(order, placement=placement, has_jury=bool(award.terms.min_jury), limits_speed=limits_speed)
    # After `attempt_ms` the buyer also awards the next bid, if there is one. Our award stays valid for longer.
    bid_without_wait = msgspec.structs.replace(award.bid, starts_in_ms=min(award.bid.starts_in_ms, SETUP_MAX_MS))
    timeout_s = max(attempt_ms(award.announce, bid_without_wait) / 1_000, UNSOLD_AFTER_S) * 2**timeouts
    with trio.CancelScope(deadline=trio.current_time() + timeout_s) as trial_scope:
        handle = await open_session(nursery, bidder.compute, order)
        runs = perturbed_runs(award.terms, bidder.config)
        attempt = await handle.session.attempt(runs if bidder.party.policy.guards_worker else min(1, runs))
        trial_scope.deadline = math.inf
        if award.announce.pool not in bidder.pools:
            raise Unfit(Reason.DRAINING, "this node no longer serves the model")
        if problem := objection(award.announce, attempt):
            # Without the tokenizer, a buyer cannot know whether its prompt fits the model.
            is_honest_mistake = award.announce.kind == "infer" and bool(attempt.objection)
            raise Unfit(Reason.ORDER, problem, blamed=not is_honest_mistake)
        if problem := overstated(award.announce, award.terms, attempt):
            raise Unfit(Reason.FEE, problem)
        if len(group) == 1:
            work_mflop = attempt.computed_mflop or attempt.work_mflop
            bidder.throughput_of(group[0]).observe_job(award.announce, 1, attempt.unit_ms, work_mflop)
        problem = too_slow(award.announce, award.bid, attempt, serial_slowdown(group))
        if problem and limits_speed:
            raise Unfit(Reason.SLOW, problem)
        return handle
    raise Unfit(Reason.SLOW, f"the first steps take more than {timeout_s:.0f} s on this node: the machine may be busy")
