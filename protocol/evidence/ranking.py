"""Decides which nodes are asked to bid, which bid wins, and the terms of its contract.

Ranking and terms use only gossiped messages and integer arithmetic, so every node gets the same result. The cheapest
bid wins, where a poor track record can double a price and each second costs the buyer's value of time. An award
contains the bids that it considered, so anybody can audit it. The copy that a large pool hears has only the winner's.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace
from hashlib import sha256

from ..contract.accounts import Terms
from ..contract.footprint import fetch_s
from ..contract.pools import is_large, precision_of
from ..contract.pricing import JobSize, price_with_fees
from ..contract.statements import award_message, job_id
from ..envelope.envelope import Signed, open_as
from ..envelope.identity import verify
from ..errors import RemoteError
from ..job_kinds import traits
from ..limits import trade as limits
from ..limits.data import HUB_MIN_BYTES_PER_S, LOAD_MB_PER_S, LOADED_AT_ONCE_MB, SLOW_DOWNLOAD_MAX_MS
from ..limits.shared import GOSSIP_MESSAGE_MAX_BYTES, MICRO, SLOT_MS
from ..messages.fields import COUNT_MAX
from ..messages.trade import Announce, Award, Bid
from ..units import JobId, MicroCyx, NodeId

TRUST_HALF_MICRO_CYX = 1_000 * MICRO  # this much paid work without a failure halves a newcomer's surcharge
MB = 1_000_000
BF16_TRIAL_FACTOR = 4  # the trial of a bf16 order also computes float32 gradients, which a GPU does far slower


def _random_score(job: JobId, node: NodeId) -> int:
    return int.from_bytes(sha256(job + node).digest()[:8], "big")


def asked(job: JobId, node: NodeId, repetition: int, pool_size: int) -> bool:
    """Return whether `node` should bid at this repetition of an announcement.

    The first one asks about FIRST_ASKED nodes and each repetition four times as many, so that a large pool does not
    answer all at once.
    """
    return _random_score(job, node) * pool_size < limits.FIRST_ASKED << 64 + 2 * repetition


def _turn_ms(position: int) -> int:
    """Return when the node at this position of a job's random order may counterbid, counted from the first response."""
    return round(1_000 * limits.COUNTERBID_TURN_S * (1 + math.log(max(1.0, position / limits.FIRST_ASKED), 4)))


def counterbid_delay_ms(job: JobId, node: NodeId, pool_size: int) -> int:
    """Return how long `node` listens to the other bids. It need not be exact, since no other node checks it."""
    return _turn_ms(_random_score(job, node) * pool_size >> 64)


def counterbids_window_ms(pool_size: int) -> int:
    """Return how long after the first bid the last node's counterbid can arrive, or 0 if all nodes were asked."""
    return _turn_ms(pool_size) + round(1_000 * limits.COUNTERBID_ARRIVES_S) if pool_size > limits.FIRST_ASKED else 0


def cost(announce: Announce, bid: Bid) -> int:
    """Return a bid's effective cost in micro-CYX, including the bidder's track record and the value of time."""
    total_micro_cyx = bid.done + bid.failed + TRUST_HALF_MICRO_CYX
    seconds_cost = announce.worth_micro_per_s * (bid.starts_in_ms + bid.work_ms) // 1_000
    return terms_of(announce, bid, 0).price * (2 * total_micro_cyx - bid.done) // total_micro_cyx + seconds_cost


def undercuts(own_cost: int, rival_cost: int) -> bool:
    """Return whether a cost is low enough for a counterbid, or for a late bid to take the lead."""
    return own_cost < rival_cost * (1 - limits.COUNTERBID_SAVING_MIN)


def longest_ms(announce: Announce) -> int:
    """Return the maximum duration that a bid may state, including transfers.

    Without this limit, a very cheap bid that takes a month would win whenever the buyer's value of time is 0. The limit
    depends only on the announcement. If it depended on other bids, one false bid of zero time could disqualify them
    all.
    """
    speed = limits.LARGE_POOL_MIN_MFLOP_PER_S if is_large(announce.pool) else limits.REFERENCE_MFLOP_PER_S
    computing_ms = max(limits.SLOWEST_LEAST_MS, limits.SLOWEST * 1_000 * announce.work_mflop // speed)
    fetch_s = limits.SLOWEST * announce.data_mb // limits.FETCH_MB_PER_S
    upload_s = limits.UPLOAD_S_PER_STATE_MB * max(0, announce.state_mb - 1)
    upload_s += limits.UPLOAD_S_PER_SAVED_MB * (announce.saved_mb or 0)
    return computing_ms + 1_000 * min(limits.TRANSFERS_MAX_S, fetch_s + upload_s)


def counts(announce: Announce, bid: Bid) -> bool:
    """Return whether a bid is within the announcement's limits on time and price."""
    in_time = bid.upload_ms <= bid.work_ms <= longest_ms(announce)
    return in_time and bid.price <= announce.price_limit and terms_of(announce, bid, 0).price <= announce.cost_limit


def rank(job: JobId, announce: Announce, bid: Signed[Bid]) -> tuple[int, int, NodeId]:
    """Return a bid's sort key: its effective cost, with a pseudo-random tie-break."""
    return cost(announce, bid.message), _random_score(job, bid.sender), bid.sender


def ranked(job: JobId, announce: Announce, bids: Iterable[Signed[Bid]]) -> list[Signed[Bid]]:
    """Return the first eligible bid of each node, best first."""
    first_bids: dict[NodeId, Signed[Bid]] = {}
    for bid in bids:
        if bid.message.job == job and counts(announce, bid.message):
            first_bids.setdefault(bid.sender, bid)
    return sorted(first_bids.values(), key=lambda bid: rank(job, announce, bid))


def fetch_ms(announce: Announce, bid: Bid) -> int:
    """Return how long a slot waits for the job's data.

    This is the download time at the minimum speed, capped by the largest of one minute, the paid working time, and
    SLOWEST times the download time that the price includes.
    """
    slowest_download_ms = limits.FETCH_BEGINS_MS + announce.data_mb * MB * 1_000 // limits.DATA_MIN_BYTES_PER_S
    return min(
        slowest_download_ms, max(limits.FETCH_LEAST_MS, bid.work_ms, limits.SLOWEST * 1_000 * fetch_s(announce.data_mb))
    )


def slow_upload_ms(announce: Announce) -> int:
    """Return how much longer than `fetch_ms` a buyer on a slow line may upload. The worker sells its slot meanwhile."""
    size = _uploaded_bytes(announce)
    large_upload_ms = min(limits.LARGE_UPLOAD_MAX_MS, 1_000 * size // limits.DATA_MIN_BYTES_PER_S)
    return max(large_upload_ms, min(limits.SLOW_UPLOAD_MAX_MS, 1_000 * size // limits.BUYER_MIN_BYTES_PER_S))


def slow_download_ms(announce: Announce) -> int:
    """Return how much longer than `fetch_ms` a worker may download from a hub. `hub_mb` leaves out gated files."""
    hub_mb = announce.data_mb if announce.access else announce.hub_mb
    return min(SLOW_DOWNLOAD_MAX_MS, 1_000 * hub_mb * MB // HUB_MIN_BYTES_PER_S)


def min_upload_bytes_per_s(announce: Announce, bid: Bid) -> int:
    """Return the upload speed below which a worker drops the job, since the data would not arrive in time."""
    needed_bytes_per_s = 1_000 * _uploaded_bytes(announce) // (fetch_ms(announce, bid) + slow_upload_ms(announce))
    return min(limits.DATA_MIN_BYTES_PER_S, max(limits.BUYER_MIN_BYTES_PER_S, needed_bytes_per_s))


def _uploaded_bytes(announce: Announce) -> int:
    return MB * max(0, announce.data_mb - announce.hub_mb)


def unit_ms(announce: Announce, bid: Bid) -> int:
    """Return the maximum time that a bid allows for one unit."""
    return 1 + bid.work_ms * limits.SLOWDOWN_MAX // announce.units


def attempt_ms(announce: Announce, bid: Bid) -> int:
    """Return the time allowed to load the data and model, try the first unit, and start the contract."""
    load_s = (announce.data_mb + max(0, announce.memory_mb - LOADED_AT_ONCE_MB)) // LOAD_MB_PER_S
    units = limits.TRIAL_UNITS * (BF16_TRIAL_FACTOR if precision_of(announce.pool) == "bf16" else 1)
    units *= announce.ranks  # part of the trial runs on one device, as a juror would
    setup_ms = limits.TRIAL_STARTS_MS + bid.starts_in_ms + 1_000 * load_s
    return setup_ms + min(units * unit_ms(announce, bid), limits.TRIAL_MAX_MS)


def trial_ms(announce: Announce, bid: Bid) -> int:
    """Return how long a buyer waits for the contract to start, from the order request or from its last upload."""
    return fetch_ms(announce, bid) + attempt_ms(announce, bid)


def size_of(announce: Announce) -> JobSize:
    """Return the sizes from which a job's fee and instalments follow."""
    return JobSize(
        kind=announce.kind,
        pool=announce.pool,
        units=announce.units,
        work_mflop=announce.work_mflop,
        state_mb=announce.state_mb,
        judged_mb=announce.judged_mb,
        hub_mb=announce.hub_mb,
        saved_mb=announce.saved_mb or 0,
    )


def terms_of(announce: Announce, bid: Bid, slot: int) -> Terms:
    """Return the terms that the buyer signs when it awards `bid` in `slot`.

    Inference is paid by billable tokens. A conversation has no claims, and therefore no jurors.
    """
    size = size_of(announce)
    slot_ms = announce.slot_ms or SLOT_MS
    units = min(max(1, announce.tokens), limits.UNITS_MAX) if announce.kind == "infer" else announce.units
    work_ms = max(0, bid.work_ms - bid.upload_ms)
    count = size.instalments(work_ms, bid.upload_ms, announce.instalment_s)
    min_jury = 0 if traits(announce.kind).is_interactive else announce.min_jury
    fee = size.fee(bid.price, count) if min_jury else MicroCyx(0)
    judging_slots = announce.judging_slots + 2 * size.judging_ms(bid.upload_ms, with_hub=True) // slot_ms
    validity_slots = (
        max(limits.AWARD_HOLDS_SLOTS * SLOT_MS, trial_ms(announce, bid) + slow_upload_ms(announce)) // slot_ms
    )
    return Terms(
        number=announce.number,
        pool=announce.pool,
        spec_hash=announce.spec_hash,
        price=price_with_fees(bid.price, fee, count),
        fee=fee,
        units=units,
        instalment=0 if traits(announce.kind).is_interactive else -(-units // count),
        memory_mb=announce.juror_memory_mb,
        min_jury=min_jury,
        judging_slots=min(limits.SLOTS_MAX, judging_slots),
        last_slot=slot + bid.starts_in_ms // slot_ms + validity_slots,
        work_price=MicroCyx(bid.price),
        work_slots=min(COUNT_MAX, -(-work_ms // slot_ms)),
        judged_mflop=size.judged_mflop,
        fetch_mb=min(COUNT_MAX, size.fetch_mb(count)),
    )


@dataclass(frozen=True, slots=True)
class AwardAudit:
    """The verified contents of an award. `ranking` has all of its eligible bids, best first."""

    job: JobId
    requester: NodeId
    worker: NodeId
    announce: Announce
    award: Award
    terms: Terms
    ranking: tuple[Signed[Bid], ...]
    raw: bytes  # the envelope

    @property
    def bid(self) -> Bid:
        return self.ranking[self.place].message

    @property
    def place(self) -> int:
        """The worker's index in the ranking, which is the number of better bids that were skipped."""
        return next(place for place, bid in enumerate(self.ranking) if bid.sender == self.worker)

    @property
    def fault(self) -> str:
        """The rule that the buyer broke, or "". A fault invalidates neither the contract nor its payment."""
        if self.award.turn == self.place:
            return ""
        return f"the winner's bid has rank {self.place + 1}, but the award states rank {self.award.turn + 1}"


def audit(raw: bytes, genesis: bytes, program: bytes) -> AwardAudit:
    """Verify an award and the envelopes in it. Raises RemoteError if no contract could start from it."""
    signed = open_as(raw, genesis, Award, max_bytes=GOSSIP_MESSAGE_MAX_BYTES)
    award = signed.message
    requester = signed.sender
    worker = NodeId(signed.message.worker)
    announce = open_as(award.announce, genesis, Announce)
    job = job_id(requester, announce.message.number)
    if announce.sender != requester or award.job != job:
        raise RemoteError("the award is for a different job than the announcement in it", peer=requester)
    bids = [open_as(bid, genesis, Bid) for bid in award.bids]
    ranking = tuple(ranked(job, announce.message, bids))
    winning_bid = next((bid.message for bid in ranking if bid.sender == worker), None)
    if winning_bid is None:
        raise RemoteError("the award goes to a node that has no bid in it", peer=requester)
    terms = replace(terms_of(announce.message, winning_bid, 0), last_slot=award.last_slot)
    if not verify(requester, award_message(genesis, program, requester, worker, terms), award.signature):
        raise RemoteError("the award's signature does not cover its terms", peer=requester)
    return AwardAudit(job, requester, worker, announce.message, award, terms, ranking, raw)
