"""Estimates how long a whole job takes: transfers, the worker's trial, its steps, its claims and their verification."""

from __future__ import annotations

import math

from ...protocol.contract.footprint import computing_ms
from ...protocol.limits.trade import FETCH_MB_PER_S
from ...protocol.messages.presence import Capability
from .request import JobRequest, in_mb

SLOW_FETCH_MB_PER_S = 12.5  # a home connection of 100 Mbit/s
TRADE_S = 2  # for the auction and the transactions
# These costs are counted in steps of the job.
TRIAL_STEPS_MIN = 3
TRIAL_STEPS_MAX = 26
CLAIM_STEPS = 10
JUROR_STEPS = 10


def verification_steps(units: int, claims: int) -> int:
    """Return the delay that a jury adds to a job, in steps.

    Each claim stops the worker. Jurors delay only the last one, since the worker trains on while they verify."""
    return min(CLAIM_STEPS * claims, units) + min(JUROR_STEPS, units)


def duration_range_s(request: JobRequest, offer: Capability) -> tuple[int, int]:
    """Return the time from order to result on this node, with a fast and with a slow download."""
    order = request.order
    throughput = offer.throughput(order.precision)
    work_s = computing_ms(request.size.work_mflop, request.units, throughput, offer.device, order.ranks) / 1_000
    held_ms, upload_ms = request.times_ms(offer)
    download_mb = in_mb(request.data_bytes)
    extra_steps = TRIAL_STEPS_MIN
    if request.terms.min_jury:
        claims = request.billed_size.instalments(held_ms, upload_ms, request.terms.instalment_s)
        trial_steps = min(max(TRIAL_STEPS_MIN, 2 + request.units // 5), TRIAL_STEPS_MAX)
        extra_steps = trial_steps + verification_steps(request.units, claims)
        download_mb += in_mb(request.size.judged_bytes)
    rest_s = TRADE_S + work_s * (1 + extra_steps / request.units) + upload_ms / 1_000
    return math.ceil(rest_s + download_mb / FETCH_MB_PER_S), math.ceil(rest_s + download_mb / SLOW_FETCH_MB_PER_S)
