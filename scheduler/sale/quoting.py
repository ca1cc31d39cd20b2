"""Whether a node bids, for how much, and how long either side waits while an order is tried. Pure.

Strangers get what they could pay for: a bid only to whose purse covers price and fees, and time for fetching only as
long as the work itself would be paid.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...protocol.contract import footprint
from ...protocol.contract.accounts import Purse, Roll
from ...protocol.contract.money import FEES_LAID, fee_least
from ...protocol.contract.pools import pool_for
from ...protocol.contract.statements import model_pool
from ...protocol.errors import CyxError
from ...protocol.evidence.ranking import MB, longest_ms, unit_ms
from ...protocol.limits.trade import (
    FEE_PRICE_SLACK,
    GPU_STARTS_IN_MS,
    RANKS_START_MS,
    UNDERSTATED,
    UPLINK_DEFAULT_BYTES_PER_S,
    UPLOAD_MAX_S,
)
from ...protocol.limits.verification import SLICED_FROM_BYTES
from ...protocol.messages.presence import ModelOffer
from ...protocol.messages.trade import Announce, Bid, NoBid, Reason
from ...protocol.order import AnyOrder, ProgramOrder
from ...protocol.ports.compute import Attempt
from ...protocol.units import JobId, NodeId, format_cyx


@dataclass(frozen=True, slots=True)
class Offer:
    """What a node sells in one pool, right now. `mflop_per_s`, its throughput in the pool's precision, turns the
    announced work into time. `memory_mb` is the free memory of the device that computes: RAM, or a GPU's VRAM."""

    kinds: frozenset[str]
    memory_mb: int
    disk_mb: int
    region: str
    mflop_per_s: int
    rate_micro_per_s: int
    model: ModelOffer | None = None  # whose pool it is
    away: str = ""  # why nothing is, for now
    device: str = "cpu"
    uplink_bytes_per_s: int = UPLINK_DEFAULT_BYTES_PER_S
    uses_hub: bool = True  # it fetches frozen weights from a hub
    has_hub_token: bool = False  # also gated ones
    host_memory_mb: int = 0  # free RAM beside a GPU, through which checkpoints go


@dataclass(frozen=True, slots=True)
class Situation:
    """What else decides: the money of both sides, who could judge, and whether there is room. `own` is None while the
    chain shows no purse of ours."""

    buyer: Purse
    own: Purse | None
    judges: int
    judges_least: int
    busy: bool
    ignored_s: int  # for which we leave this buyer alone
    free_in_s: int = 0  # when what keeps us busy should end, if that is long


class Unfit(CyxError):
    """An award that we leave. `blamed`: the buyer has deceived or starved us."""

    def __init__(self, reason: Reason, hint: str, *, blamed: bool = False) -> None:
        self.reason, self.hint, self.blamed = reason, hint[:120], blamed
        super().__init__(f"{reason.name}: {hint}")


def pool_of_order(order: AnyOrder, work_mflop: int) -> bytes:
    """The one pool in which an order may be sold, given its work in all."""
    if isinstance(order, ProgramOrder):
        return pool_for(order.precision, work_mflop, order.units).id
    return model_pool(order.model)


def judges(roll: Roll, slot: int, memory_mb: int, *parties: NodeId) -> int:
    """How many nodes could be drawn for a claim that needs this memory."""
    able = {place.key for place in roll.places if place.since <= slot <= place.until and place.memory_mb >= memory_mb}
    return len(able.difference(parties))


def quote(job: JobId, announce: Announce, offer: Offer, now: Situation) -> Bid | NoBid:
    """The price is for the time in which the job holds its slots: fetching and computing. The time that is bid also
    includes the upload for jurors and buyer, during which the next job may already run."""
    compute_ms = footprint.computing_ms(
        announce.work_mflop, announce.units, offer.mflop_per_s, offer.device, announce.ranks
    )
    held_ms = compute_ms + 1_000 * footprint.fetch_s(announce.data_mb)
    work_ms = held_ms + 1_000 * footprint.upload_s(announce.kind, announce.state_mb, offer.uplink_bytes_per_s)
    price = max(1, held_ms * announce.ranks * offer.rate_micro_per_s // 1_000)
    if offer.model is not None:  # of a conversation each unit is paid, whatever else was said of it
        price = offer.model.cost(announce.units if announce.kind == "converse" else announce.tokens)
    against = _against(announce, offer, now, price, work_ms)
    if against is not None or now.own is None:
        reason, hint = against or (Reason.STAKE, "no escrow account")
        return NoBid(job=job, reason=reason, hint=hint)
    own, starts_in_ms = now.own, GPU_STARTS_IN_MS if offer.device == "cuda" and offer.model is None else 0
    starts_in_ms += RANKS_START_MS if announce.ranks > 1 else 0
    return Bid(job=job, price=price, starts_in_ms=starts_in_ms, work_ms=work_ms, done=own.done, failed=own.failed)


def _against(announce: Announce, offer: Offer, now: Situation, price: int, work_ms: int) -> tuple[Reason, str] | None:
    """The first reason not to bid, with what the buyer could do about it."""
    least = fee_least(
        announce.state_mb, announce.judged_mb, announce.work_mflop, announce.units, announce.kind,
        pool=announce.pool, hub_mb=announce.hub_mb, price=price // FEE_PRICE_SLACK,
    )  # fmt: skip
    both, memory = price + FEES_LAID * announce.fee, "GPU memory" if offer.device == "cuda" else "memory"
    disk_mb = footprint.disk_mb(announce.kind, announce.data_mb, announce.state_mb, announce.units)
    upload_s = footprint.upload_s(announce.kind, announce.state_mb, offer.uplink_bytes_per_s)
    uplink = f"this node's uplink of {footprint.mbit_text(offer.uplink_bytes_per_s)}"
    stake = 0 if now.own is None else now.own.free_stake
    for_minutes = f", for about {-(-now.free_in_s // 60)} minutes" if now.free_in_s else ""
    checks = (
        (bool(offer.away), Reason.DRAINING, offer.away),
        (
            now.ignored_s > 0,
            Reason.ORDER,
            f"this buyer's earlier orders never started on this node; retry in {now.ignored_s} s",
        ),
        (announce.kind not in offer.kinds, Reason.MODEL, f"this node does not accept {announce.kind} jobs"),
        (announce.region not in ("", offer.region), Reason.REGION, f"this node is in {offer.region or 'no region'}"),
        (announce.device not in ("", offer.device), Reason.DEVICE, f"this node computes on {offer.device}"),
        (announce.hub_mb > 0 and not offer.uses_hub, Reason.MODEL, "this node does not download weights from a hub"),
        # the price is told even by a busy node, so that a job which it would never take does not wait for it
        (now.busy and price <= announce.price_limit, Reason.BUSY, f"another job is running{for_minutes}"),
        (now.busy, Reason.PRICE, f"this node charges at least {format_cyx(price)} CYX"),
        (
            announce.memory_mb > offer.memory_mb,
            Reason.MEMORY,
            f"{announce.memory_mb} MB of {memory} are needed, {offer.memory_mb} MB are free",
        ),
        (
            offer.device == "cuda" and announce.kind == "train" and announce.state_mb > offer.host_memory_mb,
            Reason.MEMORY,
            f"{announce.state_mb} MB of RAM are needed for checkpoints, {offer.host_memory_mb} MB are free",
        ),
        (disk_mb > offer.disk_mb, Reason.DISK, f"{disk_mb} MB of disk are needed, {offer.disk_mb} MB are free"),
        (
            upload_s > UPLOAD_MAX_S,
            Reason.SLOW,
            f"{uplink} needs {upload_s} s to upload the checkpoints, and the limit is {UPLOAD_MAX_S} s",
        ),
        (
            work_ms > longest_ms(announce),
            Reason.SLOW,
            f"the job would take {work_ms // 1000} s on this node, longer than a bid allows",
        ),
        (price > announce.price_limit, Reason.PRICE, f"this node charges at least {format_cyx(price)} CYX"),
        (
            announce.fee < least,
            Reason.FEE,
            f"the juror fee must be at least {format_cyx(least)} CYX for this much data and work",
        ),
        (
            now.buyer.balance < both,
            Reason.PURSE,
            f"the buyer's escrow balance must be at least {format_cyx(both)} CYX, including {FEES_LAID} juror fees",
        ),
        (stake < both, Reason.STAKE, f"this node has only {format_cyx(stake)} CYX of free stake"),
        (
            announce.kind != "converse" and now.judges < now.judges_least,
            Reason.ROLL,
            f"{now.judges} nodes could verify the job, but {now.judges_least} are required",
        ),
        # last, since it makes the buyer upload the weights
        (bool(announce.access) and not offer.has_hub_token, Reason.GATED, "this node does not download gated models"),
    )
    return next(((reason, hint) for applies, reason, hint in checks if applies), None)


def objection(announce: Announce, attempt: Attempt) -> str:
    """Why the order is not what was announced, which is its buyer's fault; empty when it is."""
    if attempt.objection:
        return attempt.objection
    if attempt.state_bytes > max(1, announce.state_mb) * MB:
        return f"a checkpoint has {attempt.state_bytes / MB:.1f} MB, but {announce.state_mb} were announced"
    if footprint.is_sliced(announce.kind, announce.state_mb) and attempt.state_bytes <= SLICED_FROM_BYTES:
        # jurors would fetch whole states for the fee of slices
        return f"a checkpoint has only {attempt.state_bytes / MB:.1f} MB, but {announce.state_mb} were announced"
    if attempt.judged_bytes > max(1, announce.judged_mb) * MB:
        needed_mb = attempt.judged_bytes / MB
        return f"a juror needs {needed_mb:.1f} MB of the data, but {announce.judged_mb} were announced"
    if attempt.tokens > announce.tokens:
        return f"it may take {attempt.tokens} tokens, but {announce.tokens} were announced"
    more, than = UNDERSTATED
    if attempt.memory_bytes * than > max(1, announce.memory_mb) * MB * more:
        return f"it needs {attempt.memory_bytes // MB} MB of memory, but {announce.memory_mb} were announced"
    if attempt.work_mflop * than > announce.work_mflop * more + than:
        return f"it needs {attempt.work_mflop} MFLOP, but {announce.work_mflop} were announced"
    return ""


def too_slow(announce: Announce, bid: Bid, attempt: Attempt) -> str:
    """Why this machine should not do what it has bid for, whoever's fault that is; empty when it can. A machine that is
    only somewhat slower than it thought does the work for its word: what is done by the deadline is paid."""
    if attempt.unit_ms <= unit_ms(announce, bid):
        return ""
    whole_s = attempt.unit_ms * announce.units / 1_000
    return f"the work would take {whole_s:.0f} s on this node, but the bid was for {bid.work_ms / 1000:.0f} s"
