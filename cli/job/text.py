"""Formats a buyer's jobs as text, tables and JSON. Text from peers is stripped of control codes and markup."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import asdict
from datetime import datetime
from typing import Any

from rich.console import Console
from rich.table import Table

from ...client.limits import ID_SHOWN
from ...client.network.display import MARKET, Display
from ...client.record.differences import setting_text
from ...client.record.entries import RunEvent
from ...client.record.states import JobState
from ...client.requester.explanation import Explanation
from ...client.requester.job_index import RESULTS
from ...client.requester.progress import comparison_lines, stage_text
from ...client.requester.standings import Standing
from ...client.requester.summary import JobPart, JobSummary, PhaseSpan
from ...common.text import aligned, elapsed_text, plain, unmarked, utc_text
from ...protocol.evidence.frozen.protocol1 import AuditedAward
from ...protocol.job_kinds import pool_traits, traits
from ...protocol.loss_curve import metric_text
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.log.job_log import JobLog
from ...scheduler.buyer.log.phases import JobPhase, Outcome

BAR_WIDTH = 40
DIFFERENCES_SHOWN = 4
WIDTH = 180
ACTORS = {"time": "time", "buyer": "you", "owner": "a provider's owner", "founder": "the network's founder"}
PART_LABELS = {"purse": "submission", "sale": "auction", "judging": "verification", "payment": "download"}


def format_duration(ms: int) -> str:
    """Format a duration, as in '4.20 s', '3 min 20 s' or '2 h 5 min'."""
    seconds = abs(ms) // 1000
    if seconds < 60:
        return f"{abs(ms) / 1000:.2f} s"
    if seconds < 3600:
        return f"{seconds // 60} min {seconds % 60} s"
    return f"{seconds // 3600} h {seconds % 3600 // 60} min"


def format_time(at_ms: int) -> str:
    """Format a Unix time in milliseconds as UTC."""
    return utc_text(at_ms // 1000)


def format_relative_time(at_ms: int, now_ms: int) -> str:
    """Format a time with its distance from now, as in '2026-01-01 10:00:00 UTC, 5.00 s ago'."""
    distance = format_duration(at_ms - now_ms)
    return f"{format_time(at_ms)}, {'in ' + distance if at_ms >= now_ms else distance + ' ago'}"


def wide_console() -> Console:
    """Return a console for standard output. If that is no terminal, the console is wide enough for tables."""
    console = Console()
    return console if console.is_terminal else Console(width=WIDTH)


def list_lines(
    jobs: Sequence[JobSummary],
    display: Display = MARKET,
    descriptions: Mapping[int, str] | None = None,
    standings: Sequence[Standing] = (),
) -> list[str]:
    """Return a table with one row per job. An open job's details and next command get a line below its row.

    `descriptions` replace those of some jobs, by their number.
    """
    locked = ("locked (CYX)",) if any(summary.locked_micro_cyx for summary in jobs) else ()
    headings = ("cost (CYX)", *locked) if display.shows_prices else ("worker", "verification")
    loss_heading = ("validation loss",) if any(summary.validation_loss is not None for summary in jobs) else ()
    rows = [("id", "kind", "state", "submitted", *headings, *loss_heading, "what")]
    for summary, standing in zip(jobs, standings or [Standing()] * len(jobs), strict=True):
        has_ended = summary.outcome is not None
        description = (descriptions or {}).get(summary.number) or summary.what
        if summary.name:
            description = f"{summary.name}: {description}"
        description += _differences_text(standing.differing_settings)
        if display.shows_prices:
            facts = [_cost_cell(summary), *(format_cyx(summary.locked_micro_cyx) for _ in locked)]
        else:
            verdict = "-" if traits(summary.kind).counts_seconds else summary.verification.verdict
            facts = [display.with_names(summary.worker[:8]) or "-", verdict]
        if loss_heading:
            is_failed = summary.outcome is Outcome.FAILED  # Its last loss may be that of step 0.
            loss = "-" if summary.validation_loss is None or is_failed else metric_text(summary.validation_loss)
            facts.append(f"{loss} best" if standing.is_best else loss)
        if display.shows_prices and traits(summary.kind).counts_seconds:
            description += ", not verified"
        if summary.worse_than_start and not summary.reason:
            description += " (worse than the start)"
        if summary.is_deleted:
            description = f"deleted: {description}"
        cells = (
            summary.job_id[:ID_SHOWN] if summary.number else "-",
            summary.kind,
            summary.view.label,
            f"{datetime.fromtimestamp(summary.submitted_at_ms / 1_000):%Y-%m-%d %H:%M}",
            *facts,
            f"{description} ({summary.reason})" if has_ended and summary.reason else description,
        )
        rows.append(cells)
    heading, *job_lines = aligned(rows)
    lines = [heading]
    for summary, line in zip(jobs, job_lines, strict=True):
        lines.append(line.rstrip())
        if (activity := summary.activity).state != JobState.ENDED:
            remark = summary.reason if activity.state == JobState.SUBMITTED else summary.waiting
            is_said_by_wait = summary.waiting and activity.state in (JobState.WAITING_FOR_JUROR, JobState.STOPPED)
            detail = remark if is_said_by_wait else "; ".join(filter(None, dict.fromkeys([activity.detail, remark])))
            next_command = activity.next_command
            if summary.detached and summary.job_state == JobState.CANCELLING:
                next_command = f"cyxnode job result {summary.job_id[:ID_SHOWN]}"
            command = "" if summary.waiting or not next_command else f"({next_command})"
            lines.append(" " * (ID_SHOWN + 2) + f"{detail}  {command}".strip())
    return [plain(line) for line in lines]


def _differences_text(settings: Mapping[str, Any]) -> str:
    shown = [f"{name}={setting_text(value)}" for name, value in settings.items()][:DIFFERENCES_SHOWN]
    more = [f"and {len(settings) - len(shown)} more"] if len(settings) > len(shown) else []
    return f", {' '.join(shown + more)}" if shown else ""


def _cost_cell(summary: JobSummary) -> str:
    if summary.cost_micro_cyx is not None:
        return format_cyx(summary.cost_micro_cyx)
    upper_bound = summary.money.at_most_micro_cyx
    if summary.notes:
        return "unreadable"
    return "unknown" if upper_bound is None else f"unknown, at most {format_cyx(upper_bound)}"


def status_lines(summary: JobSummary, files: dict[str, str], display: Display = MARKET) -> list[str]:
    """Return the output of `job status`: the six lines that `submit` ends with, then further details."""
    reason = "" if summary.outcome is None else summary.reason
    duration = format_duration(summary.completed_in_ms) if summary.completed_in_ms is not None else "-"
    worker = display.with_names(summary.worker)
    (_, cost), *money = [("cost", "unreadable")] if summary.notes else summary.money.rows
    if summary.completed_at_ms is None and not summary.notes:
        cost += f" so far; prices at most {format_cyx(summary.budget_micro_cyx)} CYX"
    if summary.max_cost_micro_cyx:
        money.append(("max cost", f"{format_cyx(summary.max_cost_micro_cyx)} CYX"))
    lines = [
        f"job id        {summary.job_id}",
        f"status        {summary.view.with_reason(reason)}",
        f"result        {summary.result or files.get('answers', '-')}",
        f"receipt       {files.get('receipt', '-')}",
        f"completed in  {duration}",
        f"cost          {cost}" if display.shows_prices else f"worker        {worker or '-'}",
    ]
    if summary.waiting:
        lines.append(f"waiting       {summary.waiting}")
    elif summary.activity.next_command:
        lines.append(f"next          {summary.activity.next_command}")
    if summary.checkpoint_uri:
        lines.append(f"checkpoint    {summary.checkpoint_uri}")
    if summary.verified_by:
        lines.append(f"verified by   {display.names(summary.verified_by)}")
    lines.append(f"verification  {summary.verification}")
    if summary.outcome is not None:
        steps = f", with {summary.steps_done:,} of {summary.steps_ordered:,} steps" if summary.steps_done else ""
        lines.append(f"outcome       {summary.outcome}{steps}")
    if summary.sweep:
        lines.append(f"sweep         {summary.sweep}")
    if summary.parent:
        lines.append(f"continues     {summary.parent}")
    if summary.name or summary.is_deleted:
        lines.append(f"run           {'deleted' if summary.is_deleted else summary.name}")
    lines += [f"{name:13} {text}" for name, text in money if display.shows_prices]
    lines.append(f"order         {summary.what}, submitted {format_time(summary.submitted_at_ms)}")
    if display.shows_prices and worker and summary.price_micro_cyx is not None:
        lines.append(f"worker        {worker} for at most {format_cyx(summary.price_micro_cyx)} CYX")
    lines += [f"{name:13} {files[name]}" for name in (*RESULTS, "folder", "log") if name in files]
    if summary.training_metrics:
        metrics = (f"{name} {metric_text(value, 'g')}" for name, value in summary.training_metrics.items())
        lines.append(f"metrics       {', '.join(metrics)}")
    lines += comparison_lines(summary.start_comparison)
    if summary.progress and traits(summary.kind).has_contracts:  # An evaluation has no epoch and no loss.
        lines.append(f"progress      {_progress(summary.progress)}")
    lines += [f"{name:13} {signature}" for name, signature in summary.transactions.items() if display.shows_prices]
    return [plain(line) for line in [*lines, *(f"note          {note}" for note in summary.notes)]]


def _progress(progress: dict[str, int]) -> str:
    return (
        f"{progress['progress_ppm'] / 10_000:.1f} %, epoch {progress['current_epoch']}, "
        f"loss {metric_text(progress['batch_loss_micro'] / 1e6, '.4f')}"
    )


def explanation_lines(name: str, explanation: Explanation, now_ms: int, display: Display = MARKET) -> list[str]:
    """Return the output of `job explain`: the job's state, its cause, the next deadline and advice."""
    view = explanation.view
    is_said_by_why = view.state == view.activity.state and view.activity.detail in explanation.why
    lines = [
        f"job id     {name}",
        f"state      {view.label if is_said_by_why else view}",
    ]
    if view.state in (
        JobState.SUBMITTED,
        JobState.ENDED,
    ):  # The journal may not know when other states began.
        lines.append(f"since      {format_relative_time(explanation.since_ms, now_ms)}")
    lines.append(f"why        {explanation.why}")
    if explanation.waits_for:
        lines.append(f"waits for  {explanation.waits_for}")
    if (blocker := view.activity.blocker) is not None:
        lines.append(f"depends on {ACTORS[blocker.ended_by]}")
    if explanation.until_ms is not None:
        lines.append(f"until      {format_relative_time(explanation.until_ms, now_ms)}, at most")
    if explanation.then:
        lines.append(f"then       {explanation.then}")
    lines.append(f"verdict    {explanation.verification}")
    lines += [f"declined   {cause}" for cause in explanation.causes]
    lines += [f"{name:10} {text}" for name, text in explanation.money.rows if display.shows_prices]
    if explanation.worker and not display.shows_prices:
        lines.append(f"worker     {display.with_names(explanation.worker)}")
    lines += [f"you can    {text}" for text in explanation.advice]
    lines += [f"note       {text}" for text in explanation.notes]
    return [plain(line) for line in lines]


def explanation_json(name: str, explanation: Explanation) -> dict[str, Any]:
    """Return the output of `job explain --json`."""
    return {
        "job_id": name,
        "job_state": explanation.view.state,
        "outcome": explanation.view.outcome,
        "activity": asdict(explanation.view.activity),
        "since_ms": explanation.since_ms,
        "why": explanation.why,
        "fix": explanation.fix,
        "waits_for": explanation.waits_for,
        "until_ms": explanation.until_ms,
        "then": explanation.then,
        "nodes": [
            {"count": cause.count, "reason": cause.reason, "said": cause.said, "advice": cause.advice}
            for cause in explanation.causes
        ],
        "advice": list(explanation.advice),
        "notes": list(explanation.notes),
        "cost_micro_cyx": explanation.money.cost_micro_cyx,
        "locked_micro_cyx": explanation.money.locked_micro_cyx,
        "money": asdict(explanation.money),
        "verification": asdict(explanation.verification),
    }


def show_trace(
    console: Console, job_log: JobLog, phases: list[PhaseSpan], parts: list[JobPart], display: Display = MARKET
) -> None:
    """Print a job's states, and then its main parts, as bars on a common time axis."""
    ends = [part.began_ms + part.lasted_ms for part in parts]
    total_ms = max(1, max([phase.at_ms + (phase.lasted_ms or 0) for phase in phases] + ends) - job_log.placed_at_ms)

    def bar(began_ms: int, lasted_ms: int) -> str:
        offset = min(BAR_WIDTH - 1, BAR_WIDTH * max(0, began_ms - job_log.placed_at_ms) // total_ms)
        return " " * offset + "█" * max(1, min(BAR_WIDTH - offset, round(BAR_WIDTH * lasted_ms / total_ms)))

    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for phase in phases:
        duration = elapsed_text(phase.lasted_ms / 1_000) if phase.lasted_ms is not None else ""
        start = f"{(phase.at_ms - job_log.placed_at_ms) / 1000:.2f} s"
        phase_bar = bar(phase.at_ms, phase.lasted_ms or 0)
        state, cause = _phase_text(job_log, phase, display)
        table.add_row(phase.id, start, state, f"{duration:>10}", phase_bar, unmarked(cause))
    console.print(table)
    totals = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for part in parts:
        totals.add_row(
            PART_LABELS.get(part.name, part.name),
            f"{elapsed_text(part.lasted_ms / 1_000):>9}",
            bar(part.began_ms, part.lasted_ms),
        )
    console.print(totals)


def _phase_text(job_log: JobLog, phase: PhaseSpan, display: Display) -> tuple[str, str]:
    """Return a stored phase and its cause in the words in which `submit` has reported them."""
    stage = "started" if phase.state == JobPhase.RUNNING.value and phase.cause.startswith("worker ") else phase.state
    is_claim = phase.state == JobPhase.CARRIED.value
    is_unverified = is_claim and "unverified" in phase.cause
    event = RunEvent(at_ms=phase.at_ms, kind="stage", name=stage, detail=phase.cause, unverified=is_unverified)
    label, cause = stage_text(event, display)
    if phase.lasted_ms is None and job_log.outcome is not None:
        return job_log.outcome, cause
    return label if is_claim else phase.state, cause


def trace_json(job_log: JobLog, phases: list[PhaseSpan], parts: list[JobPart]) -> dict[str, Any]:
    """Return the output of `job trace --json`, which also has every stage and transaction."""
    return {
        "job_id": job_log.name,
        "submitted_at_ms": job_log.placed_at_ms,
        "transitions": [
            {
                "id": phase.id,
                "at_ms": phase.at_ms,
                "offset_ms": phase.at_ms - job_log.placed_at_ms,
                "state": phase.state,
                "cause": phase.cause,
                "lasted_ms": phase.lasted_ms,
            }
            for phase in phases
        ],
        "stages_ms": {name: at_ms - job_log.placed_at_ms for name, at_ms in job_log.stages.items()},
        "parts_ms": {part.name: part.lasted_ms for part in parts},
        "transactions": dict(job_log.transactions),
        "damaged_records": job_log.damaged,
    }


def show_audit(console: Console, award: AuditedAward) -> None:
    """Print an auction's ranked bids and its outcome."""
    table = Table(box=None, padding=(0, 2, 0, 0))
    for heading in ("", "bidder", "price (CYX)", "seconds", "earned", "failed", "effective cost (CYX)"):
        table.add_column(heading, justify="left" if heading == "bidder" else "right")
    for rank, bid in enumerate(award.ranking):
        offer = bid.message
        marker = "→" if bid.sender == award.worker else ""
        table.add_row(
            marker or str(rank + 1),
            base58(bid.sender)[:ID_SHOWN],
            format_cyx(offer.price),
            f"{(offer.starts_in_ms + offer.work_ms) / 1000:.1f}",
            format_cyx(offer.done),
            format_cyx(offer.failed),
            format_cyx(award.rules.cost(award.announce, offer)),
        )
    console.print(table)
    for line in audit_lines(award):
        console.print(line, highlight=False, soft_wrap=True, markup=False)


def audit_lines(award: AuditedAward) -> list[str]:
    """Return lines that give an auction's winner and price, and whether recomputing the award confirms them."""
    skipped_note = f", after {award.place} better ones were skipped" if award.place else ""
    time_value = award.announce.worth_micro_per_s
    price = f"{format_cyx(award.terms.price)} CYX"
    return [
        f"job id       {base58(award.job)}",
        f"winner       {base58(award.worker)}: number {award.place + 1} of {len(award.ranking)} bids{skipped_note}",
        f"bid          {price} for the time limit of {award.terms.units} seconds; only the running time is paid"
        if pool_traits(award.terms.pool).counts_seconds
        else f"paid         {price} for all {award.terms.units} units, as it bid",
        f"time value   {format_cyx(time_value)} CYX per second to the buyer"
        if time_value
        else "time value   not set by the buyer",
        f"ok           {award.fault or 'recomputed from the signed bids: the same winner, the same price'}",
    ]


def audit_json(award: AuditedAward) -> dict[str, Any]:
    """Return the output of `job audit --json`."""
    return {
        "job_id": base58(award.job),
        "winner": base58(award.worker),
        "place": award.place,
        "price_micro_cyx": award.terms.price,
        "limit_micro_cyx": award.announce.price_limit,
        "fault": award.fault,
        "ranking": [
            {
                "bidder": base58(bid.sender),
                "price_micro_cyx": bid.message.price,
                "work_ms": bid.message.work_ms,
                "done_micro_cyx": bid.message.done,
                "failed_micro_cyx": bid.message.failed,
                "effective_cost_micro_cyx": award.rules.cost(award.announce, bid.message),
            }
            for bid in award.ranking
        ],
    }
