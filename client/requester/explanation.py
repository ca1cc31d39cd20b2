"""Why a job is in its state, what it waits for, until when at most, what happens then, and what its buyer can do.

A pure function of the chronicle and, once `submit` is gone, of what the chain says. Never empty: whoever asks is told
something to hold on to, also when the chronicle is damaged.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace

from ...protocol.contract.accounts import Contract, State
from ...protocol.limits.deal import WORKER_SILENT_S
from ...protocol.limits.trade import SILENT_WINNER_S, UNSOLD_AFTER_S
from ...protocol.units import format_cyx
from ...scheduler.chronicle.account import Money
from ...scheduler.chronicle.chronicle import Chronicle
from ...scheduler.chronicle.facts import INCONCLUSIVE
from ...scheduler.chronicle.phases import JobPhase

ADVICE = {
    "BUSY": "wait until they are idle, and submit again",
    "PRICE": "raise the budget",
    "MEMORY": "ask for less memory",
    "REGION": "remove the region requirement",
    "DEVICE": "remove the device requirement",
    "GPUS": "ask for fewer gpus, or wait for a node with that many GPUs or CPU slots (cyxnode run --slots N)",
    "GATED": "ask an operator with access to the model to run with --gated-models, or upload the weights",
    "STAKE": "wait: their stakes are locked by other jobs, or too small for this price",
    "DRAINING": "wait for other nodes: these are shutting down or paused",
    "MODEL": "see what is served: cyxnode market models",
    "DISK": "wait for other nodes, or send less data",
    "PURSE": "increase your escrow balance: cyxnode wallet deposit",
    "FEE": "raise the juror fee",
    "ROLL": "wait for more jurors that can verify it",
    "SLOW": "serve the data faster, or leave this machine running",
    "ORDER": "read their reason, change the job, and submit it again",
    "CHAIN": "wait: they could not reach the chain",
}
"""Reason of a node that does not bid -> what a buyer can do about it."""
UNDECIDED = frozenset({JobPhase.DRAFT, JobPhase.QUEUED, JobPhase.AWARDED, JobPhase.UNSOLD})
"""Where another order might have found a worker."""
NOTHING_LOST = "nothing was paid"
NEWS = {
    State.WORKING: ("the worker is computing", "the worker's claim"),
    State.CLAIMED: ("the worker has submitted its claim, and jurors are verifying it", "three juror signatures"),
    State.CARRIED: ("jurors approved the claim", "your signature, or the end of the objection period"),
    State.OBJECTED: ("you objected to the claim", "five new jurors"),
}
"""State of a contract whose `submit` is gone -> what happens, and what is waited for."""


@dataclass(frozen=True, slots=True)
class Cause:
    """Nodes that do not take part, counted, and what could be done about it. `said` is the latest hint of one."""

    count: int
    reason: str
    said: str
    advice: str


@dataclass(frozen=True, slots=True)
class Explanation:
    """`until_ms` is None when there is no such limit; `waits_for` and `then` are empty once nothing is waited for."""

    why: str
    waits_for: str = ""
    until_ms: int | None = None
    then: str = ""
    advice: tuple[str, ...] = ()
    state: str = ""
    since_ms: int = 0
    causes: tuple[Cause, ...] = ()
    notes: tuple[str, ...] = ()
    money: Money = Money()  # noqa: RUF009 - frozen


@dataclass(frozen=True, slots=True)
class OnChain:
    """What the chain says of a job: its contract while that runs. `fault` says why the chain could not be asked."""

    contract: Contract | None = None
    fault: str = ""


def explain(told: Chronicle, now_ms: int, *, running: bool, chain: OnChain | None = None) -> Explanation:
    """`running` says whether the `submit` of this job is up; `chain` is what the chain was asked when it is not."""
    if told.archived is not None:
        from ...compat import jobs

        return jobs.explain(told)
    left, causes = not told.ended and not running, _causes(told)
    if not told.ended and _talking(told):
        found = _conversation(told, left=left)
    elif told.ended:
        found = _ended(told)
    else:
        found = _left(told, chain) if left else _live(told, now_ms)
    advice = found.advice
    if told.phase in UNDECIDED and not left:
        advice += tuple(one for one in dict.fromkeys(cause.advice for cause in causes) if one not in advice)
    state, notes = told.phase.value, _notes(told, now_ms)
    found = replace(found, money=told.account.money)
    return replace(found, state=state, since_ms=told.since_ms, causes=causes, advice=advice, notes=notes)


def _causes(told: Chronicle) -> tuple[Cause, ...]:
    counted = Counter(one.reason for one in told.declines.values()).most_common()
    said = {one.reason: one.hint for one in told.declines.values()}
    return tuple(
        Cause(count, reason, said[reason], ADVICE.get(reason, "ask its operator")) for reason, count in counted
    )


def _notes(told: Chronicle, now_ms: int) -> tuple[str, ...]:
    notes = []
    if told.trouble is not None:
        at_ms, detail = told.trouble
        ago = f", {max(0, now_ms - at_ms) // 1000} s ago" if not told.ended else ""
        notes.append(f"last error{ago}: {detail}")
    if len(told.jobs) > 1:
        notes.append(f"it was announced {len(told.jobs)} times: each replaced worker closes its own contract")
    if unpaid := _inconclusive_costs(told):
        fees = f"their workers were not paid, and the jurors' fees were {format_cyx(sum(unpaid))} CYX"
        notes.append(f"jurors found {len(unpaid)} of its claims inconclusive: {fees}")
    if told.damaged:
        notes.append(f"{told.damaged} records of this job cannot be read, so this report is incomplete")
    if told.shortened:
        notes.append("the job's event log is full: later declines and errors are not counted")
    return tuple(notes)


def _inconclusive_costs(told: Chronicle) -> list[int]:
    return [one.cost_micro_cyx or 0 for one in told.account.money.contracts if one.status == INCONCLUSIVE]


def _cost(told: Chronicle) -> str:
    money = told.account.money
    if told.account.damaged:
        return "its cost cannot be read"
    return NOTHING_LOST if money.cost_micro_cyx == 0 and not money.locked_micro_cyx else f"it cost {money}"


def _live(told: Chronicle, now_ms: int) -> Explanation:
    match told.phase:
        case JobPhase.DRAFT:
            return Explanation(
                "the job was just submitted; the escrow balance and the chain are being checked", "the chain's answer"
            )
        case JobPhase.QUEUED:
            heard = f"{len(told.declines)} nodes do not bid" if told.declines else "no node has answered so far"
            why = f"the job is announced every second, to more nodes each time; {heard}"
            until_ms = told.since_ms + int(1_000 * UNSOLD_AFTER_S)
            silent = (
                () if told.declines else ("find out why no node responds: run cyxnode doctor, and check --bootstrap",)
            )
            return Explanation(why, "a bid", until_ms, f"it ends UNSOLD; {_cost(told)}", silent)
        case JobPhase.AWARDED:
            why = "the best bidder won the award: it is downloading the job and testing its first step"
            until_ms = told.since_ms + int(1_000 * SILENT_WINNER_S)
            then = "the next bidder in the ranking gets an award; the first to start gets the job"
            return Explanation(why, "a node to start", until_ms if now_ms <= until_ms else None, then)
        case JobPhase.RUNNING:
            why = "the worker is computing"
            if told.worked is not None:
                at_ms, news = told.worked
                why += f": {news.progress_ppm / 10_000:.1f} %, {max(0, now_ms - at_ms) / 1000:.0f} s ago"
            then = "completed work is claimed and paid, and another worker resumes from its checkpoint"
            gone = f"a worker that is silent for {WORKER_SILENT_S:.0f} s or more is replaced, if the budget covers both"
            return Explanation(why, "the worker's claim", told.deadline_ms, then, (gone,))
        case JobPhase.CLAIMED:
            why = "the worker has submitted its claim; seven randomly selected jurors verify the same steps"
            then = (
                "once three approve, you get the result and sign, and the worker is paid; unresponsive "
                "jurors are replaced after half an hour; without a verdict you are refunded after 15 hours"
            )
            return Explanation(why, "three juror signatures", then=then)
        case JobPhase.CARRIED:
            waits_for = "the result to be downloaded and saved, or an objection"
            then = "without either the worker is paid after 12 hours"
            return Explanation("three jurors approved the claim", waits_for, then=then)
        case _:
            then = "if they uphold the claim your bond is lost, and the worker is paid"
            advice = ("wait: this usually takes minutes, and at most a day",)
            return Explanation(f"you objected: {told.cause}", "five of seven new jurors", then=then, advice=advice)


def _talking(told: Chronicle) -> bool:
    talks = told.placed is not None and told.placed.kind == "converse"
    return talks and told.phase in (JobPhase.RUNNING, JobPhase.SETTLED)


def _conversation(told: Chronicle, *, left: bool) -> Explanation:
    why = "its `chat` process has exited" if left else "a chat session is open, and you sign for each response"
    then = "the worker is paid for the responses that you signed for, and the rest is refunded"
    return Explanation(why, "the worker to close the contract" if left else "your next prompt", told.deadline_ms, then)


def _ended(told: Chronicle) -> Explanation:
    cause = told.cause or "no reason was given"
    again = ("change the job, or submit it again",)
    if told.phase in (JobPhase.UNSOLD, JobPhase.FAILED) and _inconclusive_costs(told):
        why = f"it produced no result: {cause}; {_cost(told)}"
        return Explanation(why, advice=('submit it again with precision="float32", which has no inconclusive verdict',))
    match told.phase:
        case JobPhase.SETTLED if _talking(told):
            return Explanation(f"the conversation has ended: {cause}; the rest was refunded")
        case JobPhase.SETTLED:
            why = "jurors approved the claim, you have the result, and the worker was paid"
            why += f"; it ended early: {told.shortcoming}" if told.shortcoming else ""
            return Explanation(why, advice=(f"see where it is: cyxnode job result {told.name}",))
        case JobPhase.UNSOLD:
            return Explanation(f"no node started it: {cause}; {_cost(told)}", advice=again)
        case JobPhase.FAILED:
            why = f"the job failed: {cause}; {_cost(told)}"
            return Explanation(why, advice=again)
        case _:
            return Explanation(f"it was cancelled: {cause}; {_cost(told)}", advice=again)


def _left(told: Chronicle, chain: OnChain | None) -> Explanation:
    """The job goes on without its `submit`: nothing that it earned or lost depends on it."""
    gone = "its `submit` process exited before the job ended"
    if told.job is None:
        return Explanation(f"{gone}, before the job was announced: nothing is owed", advice=("submit it again",))
    fetch = f"resume it and download its result: cyxnode job result {told.name}"
    if chain is None or chain.fault:
        why = f"{gone}; the job continues, and its state is read from the chain"
        why += f", but the chain could not be reached: {chain.fault}" if chain is not None else ""
        return Explanation(why, "the chain's answer", advice=(fetch,))
    if chain.contract is None and told.bound is None:
        why = f"{gone}, while it was waiting for a worker; it has no contract on the chain, and {_cost(told)}"
        return Explanation(why, advice=(f"announce it again: cyxnode job result {told.name}",))
    if chain.contract is None:
        return Explanation(f"{gone}; its contract has ended", advice=(fetch,))
    what, waits_for = NEWS.get(chain.contract.state, ("its contract has ended", "any node to settle the contract"))
    then = "it is settled without you, and unspent funds are refunded"
    return Explanation(f"{gone}; {what}", waits_for, then=then, advice=(fetch,))
