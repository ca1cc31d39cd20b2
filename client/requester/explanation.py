"""Explains a job's state: its cause, what the job waits for and how long, and what the buyer can do.

The explanation only words the job's `RunView` and its log. There is always one, even if the log is damaged.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from ...common.text import plain
from ...protocol.evidence.verification import Verification
from ...protocol.job_kinds import traits
from ...protocol.limits.trade import SILENT_WINNER_S, UNSOLD_AFTER_S
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.log.account import Money
from ...scheduler.buyer.log.blocker import DELAY_CAUSES, PAYMENT_CAUSES, Blocker, BlockerCause
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase, Outcome
from ...scheduler.contract.decline_text import counted, decline_text
from ..record.activity import JobActivity
from ..record.blockers import QUEUE, WORDINGS
from ..record.run_view import RunView, step_counts
from ..record.states import DELAYS, JobState

UNDECIDED = frozenset({JobPhase.DRAFT, JobPhase.ANNOUNCED, JobPhase.AWARDED, JobPhase.UNSOLD})
"""The phases without a worker, in which advice about the nodes' declines is useful."""
NOTHING_LOST = "nothing was paid"
INCONCLUSIVE = "inconclusive"  # an ending of contracts before release 0.4.0, which cost the jurors' fees


@dataclass(frozen=True, slots=True)
class Cause:
    """A reason for which `count` nodes declined the job, with advice. `said` is the latest hint from such a node."""

    count: int
    reason: str
    said: str
    advice: str
    label: str = ""  # `reason` in words

    def __str__(self) -> str:
        return counted(self.count, self.label) + (f": {self.said}" if self.said else "")


@dataclass(frozen=True, slots=True)
class Explanation:
    """A job's state in words for the user.

    `until_ms` is the deadline of the current wait, or None. `waits_for` and `then` are empty if the job is not waiting.
    """

    why: str
    waits_for: str = ""
    until_ms: int | None = None
    then: str = ""
    advice: tuple[str, ...] = ()
    since_ms: int = 0
    causes: tuple[Cause, ...] = ()
    notes: tuple[str, ...] = ()
    money: Money = Money()  # noqa: RUF009 - frozen
    verification: Verification = field(default_factory=Verification)
    view: RunView = RunView(JobState.UNKNOWN)  # noqa: RUF009 - frozen
    worker: str = ""
    fix: str = ""  # as in `JobSummary`


def explain(
    job_log: JobLog,
    now_ms: int,
    *,
    running: bool,
    chain_problem: str = "",
    report: JobActivity | None = None,
    shows_prices: bool = True,
) -> Explanation:
    """Explain a job's state. The worker's `report` is used if no process is `running` the job."""
    is_detached = not job_log.ended and not running
    lacks_worker = job_log.phase in UNDECIDED or job_log.outcome is Outcome.UNSOLD
    causes = _causes(job_log) if shows_prices or lacks_worker else ()
    view = RunView.of(job_log, now_ms, running=running, report=report)
    activity = view.activity
    if not job_log.ended and view.state is JobState.ENDED:
        explanation = Explanation(f"{activity.detail}, and nothing is left to do{_cost_suffix(job_log, shows_prices)}")
    elif not traits(job_log.kind).has_contracts:
        explanation = _explain_evaluation(job_log, view, shows_prices)
    elif not job_log.ended and _is_started_conversation(job_log):
        explanation = _explain_conversation(job_log, is_detached=is_detached)
    elif job_log.ended:
        explanation = _explain_ended(job_log, shows_prices)
    elif activity.state == JobState.READY:
        why = f"the work is finished{' and paid' * shows_prices}, and its result is {activity.detail}"
        if (end := job_log.reported_end) is not None and end.reason:
            why = f"{end.reason}; its result is {activity.detail}"
        explanation = Explanation(why, advice=(f"download it: cyxnode job result {job_log.name}",))
    elif activity.blocker is not None:
        explanation = _explain_blocker(job_log, activity, activity.blocker, is_detached, shows_prices)
    elif traits(job_log.kind).counts_seconds and activity.state == JobState.RUNNING:
        explanation = _explain_running_script(job_log, is_detached=is_detached)
    elif is_detached:
        explanation = _explain_detached(job_log, activity, shows_prices)
    else:
        explanation = _explain_running(job_log, now_ms, shows_prices)
    if view.state == JobState.CANCELLING and activity.state != JobState.READY:
        explanation = _as_cancelled(explanation, job_log, activity, is_detached=is_detached)
    if is_detached and chain_problem:
        explanation = replace(explanation, why=f"{explanation.why}; the chain could not be reached: {chain_problem}")
    advice = explanation.advice
    if lacks_worker and not is_detached and not _timed_out_at_worker(job_log):
        advice += tuple(hint for hint in dict.fromkeys(cause.advice for cause in causes) if hint not in advice)
    notes = _notes(job_log, now_ms, explanation.why)
    worker = "" if job_log.bound is None else base58(job_log.bound.worker)
    fix = job_log.interruption_fix if is_detached else job_log.cause_facts.fix
    explanation = replace(
        explanation, fix=fix, worker=worker, money=job_log.account.money, verification=job_log.verification, view=view
    )
    return replace(explanation, since_ms=job_log.since_ms, causes=causes, advice=advice, notes=notes)


def _timed_out_at_worker(job_log: JobLog) -> bool:
    """Return whether a node had taken the job when its `wait` ended, so that other nodes' declines did not matter."""
    return job_log.outcome is Outcome.UNSOLD and job_log.bound is not None and job_log.phase is not JobPhase.UNSOLD


def _causes(job_log: JobLog) -> tuple[Cause, ...]:
    declines = [(decline, decline_text(decline.reason_name)) for decline in job_log.declines.values()]
    counts = Counter((decline.reason, text) for decline, text in declines).most_common()
    hints = {(decline.reason, text): decline.hint for decline, text in declines}
    return tuple(Cause(count, reason, hints[reason, text], text.buyer, text.label) for (reason, text), count in counts)


def _notes(job_log: JobLog, now_ms: int, why: str) -> tuple[str, ...]:
    notes = []
    if job_log.last_problem is not None:
        at_ms, detail = job_log.last_problem
        ago = f", {max(0, now_ms - at_ms) // 1000} s ago" if not job_log.ended else ""
        report = detail.split(": ", 1)[-1]  # A worker's report follows its id.
        if job_log.blocker is None or report not in why:
            notes.append(f"last error{ago}: {detail}")
    if traits(job_log.kind).has_contracts and (count := len(job_log.account.started)) > 1:
        notes.append(f"it has had {count} contracts: each replaced worker closes its own")
    if unpaid := _inconclusive_costs(job_log):
        fees = f"their workers were not paid, and the jurors' fees were {format_cyx(sum(unpaid))} CYX"
        notes.append(f"jurors found {len(unpaid)} of its claims inconclusive: {fees}")
    if damaged_count := job_log.damaged + job_log.is_delay_damaged:
        notes.append(f"{damaged_count} records of this job cannot be read, so this report is incomplete")
    if job_log.shortened:
        notes.append("the job's event log is full: later declines and errors are not counted")
    return tuple(notes)


def _inconclusive_costs(job_log: JobLog) -> list[int]:
    return [
        contract.cost_micro_cyx or 0 for contract in job_log.account.money.contracts if contract.status == INCONCLUSIVE
    ]


def _cost_suffix(job_log: JobLog, shows_prices: bool) -> str:
    return f"; {_cost_text(job_log)}" if shows_prices else ""


def _cost_text(job_log: JobLog) -> str:
    money = job_log.account.money
    if job_log.account.damaged:
        return "its cost cannot be read"
    return NOTHING_LOST if money.cost_micro_cyx == 0 and not money.locked_micro_cyx else f"it cost {money}"


def _explain_running(job_log: JobLog, now_ms: int, shows_prices: bool) -> Explanation:
    match job_log.phase:
        case JobPhase.DRAFT if job_log.is_draft:
            return Explanation("the job is being prepared, and has no price yet", "the process that submitted it")
        case JobPhase.DRAFT:
            return Explanation(
                "the job was just submitted; the escrow balance and the chain are being checked", "the chain's answer"
            )
        case JobPhase.ANNOUNCED:
            responses = (
                counted(len(job_log.declines), "declined") if job_log.declines else "no node has answered so far"
            )
            why = f"the job is announced every second, to more nodes each time; {responses}"
            until_ms = job_log.since_ms + int(1_000 * UNSOLD_AFTER_S)
            advice: tuple[str, ...] = (
                ()
                if job_log.declines
                else (
                    "see who is online with `cyxnode network status`, and check your connection with `cyxnode doctor`",
                )
            )
            return Explanation(why, "a bid", until_ms, f"it ends unsold{_cost_suffix(job_log, shows_prices)}", advice)
        case JobPhase.AWARDED:
            trial = "" if traits(job_log.kind).counts_seconds else " and testing its first step"
            why = f"the best bidder won the award: it is downloading the job{trial}"
            until_ms = job_log.since_ms + int(1_000 * SILENT_WINNER_S)
            then = "the next bidder in the ranking gets an award; the first to start gets the job"
            return Explanation(why, "a node to start", until_ms if now_ms <= until_ms else None, then)
        case _ if not shows_prices and "notice" not in job_log.details:
            is_claimed = job_log.phase is JobPhase.CLAIMED
            why = "jurors are verifying an instalment" if is_claimed else "the worker is computing"
            waits_for = "a majority of jurors" if is_claimed else "the worker's next claim"
            advice = _checkpoint_advice(job_log) if "checkpoint" in job_log.details else ()
            return Explanation(why + _progress_text(job_log, now_ms), waits_for, advice=advice)
        case JobPhase.CLAIMED:
            why = "the worker has claimed an instalment; randomly selected jurors verify samples of it"
            then = "if a majority approves, the worker is paid for it; a claim that is not approved costs you nothing"
            return _add_contract_details(
                job_log, Explanation(why + _progress_text(job_log, now_ms), "a majority of jurors", then=then)
            )
        case JobPhase.CARRIED:
            why = "jurors approved an instalment, and the worker was paid for it"
            then = "it is a checkpoint, or the result if it was the last"
            return _add_contract_details(job_log, Explanation(why, "its download", then=then))
        case _:
            then = "each approved instalment is paid, and is a checkpoint from which another worker can resume"
            why = f"the worker is computing{_progress_text(job_log, now_ms)}"
            return _add_contract_details(job_log, Explanation(why, "the worker's next claim", then=then))


def _explain_running_script(job_log: JobLog, *, is_detached: bool) -> Explanation:
    name = job_log.name
    advice = (
        f"see its output: cyxnode job logs {name} --follow",
        f"save its files so far: cyxnode job checkpoint {name} --output so-far",
        *[f"wait for it and download its result: cyxnode job result {name}"] * is_detached,
    )
    why = "its worker runs the script, or collects its files"
    return Explanation(why, "the script's end", then="any exit is final", advice=advice)


def _explain_blocker(
    job_log: JobLog, activity: JobActivity, blocker: Blocker, is_detached: bool, shows_prices: bool
) -> Explanation:
    name = job_log.name
    wording = WORDINGS[blocker.cause]
    why = activity.detail if blocker.cause is BlockerCause.DETACHED else str(blocker)
    if activity.state in DELAYS and blocker.cause in DELAY_CAUSES:
        why = ": ".join(filter(None, [DELAYS[activity.state][0], activity.reason]))
    has_queue = wording.next_command == QUEUE
    choices = blocker.choices(name)
    advice = [*choices, *[f"see all providers and their jobs: {QUEUE}"] * has_queue]
    if is_detached and blocker.cause is not BlockerCause.STOPPED:
        action = "wait for it" if has_queue else "resume it"
        advice.append(f"{action} and download its result: cyxnode job result {name}")
    if not choices:
        effect = "pay only for" if shows_prices else "keep the"
        advice.append(f"end it, and {effect} work that is done: cyxnode job cancel {name}")
    then = wording.then + "; waiting costs nothing, and the price stays as agreed" * (shows_prices and has_queue)
    return Explanation(why, wording.waits_for, then=then, advice=tuple(advice))


def _as_cancelled(
    explanation: Explanation, job_log: JobLog, activity: JobActivity, *, is_detached: bool
) -> Explanation:
    """Rewrite the explanation of an open job for one that is cancelled, and so only waits for its end."""
    cause = None if activity.blocker is None else activity.blocker.cause
    if cause is not None and activity.next_command.startswith("cyxnode job result"):
        waits_for = "you to fetch it"
    elif job_log.bound is None or cause in (BlockerCause.CHAIN, *PAYMENT_CAUSES):
        waits_for = explanation.waits_for
    else:
        waits_for = "the worker to close its contract, or the end of the notice period"
    advice = [advice for advice in explanation.advice if "cyxnode job accept" in advice]
    advice += [f"save the work that was done, if any: cyxnode job result {job_log.name}"] * is_detached
    return Explanation(f"it is cancelled; {explanation.why}", waits_for, then="it ends", advice=tuple(advice))


def _progress_text(job_log: JobLog, now_ms: int) -> str:
    task = f" ({plain(job_log.task)})" if job_log.task else ""
    if job_log.worked is None:
        return task
    at_ms, report = job_log.worked
    return f"{task}; it reported {report.progress_ppm / 10_000:.1f} %, {max(0, now_ms - at_ms) / 1000:.0f} s ago"


def _add_contract_details(job_log: JobLog, explanation: Explanation) -> Explanation:
    """Extend an explanation with the work paid so far, and with the effect of a notice if one was given."""
    advice = ["wait: a silent or late worker gets notice and is replaced, and only approved instalments are paid"]
    if "checkpoint" in job_log.details:
        explanation = replace(explanation, why=f"{explanation.why}; paid so far: {job_log.details['checkpoint']}")
        advice += _checkpoint_advice(job_log)
    if "notice" not in job_log.details:
        return replace(explanation, advice=tuple(advice))
    why = f"{explanation.why}; you have given notice: {job_log.details['notice'] or 'no reason was recorded'}"
    then = "the contract is closed and the unspent price refunded"
    then += "" if job_log.stop is not None else "; the rest is sold again"
    return Explanation(why, "the worker's last claim, or the end of the notice period", None, then, tuple(advice[1:]))


def _checkpoint_advice(job_log: JobLog) -> tuple[str, ...]:
    advice = f"save the last paid weights: cyxnode job checkpoint {job_log.name} --output FILE"
    return (advice,) if traits(job_log.kind).has_weights else ()


def _is_started_conversation(job_log: JobLog) -> bool:
    return traits(job_log.kind).is_interactive and job_log.phase in (JobPhase.RUNNING, JobPhase.SETTLED)


def _explain_conversation(job_log: JobLog, *, is_detached: bool) -> Explanation:
    why = "its `chat` process has exited" if is_detached else "a chat session is open, and you sign for each response"
    then = "the worker is paid for the responses that you signed for, and the rest is refunded"
    return Explanation(why, "the worker to close the contract" if is_detached else "your next prompt", then=then)


def _explain_evaluation(job_log: JobLog, view: RunView, shows_prices: bool) -> Explanation:
    why = f"it is {view.with_reason(job_log.shortcoming if job_log.ended else '')}{_cost_suffix(job_log, shows_prices)}"
    if job_log.ended:
        return Explanation(why, advice=("run its command again, which reuses the responses that are paid",))
    blocker = view.activity.blocker
    waits_for = "the next responses" if blocker is None else WORDINGS[blocker.cause].waits_for
    if view.state is JobState.STOPPED:
        waits_for = "you to run it again"
    return Explanation(why, waits_for, advice=(f"end it, and keep its responses: cyxnode job cancel {job_log.name}",))


def _explain_ended(job_log: JobLog, shows_prices: bool) -> Explanation:
    cost = _cost_suffix(job_log, shows_prices)
    cause = job_log.cause or "no reason was given"
    retry_advice = ("change the job, or submit it again",)
    if job_log.phase in (JobPhase.UNSOLD, JobPhase.FAILED) and _inconclusive_costs(job_log):
        why = f"it produced no result: {cause}{cost}"
        return Explanation(why, advice=('submit it again with precision="float32", which has no inconclusive verdict',))
    result_advice = (f"see where it is: cyxnode job result {job_log.name}",)
    steps_done, steps_ordered = step_counts(job_log)
    delivery = "you have the result " + (f"after {steps_done:,} of {steps_ordered:,} steps" if steps_done else "so far")
    match job_log.outcome:
        case _ if job_log.is_deleted:
            return Explanation(f"its run was deleted, and only its receipt is kept{cost}")
        case Outcome.COMPLETED if _is_started_conversation(job_log):
            return Explanation(f"the conversation has ended: {cause}" + "; the rest was refunded" * shows_prices)
        case Outcome.COMPLETED:
            payment_text = (
                "without a juror's approval" if job_log.verification.unverified else "for each approved instalment"
            )
            why = "you have the result" + f", and the worker was paid {payment_text}" * shows_prices
            return Explanation(why, advice=result_advice)
        case Outcome.FAILED | Outcome.CANCELLED if traits(job_log.kind).counts_seconds and job_log.has_run:
            advice = (f"see its output: cyxnode job logs {job_log.name}", *result_advice)
            return Explanation(f"it has ended as {job_log.outcome}: {cause}{cost}", advice=advice)
        case Outcome.STOPPED_EARLY:
            return Explanation(f"`patience` stopped it when {cause}; {delivery}{cost}", advice=result_advice)
        case Outcome.FAILED if job_log.phase is JobPhase.SETTLED:
            why = f"it ended early: {cause}; {delivery}{cost}"
            return Explanation(why, advice=(*result_advice, *retry_advice))
        case Outcome.CANCELLED if steps_done:
            return Explanation(f"it was cancelled, and {delivery}{cost}", advice=result_advice)
        case Outcome.UNSOLD if _timed_out_at_worker(job_log) and job_log.cause_facts.fix:
            return Explanation(f"no node started it: {cause}{cost}", advice=(job_log.cause_facts.fix,))
        case Outcome.UNSOLD:
            return Explanation(f"no node started it: {cause}{cost}", advice=() if job_log.declines else retry_advice)
        case Outcome.FAILED:
            why = f"the job failed: {cause}{cost}"
            return Explanation(why, advice=retry_advice)
        case _:
            why = "it was cancelled" if cause == "cancelled" else f"it was cancelled: {cause}"
            return Explanation(why + cost, advice=retry_advice)


def _explain_detached(job_log: JobLog, activity: JobActivity, shows_prices: bool) -> Explanation:
    """Explain a job that has no blocker and no process. Its contract and payments continue without one."""
    preamble = "its `submit` process exited before the job ended"
    if job_log.job is None:
        return Explanation(f"{preamble}, before the job was announced: nothing is owed", advice=("submit it again",))
    if job_log.is_conversation:
        next_steps = (f"save the responses that were paid: cyxnode job result {job_log.name}", "submit the rest again")
        return Explanation(f"{preamble}, and only that process had the prompts", advice=next_steps)
    resume_advice = f"wait for it and download its result: cyxnode job result {job_log.name}"
    contract = job_log.contract
    is_running = activity.state == JobState.RUNNING
    preamble = "it is detached, and needs no process of yours" if is_running else f"it is detached; {activity.detail}"
    if contract is None:
        return Explanation(preamble, advice=(resume_advice,))
    payment_word = "paid" if shows_prices else "delivered"
    payment_text = f"{contract.paid_units} of {contract.terms.units} units are {payment_word}"
    work_text = "the worker is computing" if is_running else "its contract is open"
    work_text += f" ({activity.reason})" if is_running and activity.reason else ""
    waits_for = "the worker's next claim"
    if contract.claim is not None:
        work_text = "jurors are verifying an instalment"
        waits_for = "a majority of jurors"
    then = "the worker is paid for each approved instalment without you, and closes the contract after the last"
    if contract.notice_slot:
        work_text = f"{work_text}, and you have given notice"
        then = "the contract can be closed, which refunds the rest"
    advice = (resume_advice, *(_checkpoint_advice(job_log) if contract.paid_units else ()))
    return Explanation(
        f"{preamble}; {work_text}; {payment_text}", waits_for, then=then if shows_prices else "", advice=advice
    )
