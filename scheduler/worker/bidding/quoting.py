"""Pure rules for whether a node bids, at what price, and whether an order passes its trial.

An untrusted buyer gets only what it could pay for. It receives a bid only if its escrow balance covers the price and
the fees, and its download time is limited by the duration of the paid work.

A node bids only for a job that it can get paid for. Enough jurors with the memory for the job must be online. The node
also needs the stake for a deposit, disk space for the data and 36 training states, and an uplink that can serve one
claim to its jurors within 90 minutes. Even the shortest claim has to cover its jurors, so the free stake must be at
least seven times one juror's fee.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

from ....protocol.causes import shortened
from ....protocol.contract import footprint
from ....protocol.contract.accounts import Config, Purse, Terms
from ....protocol.contract.money import largest_deposit, min_deposit
from ....protocol.errors import CyxError
from ....protocol.evidence.bid_limits import max_upload_ms, within_limits
from ....protocol.evidence.ranking import MB, longest_ms, size_of, terms_of, unit_ms
from ....protocol.job_kinds import traits
from ....protocol.limits.trade import (
    GPU_STARTS_IN_MS,
    HINT_MAX_CHARS,
    MEMORY_USUAL_MB,
    OVERSTATED,
    RANKS_START_MS,
    UNDERSTATED,
    UPLINK_DEFAULT_BYTES_PER_S,
)
from ....protocol.limits.verification import SLICED_FROM_BYTES
from ....protocol.messages.presence import ModelOffer
from ....protocol.messages.trade import Announce, Bid, Decline, NoBid, Reason
from ....protocol.ports.compute import TrialResult
from ....protocol.units import JobId, base58, format_cyx
from .jurors import JurorCount


@dataclass(frozen=True, slots=True)
class Offer:
    """What a node currently sells in one pool.

    `mflop_per_s` is its throughput in the pool's precision, which converts announced work into time. `memory_mb` is the
    free memory of the compute device: RAM, or a GPU's VRAM.
    """

    kinds: frozenset[str]
    memory_mb: int
    disk_mb: int
    region: str
    mflop_per_s: int
    rate_micro_per_s: int
    model: ModelOffer | None = None  # The language model, if this is a model's pool.
    away: str = ""  # The reason why the node accepts no work, or empty if it does.
    device: str = "cpu"
    uplink_bytes_per_s: int = UPLINK_DEFAULT_BYTES_PER_S
    uses_hub: bool = True  # Whether the node downloads frozen weights from a hub.
    has_hub_token: bool = False  # Whether it can download gated models.
    host_memory_mb: int = 0  # A GPU host's free RAM, which checkpoints pass through.
    rule_price: int | None = None  # One job's price by the owner's rule, or None for the default rule.
    rule_decline: Decline | None = None  # Set if that rule gave no price.


@dataclass(frozen=True, slots=True)
class Situation:
    """The other inputs to a quote: both escrow accounts, the available jurors, and whether the node is busy.

    `own` is None while this node has no escrow account on the chain.
    """

    buyer: Purse
    own: Purse | None
    config: Config
    count_jurors: Callable[[Terms], JurorCount]
    judges_least: int
    busy: bool
    ignored_s: int  # How much longer this buyer is ignored.
    free_in_s: int = 0  # The expected remaining time of the current job, if it is a long one.
    starts_small: bool = False  # the first claims may be shorter, until their pay covers a whole instalment's deposit
    cooldown_s: int = 0  # How much longer this buyer's verified jobs are declined: see `cooldown.py`.
    is_queued: bool = False  # The job would wait for its turn, when the deposits of earlier claims are back.
    kind_obstacle: Decline | None = None  # Why the service of the job's kind does not run it.


class Unfit(CyxError):
    """This node declines an award. `blamed` means that the buyer lied or withheld data."""

    def __init__(self, reason: Reason, hint: str, wait_s: int = 0, *, blamed: bool = False) -> None:
        self.reason = reason
        self.wait_s = wait_s
        self.hint = shortened(hint, HINT_MAX_CHARS)
        self.blamed = blamed
        super().__init__(hint)


def lease_ms(announce: Announce, offer: Offer) -> int:
    """Return the time for which a job would hold its slots, to download and to compute."""
    compute_ms = footprint.working_ms(
        announce.kind,
        announce.work_mflop,
        announce.units,
        offer.mflop_per_s,
        offer.device,
        announce.ranks,
        announce.host_launches,
    )
    return compute_ms + 1_000 * footprint.fetch_s(announce.data_mb + (announce.saved_mb or 0))


def fixed_price(announce: Announce, offer: Offer) -> int:
    """Return the price by the default rule: the node's rate for the slots' time, plus the upload of checkpoints."""
    if offer.model is not None:  # A conversation is priced by its units, whatever token count it declares.
        return offer.model.cost(announce.units if traits(announce.kind).is_interactive else announce.tokens)
    price = max(1, lease_ms(announce, offer) * announce.ranks * offer.rate_micro_per_s // 1_000)
    return price + footprint.saving_price(announce.saved_mb or 0)


def draft_bid(job: JobId, announce: Announce, offer: Offer, own_purse: Purse | None) -> Bid:
    """Return the bid that a node would make if nothing stood in its way.

    Its duration includes all uploads, although the next job can run during them.
    """
    slot_ms = lease_ms(announce, offer)
    upload_ms = _upload_ms(announce, offer, split=False)
    if size_of(announce).instalments(slot_ms, _upload_ms(announce, offer, split=True), announce.instalment_s) > 1:
        upload_ms = _upload_ms(announce, offer, split=True)
    price = fixed_price(announce, offer) if offer.rule_price is None else offer.rule_price
    starts_in_ms = GPU_STARTS_IN_MS if offer.device == "cuda" and offer.model is None else 0
    starts_in_ms += RANKS_START_MS if announce.ranks > 1 else 0
    starts_in_ms *= traits(announce.kind).is_tried_first  # Both delays are those of a trial.
    done, failed = (0, 0) if own_purse is None else (own_purse.done, own_purse.failed)
    return Bid(job, price, starts_in_ms, slot_ms + upload_ms, done, failed, upload_ms)


def fits(announce: Announce, offer: Offer) -> bool:
    """Return whether an offer passes the commonest checks that need no chain. `quote` makes all of them."""
    is_placed = announce.region in ("", offer.region) and announce.device in ("", offer.device)
    return is_placed and not offer.away and announce.kind in offer.kinds and announce.memory_mb <= offer.memory_mb


def quote(job: JobId, announce: Announce, offer: Offer, situation: Situation) -> Bid | NoBid:
    """Return a bid for an announced job, or the reason for declining it."""
    bid = draft_bid(job, announce, offer, situation.own)
    decline = _decline_reason(announce, offer, situation, bid)
    if decline is not None or situation.own is None:
        return (decline or Decline(Reason.STAKE, "no escrow account")).for_job(job)
    return bid


def _upload_ms(announce: Announce, offer: Offer, *, split: bool) -> int:
    kind = announce.kind
    uplink = offer.uplink_bytes_per_s
    saved_mb = announce.saved_mb or 0
    has_jury = bool(announce.min_jury)
    return 1_000 * footprint.upload_s(kind, announce.state_mb, uplink, split=split, saved_mb=saved_mb, judged=has_jury)


def _decline_reason(announce: Announce, offer: Offer, situation: Situation, bid: Bid) -> Decline | None:
    """Return the first reason not to bid, or None if there is none."""
    if situation.kind_obstacle is not None:
        return situation.kind_obstacle
    terms = terms_of(announce, bid, 0)
    price = bid.price
    work_ms = bid.work_ms
    upload_s = bid.upload_ms // 1_000
    max_upload_s = max_upload_ms(announce) // 1_000
    jurors = situation.count_jurors(terms)
    needed = max(terms.min_jury, situation.judges_least)
    memory = "GPU memory" if offer.device == "cuda" else "memory"
    deposit = largest_deposit(terms, situation.config)
    if situation.starts_small:
        deposit = min_deposit(announce.kind, terms, situation.config)
    disk_mb = footprint.disk_mb(
        announce.kind, announce.data_mb, announce.state_mb, announce.units, announce.saved_mb or 0
    )
    uplink = f"this node's uplink of {footprint.mbit_text(offer.uplink_bytes_per_s)}"
    stake = 0 if situation.own is None else situation.own.free_stake
    if situation.is_queued and situation.own is not None:
        stake += situation.own.at_risk
    available = "are free when the node is idle" if situation.is_queued else "are free"
    rule_decline = offer.rule_decline or Decline(Reason.PRICE, "")
    checks = (
        (bool(offer.away), Reason.DRAINING, offer.away),
        (
            situation.ignored_s > 0,
            Reason.IGNORED_BUYER,
            f"this buyer's earlier orders never started on this node; retry in {situation.ignored_s} s",
        ),
        (
            bool(terms.min_jury) and situation.cooldown_s > 0,
            Reason.REFUSED_CLAIM,
            f"a claim for this buyer was refused, so this node takes none of its verified jobs for another "
            f"{-(-situation.cooldown_s // 3_600)} h, unless it runs with --allow-buyer {base58(situation.buyer.owner)}",
        ),
        (announce.kind not in offer.kinds, Reason.JOB_KIND, f"this node does not accept {announce.kind} jobs"),
        (
            announce.kind == "infer" and offer.model is not None and announce.pool != offer.model.job_pool,
            Reason.ORDER,
            "this node sells only conversations in this pool, because jurors could not verify a job",
        ),
        (announce.region not in ("", offer.region), Reason.REGION, f"this node is in {offer.region or 'no region'}"),
        (announce.device not in ("", offer.device), Reason.DEVICE, f"this node computes on {offer.device}"),
        (announce.hub_mb > 0 and not offer.uses_hub, Reason.MODEL, "this node does not download weights from a hub"),
        # A busy node that is also too expensive reports the price, so that the buyer does not wait for it.
        (situation.busy and price <= announce.price_limit, Reason.BUSY, "another job is running"),
        (situation.busy, Reason.PRICE, f"this node charges at least {format_cyx(price)} CYX"),
        (
            announce.memory_mb > offer.memory_mb,
            Reason.GPU_MEMORY if offer.device == "cuda" else Reason.MEMORY,
            f"{announce.memory_mb} MB of {memory} are needed, {offer.memory_mb} MB {available}",
        ),
        (
            offer.device == "cuda" and traits(announce.kind).has_weights and announce.state_mb > offer.host_memory_mb,
            Reason.MEMORY,
            f"{announce.state_mb} MB of RAM are needed for checkpoints, {offer.host_memory_mb} MB {available}",
        ),
        (disk_mb > offer.disk_mb, Reason.DISK, f"{disk_mb} MB of disk are needed, {offer.disk_mb} MB are free"),
        (
            upload_s > max_upload_s,
            Reason.SLOW_UPLINK,
            f"{uplink} needs {upload_s} s to upload the checkpoints, and the limit is {max_upload_s} s",
        ),
        (
            work_ms > longest_ms(announce) or not within_limits(announce, bid),
            Reason.JOB_TOO_LONG,
            f"the job would take {work_ms // 1000} s on this node, longer than a bid allows",
        ),
        (offer.rule_decline is not None, rule_decline.reason, rule_decline.hint),
        (price > announce.price_limit, Reason.PRICE, f"this node charges at least {format_cyx(price)} CYX"),
        (
            terms.price > announce.cost_limit,
            Reason.JUROR_FEES,
            f"this node charges at least {format_cyx(terms.price)} CYX with the jurors' fees",
        ),
        (
            announce.judging_slots < situation.config.waits.judging,
            Reason.FEE,
            f"the judging time must be at least the network's, {situation.config.waits.judging} slots",
        ),
        (
            situation.buyer.balance < terms.price,
            Reason.PURSE,
            f"the buyer's escrow balance must be at least {format_cyx(terms.price)} CYX, including the jurors' fees",
        ),
        (
            deposit > max(0, stake),
            Reason.STAKE,
            f"a claim's deposit is {format_cyx(deposit)} CYX, and this node has {format_cyx(stake)} CYX of free stake",
        ),
        (
            traits(announce.kind).is_verifiable and (jurors.live < needed or not jurors.can_approve(terms)),
            Reason.ROLL,
            jurors.shortage_text(needed),
        ),
        # This check comes last, because it makes the buyer upload the weights.
        (bool(announce.access) and not offer.has_hub_token, Reason.GATED, "this node does not download gated models"),
    )
    for applies, reason, hint in checks:
        if applies:
            return Decline(reason, hint, situation.free_in_s if reason is Reason.BUSY else 0)
    return None


def objection(announce: Announce, trial: TrialResult) -> str:
    """Return how the trial contradicts the announce, which is the buyer's fault, or an empty string."""
    if trial.objection:
        return trial.objection
    if trial.state_bytes > max(1, announce.state_mb) * MB:
        return f"a checkpoint has {trial.state_bytes / MB:.1f} MB, but {announce.state_mb} were announced"
    if footprint.is_sliced(announce.kind, announce.state_mb) and trial.state_bytes <= SLICED_FROM_BYTES:
        # jurors would fetch whole states for the fee of slices
        return f"a checkpoint has only {trial.state_bytes / MB:.1f} MB, but {announce.state_mb} were announced"
    if trial.judged_bytes > max(1, announce.judged_mb) * MB:
        needed_mb = trial.judged_bytes / MB
        return f"a juror needs {needed_mb:.1f} MB of the data, but {announce.judged_mb} were announced"
    saved_mb = announce.saved_mb or 0
    if trial.saved_bytes > saved_mb * MB:
        return f"it saves {trial.saved_bytes / MB:.1f} MB of checkpoints, but {saved_mb} were announced"
    if trial.tokens > announce.tokens:
        return f"it may take {trial.tokens} tokens, but {announce.tokens} were announced"
    numerator, denominator = UNDERSTATED
    least_bytes = trial.offloaded_bytes or trial.memory_bytes
    if least_bytes * denominator > max(1, announce.memory_mb) * MB * numerator:
        return f"it needs {least_bytes // MB} MB of memory, but {announce.memory_mb} were announced"
    if trial.work_mflop * denominator > announce.work_mflop * numerator + denominator:
        return f"it needs {trial.work_mflop} MFLOP, but {announce.work_mflop} were announced"
    return ""


def overstated(announce: Announce, terms: Terms, trial: TrialResult) -> str:
    """Return why the terms put too much of our stake at risk, or an empty string.

    An inflated fee raises the deposit, and an inflated memory requirement can restrict the jury to the buyer's own
    nodes.
    """
    if not terms.min_jury:
        return ""
    numerator, denominator = OVERSTATED
    needed_mb = max(MEMORY_USUAL_MB, -(-trial.memory_bytes // MB))
    if (trial.memory_bytes or announce.kind == "infer") and terms.memory_mb * denominator > needed_mb * numerator:
        return f"jurors need {needed_mb} MB of memory at most, but {terms.memory_mb} were announced"
    size = size_of(announce)
    measured = replace(
        size,
        work_mflop=trial.work_mflop or size.work_mflop,
        state_mb=max(1, -(-trial.state_bytes // MB)),
        judged_mb=max(size.hub_mb, 1, -(-trial.judged_bytes // MB)),
        saved_mb=-(-trial.saved_bytes // MB),
    )
    fee = measured.fee(terms.work_price, -(-terms.units // terms.instalment))
    if terms.fee * denominator > fee * numerator:
        return f"verifying it is worth a fee of {format_cyx(fee)} CYX, but its sizes give {format_cyx(terms.fee)}"
    return ""


def too_slow(announce: Announce, bid: Bid, trial: TrialResult, slowdown: float = 1.0) -> str:
    """Return why the trial was too slow to honour the bid, whoever is at fault, or an empty string.

    A node that is only somewhat slower than estimated still honours its bid. `slowdown` widens that tolerance.
    """
    if trial.unit_ms <= slowdown * footprint.trial_unit_ms(unit_ms(announce, bid), trial.launches):
        return ""
    total_s = trial.unit_ms * announce.units / 1_000
    return f"the work would take {total_s:.0f} s on this node, but the bid was for {bid.work_ms / 1000:.0f} s"
