"""Pure functions that explain why a node gets no work, and what its owner can do about it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from ...protocol.contract.draw import JURORS_MIN, majority
from ...protocol.messages.trade import BUSY_REASONS, Reason
from ...protocol.units import format_cyx, format_sol
from ...scheduler.contract.decline_text import MORE_STAKE, decline_text
from ...scheduler.worker.bidding.bid_log import BidOutcome
from ...scheduler.worker.bidding.rule_pricing import SLOW_RULE_FIX
from .limits import RECENT_MS
from .pauses import PAUSED_AFTER_JOB, PAUSED_NOW
from .status import Balances, Diagnosis, IdentityStatus

LOW_LAMPORTS = 1_000_000  # the rent of a wallet, and about 20 transactions
AWARD_WAIT_MS = 60_000  # a bid without an award counts as unanswered after this time
OUTAGES = {
    "other_network": "Another network answers at this one's address",
    "chain": "The chain is down",
    "bootstrap": "The bootstrap node is down",
    "no_network": "No network",
    "settings": "The network's settings are broken",
}
OTHER_NETWORK = Diagnosis(
    "other_network",
    "Another network answers at the address of this one. Its founder may have created it again.",
    "Ask the founder for a new invite, and run `cyxnode network join --switch INVITE`.",
)
PAUSE_FIX = "It takes jobs again as soon as that is over. `cyxnode config show` lists the owner's rules."


@dataclass(frozen=True, slots=True)
class OtherJurors:
    """The other nodes that are registered as jurors in a node's first pool, and how many of them are online."""

    registered: int
    online: int


@dataclass(frozen=True, slots=True)
class RuleCall:
    """One call of the owner's price rule. A bid that takes `limit_s` or longer can miss its auction."""

    seconds: float
    limit_s: float
    has_price: bool = False
    problem: str = ""

    @property
    def is_slow(self) -> bool:
        return self.has_price and self.seconds >= self.limit_s


@dataclass(frozen=True, slots=True)
class RuleHealth:
    """Why the price rule's file does not load, if so, and the latest calls of its current version, oldest first."""

    load_problem: str = ""
    calls: Sequence[RuleCall] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """The state of a node that `diagnose` examines.

    `outcomes` are sorted oldest first. `paused` has a (slot, reason) pair for each slot that takes no jobs.
    """

    name: str
    now_ms: int
    started_at_ms: int
    sells: bool = True
    serves_models: bool = False
    has_free_slot: bool = True
    working: bool = False
    paused: Sequence[tuple[str, str]] = ()
    awaiting_rules: Collection[str] = ()  # the paused slots that resume once the owner's rules allow it
    all_paused: bool = False
    peers: int = 1
    partition: str = ""
    chain_error: str = ""
    is_network_replaced: bool = False
    balances: Balances | None = None
    rate_micro_cyx_per_s: int = 0
    outcomes: Sequence[BidOutcome] = ()
    ranks_by_price: bool = True
    min_jurors: int = 0
    jurors: OtherJurors | None = None  # None until the registry was read
    juror_refusal: str = ""  # why the chain does not register this node as a juror
    price_rule: RuleHealth | None = None


def diagnose(facts: NodeFacts) -> tuple[Diagnosis, ...]:
    """Return a node's problems, most important first. The market is only examined if nothing prevents bidding."""
    blockers = tuple(_blockers(facts))
    rule_findings = () if facts.price_rule is None else tuple(_rule_findings(facts.price_rule))
    if blockers or not facts.has_free_slot:
        return *blockers, *rule_findings
    market_findings = tuple(_market_findings(facts))
    if any(finding.code == "price_rule_slow" for finding in rule_findings):  # A late bid follows its job's award.
        market_findings = tuple(finding for finding in market_findings if finding.code != "no_award")
    return *rule_findings, *market_findings


def _rule_findings(health: RuleHealth) -> Iterator[Diagnosis]:
    fix = "Correct the file. The node loads it again when it changes."
    if health.load_problem:
        yield Diagnosis("price_rule_failed", f"The price rule does not load: {health.load_problem}.", fix)
    elif problems := [call.problem for call in health.calls if call.problem]:
        text = f"The price rule failed in {_share_of_calls(len(problems), health)}: {problems[-1]}."
        yield Diagnosis("price_rule_failed", text, fix)
    if slow_calls := [call for call in health.calls if call.is_slow]:
        slowest = max(slow_calls, key=lambda call: call.seconds)
        text = (
            f"The price rule was too slow to win in {_share_of_calls(len(slow_calls), health)}: it took up to "
            f"{slowest.seconds:.2f} s, and bidding can close {slowest.limit_s:g} s after another node's bid."
        )
        yield Diagnosis("price_rule_slow", text, f"{SLOW_RULE_FIX.capitalize()}.")


def _share_of_calls(count: int, health: RuleHealth) -> str:
    return "its only call" if len(health.calls) == 1 else f"{count} of its last {len(health.calls)} calls"


def missing_jurors(jurors: OtherJurors | None, min_jurors: int) -> Diagnosis | None:
    """Return a diagnosis if too few jurors are online for a network that sells only verified jobs.

    Offline jurors can be selected too, so those online must also be a majority.
    """
    if jurors is None or not min_jurors:
        return None
    needed = max(min_jurors, majority(jurors.registered))
    missing = needed - jurors.online
    if missing <= 0:
        return None
    text = f"No job can be sold: {needed} other nodes must be online as jurors, and {missing} "
    text += "is missing." if missing == 1 else "are missing."
    fix = "Invite more providers, or start a juror here with `cyxnode up --name juror --judge-only`."
    if jurors.registered >= needed:
        fix = "Start the nodes that `cyxnode network status` lists as missing."
    return Diagnosis("jurors", text, fix + _min_jurors_advice(min_jurors))


def _min_jurors_advice(min_jurors: int) -> str:
    """Return advice to lower --min-jurors, or '' if it is already at the smallest jury that buyers accept."""
    if min_jurors <= JURORS_MIN:
        return ""
    return f" In a small network, lower --min-jurors from {min_jurors} to {JURORS_MIN}."


def outages(identities: Sequence[IdentityStatus], problems: Sequence[Diagnosis]) -> tuple[str, ...]:
    """Return a short headline for each part of the network, and for the home's nodes, if they are down."""
    codes = {problem.code for problem in problems} | {
        finding.code for identity in identities for finding in identity.findings
    }
    if OTHER_NETWORK.code in codes:
        codes -= {"chain", "bootstrap"}
    stopped = [
        identity.name
        for identity in identities
        if identity.is_node and identity.running is None
        if not any(finding.code == "starting" for finding in identity.findings)
    ]
    nodes = [f"{len(stopped)} nodes are down"] if len(stopped) > 1 else [f"Node {name} is down" for name in stopped]
    nodes = ["Your node is down"] if stopped == ["node"] else nodes  # the default name
    return *(text for code, text in OUTAGES.items() if code in codes), *nodes


def _blockers(facts: NodeFacts) -> Iterator[Diagnosis]:
    if facts.is_network_replaced:
        yield OTHER_NETWORK
        yield Diagnosis("chain", "The chain cannot be read, and the node keeps trying.")
        return
    if facts.chain_error:
        fix = "The node keeps trying. Check --rpc with `cyxnode doctor`; a private network needs `cyxnode network run`."
        yield Diagnosis("chain", f"The chain cannot be read: {facts.chain_error}.", fix)
    if not facts.peers:
        fix = (
            "`cyxnode network status` shows whether the bootstrap node runs, and `cyxnode doctor` checks the firewall."
        )
        yield Diagnosis("no_peers", "No peer is connected, so the node hears of no jobs.", fix)
    if facts.partition:
        fix = "Run `cyxnode doctor`. The node reconnects by itself."
        yield Diagnosis("partition", f"The network may be partitioned: {facts.partition}.", fix)
    for reason in dict.fromkeys(reason for _, reason in facts.paused):
        slots = [slot for slot, slot_reason in facts.paused if slot_reason == reason]
        slot_list = "" if facts.all_paused and len(slots) == len(facts.paused) else f" ({', '.join(slots)})"
        fix = PAUSE_FIX if slots[0] in facts.awaiting_rules else ""
        fix = "`cyxnode resume` ends the pause." if reason in (PAUSED_NOW, PAUSED_AFTER_JOB) else fix
        yield Diagnosis("paused", f"Paused{slot_list}: {reason}.", fix)
    if facts.juror_refusal:
        fix = "The node keeps trying."
        yield Diagnosis("not_a_juror", f"The chain refuses this node as a juror: {facts.juror_refusal}.", fix)
    if not facts.sells:
        yield Diagnosis("judge_only", "The node only judges.", "Start it without --judge-only to bid for jobs.")
    elif facts.peers and not facts.juror_refusal and (shortage := missing_jurors(facts.jurors, facts.min_jurors)):
        yield shortage
    balances = facts.balances
    if balances is None:
        return
    if balances.wallet_lamports < LOW_LAMPORTS:
        text = f"The wallet has {format_sol(balances.wallet_lamports)} SOL, too little for transaction fees."
        yield Diagnosis("no_sol", text, "Send SOL to the node's address.")
    if facts.sells and not balances.free_stake_micro_cyx and not facts.working:
        text = f"All {format_cyx(balances.stake_micro_cyx)} CYX of stake are locked, and deposits need free stake."
        yield Diagnosis("stake", text, MORE_STAKE.format(name=facts.name))


def _market_findings(facts: NodeFacts) -> Iterator[Diagnosis]:
    """Explain the outcomes of the recent announcements since the node last won one."""
    recent = [bid for bid in facts.outcomes if bid.at_ms > facts.now_ms - RECENT_MS]
    if not recent and not facts.working:
        since = "in the last hour" if facts.started_at_ms < facts.now_ms - RECENT_MS else "since the node started"
        fix = "The node waits for buyers. `cyxnode market nodes` shows what others ask."
        yield Diagnosis("no_announcements", f"No job was announced {since}.", fix)
    since_last_win = recent[max((index + 1 for index, bid in enumerate(recent) if bid.outcome == "won"), default=0) :]
    if outbid := [bid for bid in since_last_win if bid.outcome == "outbid"]:
        yield _outbid(outbid, facts)
    declined = [bid for bid in since_last_win if bid.reason not in (None, *BUSY_REASONS, Reason.DRAINING)]
    for reason, count in Counter(bid.reason for bid in declined).most_common(3):
        assert reason is not None
        hint = next(bid.hint for bid in reversed(declined) if bid.reason is reason)
        fix = decline_text(reason.name).owner.format(name=facts.name)
        fix += _min_jurors_advice(facts.min_jurors) if reason is Reason.ROLL else ""
        yield Diagnosis(
            f"declined_{reason.name.lower()}",
            f"Declined {_job_count_text(count)}: {hint or decline_text(reason.name).label}.",
            fix,
        )
    if unanswered := sum(bid.outcome == "bid" and bid.at_ms < facts.now_ms - AWARD_WAIT_MS for bid in since_last_win):
        fix = "The buyer cancelled, or did not get the bid. If this repeats, run `cyxnode doctor`."
        yield Diagnosis("no_award", f"Bid for {_job_count_text(unanswered)} that nobody was awarded.", fix)


def _outbid(outbid: Sequence[BidOutcome], facts: NodeFacts) -> Diagnosis:
    if not facts.ranks_by_price:
        reason = "In a group, a job goes to the node that would finish it first, unless its buyer names one."
        return Diagnosis("outbid", f"Outbid on {_job_count_text(len(outbid))}.", reason)
    last = outbid[-1]
    text = f"Outbid on {_job_count_text(len(outbid))}. This node last bid {format_cyx(last.price)} CYX"
    if not last.winning_price:
        return Diagnosis("outbid", f"{text}.", "Lower --rate.")
    text += f", the winner {format_cyx(last.winning_price)} CYX."
    if last.winning_price >= last.price:
        return Diagnosis("outbid", text, "The buyer also weighs speed and the record of paid and failed claims.")
    matching_rate = format_cyx(facts.rate_micro_cyx_per_s * last.winning_price // last.price)
    models = " For inference jobs, lower the model's --price." if facts.serves_models else ""
    return Diagnosis("outbid", text, f"`--rate {matching_rate}` would have matched it.{models}")


def _job_count_text(count: int) -> str:
    return "1 job" if count == 1 else f"{count} jobs"
