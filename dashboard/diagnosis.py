"""Why a node gets no work, and what its owner can do about it. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ..protocol.messages.trade import Reason
from ..protocol.units import format_cyx, format_sol
from ..scheduler.sale.bid_log import BidOutcome
from .limits import RECENT_MS
from .status import Balances, Finding

LOW_LAMPORTS = 1_000_000  # the rent of a wallet, and about 20 transactions
AWARD_WAIT_MS = 60_000  # after which a bid without an award counts as unanswered
MORE_STAKE = "Raise --stake, or run `cyxnode wallet stake AMOUNT --name {name}`."
BUYERS_FAULT = "Only the buyer can change this."
DECLINE_FIXES = {
    Reason.BUSY: "More slots (--slots) let the node run more jobs at once.",
    Reason.PRICE: "The buyer's budget is below this node's price. Lower --rate to bid for such jobs.",
    Reason.MEMORY: "Close other programs, or raise --memory.",
    Reason.REGION: "The buyer asked for a region. Set --region if this machine is in it.",
    Reason.STAKE: MORE_STAKE,
    Reason.DRAINING: "The node was paused, or its device had failed.",
    Reason.MODEL: "See `cyxnode models add` for models, and --hub for weights from a hub.",
    Reason.DISK: "Free some disk space.",
    Reason.PURSE: f"The buyer's escrow balance is too low. {BUYERS_FAULT}",
    Reason.FEE: BUYERS_FAULT,
    Reason.ROLL: "In a small network, lower --min-jurors (at least 3).",
    Reason.SLOW: "If the uplink is faster than the node assumes, set --uplink.",
    Reason.ORDER: BUYERS_FAULT,
    Reason.CHAIN: "Run `cyxnode doctor` to check the RPC endpoint and the SOL balance.",
    Reason.GPUS: "The job needs several equal GPUs, or CPU slots (--slots), in a bubblewrap sandbox.",
    Reason.DEVICE: "The buyer asked for another kind of device.",
    Reason.GATED: "The model is gated. Get access to it on the hub, log in, and run the node with --gated-models.",
}
PAUSE_FIX = "It takes jobs again as soon as that is over. `cyxnode config show` lists the owner's rules."


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """`outcomes` are the oldest first. `paused` has the reason of each slot that takes no jobs."""

    name: str
    now_ms: int
    started_at_ms: int
    sells: bool = True
    serves_models: bool = False
    has_free_slot: bool = True
    working: bool = False
    paused: Sequence[tuple[str, str]] = ()
    all_paused: bool = False
    peers: int = 1
    partition: str = ""
    chain_error: str = ""
    balances: Balances | None = None
    rate_micro_cyx_per_s: int = 0
    outcomes: Sequence[BidOutcome] = ()


def diagnose(facts: NodeFacts) -> tuple[Finding, ...]:
    """The most important first. What keeps the node from bidding at all makes the market irrelevant."""
    blockers = tuple(_blockers(facts))
    return blockers if blockers or not facts.has_free_slot else tuple(_market(facts))


def _blockers(facts: NodeFacts) -> Iterator[Finding]:
    if facts.chain_error:
        fix = "Check --rpc and the connection with `cyxnode doctor`. The node keeps trying."
        yield Finding("chain", f"The chain cannot be read: {facts.chain_error}.", fix)
    if not facts.peers:
        fix = "Check the network's bootstrap address and the firewall with `cyxnode doctor`."
        yield Finding("no_peers", "No peer is connected, so the node hears of no jobs.", fix)
    if facts.partition:
        fix = "Run `cyxnode doctor`. The node reconnects by itself."
        yield Finding("partition", f"The network may be partitioned: {facts.partition}.", fix)
    for reason in dict.fromkeys(reason for _, reason in facts.paused):
        slots = [slot for slot, why in facts.paused if why == reason]
        which = "" if facts.all_paused and len(slots) == len(facts.paused) else f" ({', '.join(slots)})"
        is_explained = any(words in reason for words in ("cyxnode ", "(fix: ", "Ray"))  # or no rule of the owner
        yield Finding("paused", f"Paused{which}: {reason}.", "" if is_explained else PAUSE_FIX)
    if not facts.sells:
        yield Finding("judge_only", "The node only judges.", "Start it without --judge-only to bid for jobs.")
    if (held := facts.balances) is None:
        return
    if held.wallet_lamports < LOW_LAMPORTS:
        text = f"The wallet has {format_sol(held.wallet_lamports)} SOL, too little for transaction fees."
        yield Finding("no_sol", text, "Send SOL to the node's address.")
    if facts.sells and not held.free_stake_micro_cyx and not facts.working:
        text = f"All {format_cyx(held.stake_micro_cyx)} CYX of stake are locked, and a job needs free stake."
        yield Finding("stake", text, MORE_STAKE.format(name=facts.name))


def _market(facts: NodeFacts) -> Iterator[Finding]:
    """What became of the announcements since the last one that the node won."""
    recent = [one for one in facts.outcomes if one.at_ms > facts.now_ms - RECENT_MS]
    if not recent and not facts.working:
        since = "in the last hour" if facts.started_at_ms < facts.now_ms - RECENT_MS else "since the node started"
        fix = "The node is ready and waits for buyers. `cyxnode market` shows what others offer."
        yield Finding("no_announcements", f"No job was announced {since}.", fix)
    lost = recent[max((at + 1 for at, one in enumerate(recent) if one.outcome == "won"), default=0) :]
    if outbid := [one for one in lost if one.outcome == "outbid"]:
        yield _outbid(outbid, facts)
    declined = [one for one in lost if one.reason not in (None, Reason.BUSY, Reason.DRAINING)]
    for reason, times in Counter(one.reason for one in declined).most_common(3):
        assert reason is not None
        hint = next(one.hint for one in reversed(declined) if one.reason is reason)
        fix = DECLINE_FIXES.get(reason, "").format(name=facts.name)
        yield Finding(f"declined_{reason.name.lower()}", f"Declined {_jobs(times)}: {hint}.", fix)
    if unanswered := sum(one.outcome == "bid" and one.at_ms < facts.now_ms - AWARD_WAIT_MS for one in lost):
        fix = "The buyer cancelled, or did not get the bid. If this repeats, run `cyxnode doctor`."
        yield Finding("no_award", f"Bid for {_jobs(unanswered)} that nobody was awarded.", fix)


def _outbid(outbid: Sequence[BidOutcome], facts: NodeFacts) -> Finding:
    last = outbid[-1]
    text = f"Outbid on {_jobs(len(outbid))}. This node last bid {format_cyx(last.price)} CYX"
    if not last.winning_price:
        return Finding("outbid", f"{text}.", "Lower --rate.")
    text += f", the winner {format_cyx(last.winning_price)} CYX."
    if last.winning_price >= last.price:
        return Finding("outbid", text, "The buyer also weighs speed and the record of delivered work.")
    matching = format_cyx(facts.rate_micro_cyx_per_s * last.winning_price // last.price)
    models = " For inference jobs, lower the model's --price." if facts.serves_models else ""
    return Finding("outbid", text, f"`--rate {matching}` would have matched it.{models}")


def _jobs(count: int) -> str:
    return "1 job" if count == 1 else f"{count} jobs"
