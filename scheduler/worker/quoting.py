"""Whether a node bids, for how much, and how long either side waits while an order is tried. Pure.

Strangers get what they could pay for: a bid only to whose purse covers price and fees, and time for fetching only as
long as the work itself would be paid.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from ...protocol.causes import shortened
from ...protocol.contract import footprint
from ...protocol.contract.accounts import Config, Purse, Terms
from ...protocol.contract.money import largest_deposit, least_deposit
from ...protocol.errors import CyxError
from ...protocol.evidence.ranking import MB, longest_ms, size_of, terms_of, unit_ms
from ...protocol.limits.trade import (
    GPU_STARTS_IN_MS,
    HINT_MAX_CHARS,
    MEMORY_USUAL_MB,
    OVERSTATED,
    RANKS_START_MS,
    UNDERSTATED,
    UPLINK_DEFAULT_BYTES_PER_S,
    UPLOAD_MAX_S,
)
from ...protocol.limits.verification import SLICED_FROM_BYTES
from ...protocol.messages.presence import ModelOffer
from ...protocol.messages.trade import Announce, Bid, NoBid, Reason
from ...protocol.ports.compute import TrialResult
from ...protocol.units import JobId, format_cyx
from .jurors import JurorCount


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
    config: Config
    count_jurors: Callable[[Terms], JurorCount]
    judges_least: int
    busy: bool
    ignored_s: int  # for which we leave this buyer alone
    free_in_s: int = 0  # when what keeps us busy should end, if that is long
    starts_small: bool = False  # the first claims may be shorter, until their pay covers a whole instalment's deposit


class Unfit(CyxError):
    """An award that we leave. `blamed`: the buyer has deceived or starved us."""

    def __init__(self, reason: Reason, hint: str, *, blamed: bool = False) -> None:
        self.reason = reason
        self.hint = shortened(hint, HINT_MAX_CHARS)
        self.blamed = blamed
        super().__init__(hint)


def quote(job: JobId, announce: Announce, offer: Offer, now: Situation) -> Bid | NoBid:
    """The price is for the time in which the job holds its slots: fetching and computing; and for the upload of
    saved checkpoints. The time that is bid also includes all uploads, during which the next job may already run."""
    compute_ms = footprint.computing_ms(
        announce.work_mflop, announce.units, offer.mflop_per_s, offer.device, announce.ranks
    )
    held_ms = compute_ms + 1_000 * footprint.fetch_s(announce.data_mb + (announce.saved_mb or 0))
    upload_ms = _upload_ms(announce, offer, split=False)
    if size_of(announce).instalments(held_ms, _upload_ms(announce, offer, split=True), announce.instalment_s) > 1:
        upload_ms = _upload_ms(announce, offer, split=True)
    price = max(1, held_ms * announce.ranks * offer.rate_micro_per_s // 1_000)
    price += footprint.saving_price(announce.saved_mb or 0)
    if offer.model is not None:  # of a conversation each unit is paid, whatever else was said of it
        price = offer.model.cost(announce.units if announce.kind == "converse" else announce.tokens)
    starts_in_ms = GPU_STARTS_IN_MS if offer.device == "cuda" and offer.model is None else 0
    starts_in_ms += RANKS_START_MS if announce.ranks > 1 else 0
    done, failed = (0, 0) if now.own is None else (now.own.done, now.own.failed)
    bid = Bid(job, price, starts_in_ms, held_ms + upload_ms, done, failed, upload_ms)
    if (against := _against(announce, offer, now, bid)) is not None or now.own is None:
        reason, hint = against or (Reason.STAKE, "no escrow account")
        return NoBid(job=job, reason=reason, hint=shortened(hint, HINT_MAX_CHARS))
    return bid


def _upload_ms(announce: Announce, offer: Offer, *, split: bool) -> int:
    kind = announce.kind
    uplink = offer.uplink_bytes_per_s
    saved_mb = announce.saved_mb or 0
    judged = bool(announce.min_jury)
    return 1_000 * footprint.upload_s(kind, announce.state_mb, uplink, split=split, saved_mb=saved_mb, judged=judged)


def _against(announce: Announce, offer: Offer, now: Situation, bid: Bid) -> tuple[Reason, str] | None:
    """The first reason not to bid, with what the buyer could do about it."""
    terms = terms_of(announce, bid, 0)
    price = bid.price
    work_ms = bid.work_ms
    upload_s = bid.upload_ms // 1_000
    jurors = now.count_jurors(terms)
    needed = max(terms.min_jury, now.judges_least)
    missing = max(needed - jurors.live, jurors.lacking(terms.quorum))
    memory = "GPU memory" if offer.device == "cuda" else "memory"
    deposit = largest_deposit(terms, now.config)
    if now.starts_small:
        deposit = least_deposit(announce.kind, terms, now.config)
    disk_mb = footprint.disk_mb(
        announce.kind, announce.data_mb, announce.state_mb, announce.units, announce.saved_mb or 0
    )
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
            terms.price > announce.cost_limit,
            Reason.PRICE,
            f"this node charges at least {format_cyx(terms.price)} CYX with the jurors' fees",
        ),
        (
            announce.judging_slots < now.config.waits.judging,
            Reason.FEE,
            f"the judging time must be at least the network's, {now.config.waits.judging} slots",
        ),
        (
            now.buyer.balance < terms.price,
            Reason.PURSE,
            f"the buyer's escrow balance must be at least {format_cyx(terms.price)} CYX, including the jurors' fees",
        ),
        (
            deposit > max(0, stake),
            Reason.STAKE,
            f"a claim's deposit is {format_cyx(deposit)} CYX, and this node has {format_cyx(stake)} CYX of free stake",
        ),
        (
            announce.kind != "converse" and (jurors.live < needed or not jurors.can_approve(terms)),
            Reason.ROLL,
            f"{jurors}, but {needed} and a majority are required" + f": {missing} missing" * (missing > 0),
        ),
        # last, since it makes the buyer upload the weights
        (bool(announce.access) and not offer.has_hub_token, Reason.GATED, "this node does not download gated models"),
    )
    return next(((reason, hint) for applies, reason, hint in checks if applies), None)


def objection(announce: Announce, attempt: TrialResult) -> str:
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
    if attempt.saved_bytes > (saved_mb := announce.saved_mb or 0) * MB:
        return f"it saves {attempt.saved_bytes / MB:.1f} MB of checkpoints, but {saved_mb} were announced"
    if attempt.tokens > announce.tokens:
        return f"it may take {attempt.tokens} tokens, but {announce.tokens} were announced"
    more, than = UNDERSTATED
    if attempt.memory_bytes * than > max(1, announce.memory_mb) * MB * more:
        return f"it needs {attempt.memory_bytes // MB} MB of memory, but {announce.memory_mb} were announced"
    if attempt.work_mflop * than > announce.work_mflop * more + than:
        return f"it needs {attempt.work_mflop} MFLOP, but {announce.work_mflop} were announced"
    return ""


def overstated(announce: Announce, terms: Terms, attempt: TrialResult) -> str:
    """Why the terms put too much of our stake at risk; empty when they do not. An inflated fee raises the deposit, and
    an inflated memory leaves only the buyer's own keys on the jury."""
    if not terms.min_jury:
        return ""
    more, than = OVERSTATED
    needed_mb = max(MEMORY_USUAL_MB, -(-attempt.memory_bytes // MB))
    if (attempt.memory_bytes or announce.kind == "infer") and terms.memory_mb * than > needed_mb * more:
        return f"jurors need {needed_mb} MB of memory at most, but {terms.memory_mb} were announced"
    size = size_of(announce)
    measured = replace(
        size, work_mflop=attempt.work_mflop or size.work_mflop, state_mb=max(1, -(-attempt.state_bytes // MB)),
        judged_mb=max(size.hub_mb, 1, -(-attempt.judged_bytes // MB)), saved_mb=-(-attempt.saved_bytes // MB),
    )  # fmt: skip
    fee = measured.fee(terms.work_price, -(-terms.units // terms.instalment))
    if terms.fee * than > fee * more:
        return f"verifying it is worth a fee of {format_cyx(fee)} CYX, but its sizes give {format_cyx(terms.fee)}"
    return ""


def too_slow(announce: Announce, bid: Bid, attempt: TrialResult, slowdown: float = 1.0) -> str:
    """Why this machine should not do what it has bid for, whoever's fault that is; empty when it can. A machine that is
    only somewhat slower than it thought does the work for its word. `slowdown` widens that tolerance."""
    if attempt.unit_ms <= slowdown * unit_ms(announce, bid):
        return ""
    whole_s = attempt.unit_ms * announce.units / 1_000
    return f"the work would take {whole_s:.0f} s on this node, but the bid was for {bid.work_ms / 1000:.0f} s"
