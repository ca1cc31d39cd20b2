"""Why a job is in its state, what it waits for, until when at most, what happens then, and what its buyer can do.

A pure function of the job log and, once `submit` is gone, of what the chain says. Never empty: whoever asks is told
something to hold on to, also when the job log is damaged.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, replace

from ...protocol.contract.accounts import Contract
from ...protocol.limits.trade import SILENT_WINNER_S, UNSOLD_AFTER_S
from ...protocol.units import format_cyx
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase
from ...scheduler.contract.decline_text import counted, decline_text

UNDECIDED = frozenset({JobPhase.DRAFT, JobPhase.QUEUED, JobPhase.AWARDED, JobPhase.UNSOLD})
"""Where another order might have found a worker."""
NOTHING_LOST = "nothing was paid"
INCONCLUSIVE = "inconclusive"  # an ending of contracts before release 0.4.0, which cost the jurors' fees


@dataclass(frozen=True, slots=True)
class Cause:
    """Nodes that do not take part, counted, and what could be done about it. `said` is the latest hint of one."""

    count: int
    reason: str
    said: str
    advice: str
    label: str = ""  # `reason` in words

    def __str__(self) -> str:
        return counted(self.count, self.label) + (f": {self.said}" if self.said else "")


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


def explain(told: JobLog, now_ms: int, *, running: bool, chain: OnChain | None = None) -> Explanation:
    """`running` says whether the `submit` of this job is up; `chain` is what the chain was asked when it is not."""
    left = not told.ended and not running
    causes = _causes(told)
    if not told.ended and _talking(told):
        found = _conversation(told, left=left)
    elif told.ended:
        found = _ended(told)
    else:
        found = _left(told, chain) if left else _live(told, now_ms)
    advice = found.advice
    if told.phase in UNDECIDED and not left:
        advice += tuple(one for one in dict.fromkeys(cause.advice for cause in causes) if one not in advice)
    state = told.phase.value
    notes = _notes(told, now_ms)
    found = replace(found, money=told.account.money)
    return replace(found, state=state, since_ms=told.since_ms, causes=causes, advice=advice, notes=notes)


def _causes(told: JobLog) -> tuple[Cause, ...]:
    found = [(one, decline_text(one.code or one.reason, one.hint)) for one in told.declines.values()]
    counts = Counter((one.reason, text) for one, text in found).most_common()
    said = {(one.reason, text): one.hint for one, text in found}
    return tuple(Cause(count, reason, said[reason, text], text.buyer, text.label) for (reason, text), count in counts)


def _notes(told: JobLog, now_ms: int) -> tuple[str, ...]:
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


def _inconclusive_costs(told: JobLog) -> list[int]:
    return [one.cost_micro_cyx or 0 for one in told.account.money.contracts if one.status == INCONCLUSIVE]


def _cost(told: JobLog) -> str:
    money = told.account.money
    if told.account.damaged:
        return "its cost cannot be read"
    return NOTHING_LOST if money.cost_micro_cyx == 0 and not money.locked_micro_cyx else f"it cost {money}"


def _live(told: JobLog, now_ms: int) -> Explanation:
    match told.phase:
        case JobPhase.DRAFT:
            return Explanation(
                "the job was just submitted; the escrow balance and the chain are being checked", "the chain's answer"
            )
        case JobPhase.QUEUED:
            heard = counted(len(told.declines), "declined") if told.declines else "no node has answered so far"
            why = f"the job is announced every second, to more nodes each time; {heard}"
            until_ms = told.since_ms + int(1_000 * UNSOLD_AFTER_S)
            silent = (
                ()
                if told.declines
                else (
                    "see who is online with `cyxnode network status`, and check your connection with `cyxnode doctor`",
                )
            )
            return Explanation(why, "a bid", until_ms, f"it ends unsold; {_cost(told)}", silent)
        case JobPhase.AWARDED:
            why = "the best bidder won the award: it is downloading the job and testing its first step"
            until_ms = told.since_ms + int(1_000 * SILENT_WINNER_S)
            then = "the next bidder in the ranking gets an award; the first to start gets the job"
            return Explanation(why, "a node to start", until_ms if now_ms <= until_ms else None, then)
        case JobPhase.CLAIMED:
            why = "the worker has claimed an instalment; randomly selected jurors verify samples of it"
            then = "if a majority approves, the worker is paid for it; a claim that is not approved costs you nothing"
            return _under_contract(told, Explanation(why + _progress(told, now_ms), "a majority of jurors", then=then))
        case JobPhase.CARRIED:
            why = "jurors approved an instalment, and the worker was paid for it"
            then = "it is a checkpoint, or the result if it was the last"
            return _under_contract(told, Explanation(why, "its download", then=then))
        case _:
            then = "each approved instalment is paid, and is a checkpoint from which another worker can resume"
            why = f"the worker is computing{_progress(told, now_ms)}"
            return _under_contract(told, Explanation(why, "the worker's next claim", then=then))


def _progress(told: JobLog, now_ms: int) -> str:
    if told.worked is None:
        return ""
    at_ms, news = told.worked
    return f"; it reported {news.progress_ppm / 10_000:.1f} %, {max(0, now_ms - at_ms) / 1000:.0f} s ago"


def _under_contract(told: JobLog, found: Explanation) -> Explanation:
    """With what is paid so far, and what a notice changes."""
    advice = ["wait: a silent or late worker gets notice and is replaced, and only approved instalments are paid"]
    if "checkpoint" in told.details:
        found = replace(found, why=f"{found.why}; paid so far: {told.details['checkpoint']}")
        advice += _checkpoint_advice(told)
    if "notice" not in told.details:
        return replace(found, advice=tuple(advice))
    why = f"{found.why}; you have given notice: {told.details['notice'] or 'no reason was recorded'}"
    then = "the contract is closed and the unspent price refunded; unless you cancelled, the rest is sold again"
    return Explanation(why, "the worker's last claim, or the end of the notice period", None, then, tuple(advice[1:]))


def _checkpoint_advice(told: JobLog) -> tuple[str, ...]:
    trains = told.placed is not None and told.placed.kind == "train"
    return (f"save the last paid weights: cyxnode job checkpoint {told.name} --output FILE",) if trains else ()


def _talking(told: JobLog) -> bool:
    talks = told.placed is not None and told.placed.kind == "converse"
    return talks and told.phase in (JobPhase.RUNNING, JobPhase.SETTLED)


def _conversation(told: JobLog, *, left: bool) -> Explanation:
    why = "its `chat` process has exited" if left else "a chat session is open, and you sign for each response"
    then = "the worker is paid for the responses that you signed for, and the rest is refunded"
    return Explanation(why, "the worker to close the contract" if left else "your next prompt", then=then)


def _ended(told: JobLog) -> Explanation:
    cause = told.cause or "no reason was given"
    again = ("change the job, or submit it again",)
    if told.phase in (JobPhase.UNSOLD, JobPhase.FAILED) and _inconclusive_costs(told):
        why = f"it produced no result: {cause}; {_cost(told)}"
        return Explanation(why, advice=('submit it again with precision="float32", which has no inconclusive verdict',))
    match told.phase:
        case JobPhase.SETTLED if _talking(told):
            return Explanation(f"the conversation has ended: {cause}; the rest was refunded")
        case JobPhase.SETTLED:
            paid = "without a juror's approval" if told.unverified else "for each approved instalment"
            why = f"you have the result, and the worker was paid {paid}"
            why += f"; it ended early: {told.shortcoming}" if told.shortcoming else ""
            return Explanation(why, advice=(f"see where it is: cyxnode job result {told.name}",))
        case JobPhase.UNSOLD:
            return Explanation(f"no node started it: {cause}; {_cost(told)}", advice=() if told.declines else again)
        case JobPhase.FAILED:
            why = f"the job failed: {cause}; {_cost(told)}"
            return Explanation(why, advice=again)
        case _:
            return Explanation(f"it was cancelled: {cause}; {_cost(told)}", advice=again)


def _left(told: JobLog, chain: OnChain | None) -> Explanation:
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
    contract = chain.contract
    if contract is None:
        return Explanation(f"{gone}; its contract has ended", advice=(fetch,))
    paid = f"{contract.paid_units} of {contract.terms.units} units are paid"
    if contract.closed:
        return Explanation(f"{gone}; its contract is closed, and {paid}", advice=(fetch,))
    what = "the worker is computing"
    waits_for = "the worker's next claim"
    if contract.claim is not None:
        what = "jurors are verifying an instalment"
        waits_for = "a majority of jurors"
    then = "the worker is paid for each approved instalment without you, and closes the contract after the last"
    if contract.notice_slot:
        what = f"{what}, and you have given notice"
        then = "the contract can be closed, which refunds the rest"
    advice = (fetch, *(_checkpoint_advice(told) if contract.paid_units else ()))
    return Explanation(f"{gone}; {what}; {paid}", waits_for, then=then, advice=advice)
