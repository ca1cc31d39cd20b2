"""Estimates how long a whole job takes: transfers, the worker's trial, its steps, its claims and their verification.

The estimated duration follows from the node's measured throughput.
Once the job runs, the time left comes from its recent steps.
"""

from __future__ import annotations

import math

from ...executor.program.check import read_model
from ...executor.program.work import computed_share
from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.draw import JURORS_MAX, SIGNERS_MAX
from ...protocol.contract.footprint import computing_ms, juror_states_mb
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from ...protocol.limits.trade import FETCH_MB_PER_S, STEPS_CHECKED, UPLINK_DEFAULT_BYTES_PER_S
from ...protocol.messages.presence import Capability
from ...protocol.order import ProgramOrder
from ...scheduler.buyer.request import JobRequest, in_mb

SLOW_FETCH_MB_PER_S = 12.5  # a home connection of 100 Mbit/s
LAN_UPLOAD_MB_PER_S = 25
TRADE_S = 2  # for the auction and the transactions
# These costs are counted in steps of the job. They matter only for short jobs, on which they are measured.
TRIAL_STEPS_MIN = 3
TRIAL_STEPS_MAX = 26
GROUP_TRIAL_STEPS_MAX = 4
CLAIM_STEPS = 7  # The worker replays the four drawn steps, and computes their probes.
JUROR_STEPS = STEPS_CHECKED
_computed_shares = BoundedDict[str, float](16)  # by the CID of a captured graph


def verification_steps(units: int, claims: float) -> float:
    """Return the delay that a jury adds to a job, in steps.

    Each claim stops the worker. Jurors delay only the last one, since the worker trains on while they verify."""
    return min(CLAIM_STEPS * claims, units) + min(JUROR_STEPS, units)


def remaining_s(step: int, total: int, step_s: float, instalment_s: int | None) -> float:
    """Return the time that a running job has left. `instalment_s` is None without a jury.

    Claims are spread over the steps, so that the result falls steadily.
    """
    steps_s = (total - step) * step_s
    if instalment_s is None:
        return steps_s
    return steps_s + step_s * verification_steps(total, max(1, steps_s / instalment_s))


def duration_range_s(
    request: JobRequest, offer: Capability, live_nodes: int, *, is_group: bool = False
) -> tuple[int, int]:
    """Return the time from order to result on this node, with fast and with slow connections."""
    order = request.order
    work_mflop = round(request.size.work_mflop * _computed_share(request))
    speed = offer.throughput(order.precision)
    work_ms = computing_ms(work_mflop, request.units, speed, offer.device, order.ranks, request.size.host_launches)
    step_s = work_ms / 1_000 / request.units
    download_mb = in_mb(request.data_bytes)
    result_mb = (request.size.state_bytes + request.saved_bytes) / MICRO
    trial_steps = TRIAL_STEPS_MIN
    verification_s = evidence_mb = judged_mb = 0.0
    if request.terms.min_jury:
        claims = request.billed_size.instalments(*request.times_ms(offer), request.terms.instalment_s)
        trial_steps = min(
            max(TRIAL_STEPS_MIN, 2 + request.units // 5), GROUP_TRIAL_STEPS_MAX if is_group else TRIAL_STEPS_MAX
        )
        verification_s = step_s * verification_steps(request.units, claims)
        judged_mb = in_mb(request.size.judged_bytes)
        majority = min(SIGNERS_MAX, max(request.terms.min_jury, live_nodes - 1) // 2 + 1)
        states_mb = juror_states_mb(request.kind, request.size.state_bytes // MICRO)
        evidence_mb = majority * (states_mb + in_mb(request.saved_bytes))

    training_s = step_s * (trial_steps + request.units)
    # In a small group, the jurors are known in advance, and download the weights while the worker trains.
    head_start_s = training_s if is_group and live_nodes - 1 <= JURORS_MAX else 0.0

    def total_s(download_mb_per_s: float, upload_mb_per_s: float) -> int:
        fetch_mb_per_s = max(download_mb_per_s, upload_mb_per_s)
        transfers_s = download_mb / fetch_mb_per_s + result_mb / upload_mb_per_s
        juror_download_s = max(0.0, judged_mb / fetch_mb_per_s - head_start_s)
        jury_s = max(verification_s, evidence_mb / upload_mb_per_s)  # Jurors compute while further states arrive.
        return math.ceil(TRADE_S + transfers_s + training_s + juror_download_s + jury_s)

    uplink = max(1, offer.uplink_kb_per_s) / 1_000
    is_assumed = 1_000 * offer.uplink_kb_per_s == UPLINK_DEFAULT_BYTES_PER_S
    return total_s(FETCH_MB_PER_S, LAN_UPLOAD_MB_PER_S if is_assumed else uplink), total_s(SLOW_FETCH_MB_PER_S, uplink)


def _computed_share(request: JobRequest) -> float:
    order = request.order
    if not isinstance(order, ProgramOrder) or order.program not in request.blobs:
        return 1.0
    if order.program not in _computed_shares:
        try:
            _computed_shares[order.program] = computed_share(*read_model(request.blobs[order.program]))
        except LocalError:  # A packed order may be invalid, and its worker will say why.
            return 1.0
    return _computed_shares[order.program]
