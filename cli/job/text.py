"""How a requester's jobs look: as lines and tables for people, as JSON for programs. Peers' words lose their tricks."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from rich.console import Console
from rich.table import Table

from ...client.json_keys import with_standard_keys
from ...client.requester.explanation import Explanation
from ...client.requester.job_index import RESULTS
from ...client.requester.summary import ID_SHOWN, JobPart, JobSummary, PhaseSpan
from ...common.text import elapsed_text, plain, unmarked, utc_text
from ...protocol.evidence.frozen.protocol1 import AuditedAward
from ...protocol.units import base58, format_cyx
from ...scheduler.buyer.log.job_log import JobLog

BAR_WIDTH = 40
WIDTH = 180
PART_LABELS = {"purse": "deposit", "sale": "auction", "judging": "verification"}


def span(ms: int) -> str:
    """A duration, e.g. '4.20 s', '3 min 20 s', '2 h 5 min'."""
    seconds = abs(ms) // 1000
    if seconds < 60:
        return f"{abs(ms) / 1000:.2f} s"
    if seconds < 3600:
        return f"{seconds // 60} min {seconds % 60} s"
    return f"{seconds // 3600} h {seconds % 3600 // 60} min"


def when(at_ms: int) -> str:
    """A point in time."""
    return utc_text(at_ms // 1000)


def from_now(at_ms: int, now_ms: int) -> str:
    """'2026-01-01 10:00:00 UTC, in 5.00 s' or ', 5.00 s ago'."""
    apart = span(at_ms - now_ms)
    return f"{when(at_ms)}, {'in ' + apart if at_ms >= now_ms else apart + ' ago'}"


def wide_console() -> Console:
    """Standard output: as wide as the terminal, and wide enough for tables where there is none."""
    console = Console()
    return console if console.is_terminal else Console(width=WIDTH)


def show_list(console: Console, jobs: list[JobSummary]) -> None:
    """One row a job."""
    table = Table(box=None, padding=(0, 2, 0, 0))
    locked = ("locked (CYX)",) if any(one.locked_micro_cyx for one in jobs) else ()
    for heading in ("id", "kind", "state", "submitted", "cost (CYX)", *locked, "what", "why"):
        table.add_column(heading, justify="right" if heading.endswith("(CYX)") else "left", overflow="fold")
    for one in jobs:
        state = f"{one.status}, detached" if one.left else one.status
        cells = (
            one.job_id[:ID_SHOWN],
            one.kind,
            state,
            when(one.submitted_at_ms),
            _cost_cell(one),
            *(format_cyx(one.locked_micro_cyx) for _ in locked),
            one.what,
            one.reason,
        )
        table.add_row(*(unmarked(cell) for cell in cells))
    console.print(table)


def _cost_cell(one: JobSummary) -> str:
    if one.cost_micro_cyx is not None:
        return format_cyx(one.cost_micro_cyx)
    most = one.money.at_most_micro_cyx
    return "unreadable" if one.notes else "unknown" if most is None else f"unknown, at most {format_cyx(most)}"


def status_lines(one: JobSummary, files: dict[str, str], *, unverified: bool) -> list[str]:
    """The six final lines, as far as they are settled, and what is known beyond them."""
    reason = f": {one.reason}" if one.reason else ""
    done = span(one.completed_in_ms) if one.completed_in_ms is not None else "-"
    (_, cost), *money = [("cost", "unreadable")] if one.notes else one.money.rows
    if one.completed_at_ms is None and not one.notes:
        cost += f" so far; prices at most {format_cyx(one.budget_micro_cyx)} CYX"
    if one.max_cost_micro_cyx:
        money.append(("max cost", f"{format_cyx(one.max_cost_micro_cyx)} CYX"))
    lines = [
        f"job id        {one.job_id}",
        f"status        {one.status}{reason}",
        f"result        {one.result or '-'}",
        f"receipt       {files.get('receipt', '-')}",
        f"completed in  {done}",
        f"cost          {cost}",
    ]
    if one.verified_by:
        lines.append(f"verified by   {', '.join(one.verified_by)}")
    if unverified:
        lines.append(f"not verified  no juror checked {'some of ' * bool(one.verified_by)}the work")
    lines += [f"{name:13} {text}" for name, text in money]
    lines.append(f"order         {one.what}, submitted {when(one.submitted_at_ms)}")
    if one.worker and one.price_micro_cyx is not None:
        lines.append(f"worker        {one.worker} for at most {format_cyx(one.price_micro_cyx)} CYX")
    lines += [f"{name:13} {files[name]}" for name in RESULTS if name in files]
    if one.training_metrics:
        lines.append(f"metrics       {', '.join(f'{name} {value:g}' for name, value in one.training_metrics.items())}")
    if one.progress:
        lines.append(f"progress      {_progress(one.progress)}")
    lines += [f"{name:13} {signature}" for name, signature in one.transactions.items()]
    return [plain(line) for line in [*lines, *(f"note          {note}" for note in one.notes)]]


def _progress(facts: dict[str, int]) -> str:
    return (
        f"{facts['progress_ppm'] / 10_000:.1f} %, epoch {facts['current_epoch']}, "
        f"loss {facts['batch_loss_micro'] / 1e6:.4f}"
    )


def explanation_lines(name: str, one: Explanation, now_ms: int) -> list[str]:
    """Why, what for, until when, and what to do."""
    lines = [f"job id     {name}", f"state      {one.state}", f"since      {from_now(one.since_ms, now_ms)}"]
    lines.append(f"why        {one.why}")
    if one.waits_for:
        lines.append(f"waits for  {one.waits_for}")
    if one.until_ms is not None:
        lines.append(f"until      {from_now(one.until_ms, now_ms)}, at most")
    if one.then:
        lines.append(f"then       {one.then}")
    lines += [f"declined   {cause}" for cause in one.causes]
    lines += [f"{name:10} {text}" for name, text in one.money.rows]
    lines += [f"you can    {text}" for text in one.advice]
    lines += [f"note       {text}" for text in one.notes]
    return [plain(line) for line in lines]


def explanation_json(name: str, one: Explanation) -> dict[str, Any]:
    """The same for a program."""
    return {
        "job_id": name,
        "status": one.state,
        "since_ms": one.since_ms,
        "why": one.why,
        "waits_for": one.waits_for,
        "until_ms": one.until_ms,
        "then": one.then,
        "nodes": [
            {"count": cause.count, "reason": cause.reason, "said": cause.said, "advice": cause.advice}
            for cause in one.causes
        ],
        "advice": list(one.advice),
        "notes": list(one.notes),
        "cost_micro_cyx": one.money.cost_micro_cyx,
        "locked_micro_cyx": one.money.locked_micro_cyx,
        "money": asdict(one.money),
    }


def show_trace(console: Console, told: JobLog, steps: list[PhaseSpan], way: list[JobPart]) -> None:
    """Each state as a bar on one time axis, then the parts of the way."""
    ends = [part.began_ms + part.lasted_ms for part in way]
    total_ms = max(1, max([step.at_ms + (step.lasted_ms or 0) for step in steps] + ends) - told.placed_at_ms)

    def bar(began_ms: int, lasted_ms: int) -> str:
        left = min(BAR_WIDTH - 1, BAR_WIDTH * max(0, began_ms - told.placed_at_ms) // total_ms)
        return " " * left + "█" * max(1, min(BAR_WIDTH - left, round(BAR_WIDTH * lasted_ms / total_ms)))

    table = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for step in steps:
        lasted = elapsed_text(step.lasted_ms / 1_000) if step.lasted_ms is not None else ""
        at = f"{(step.at_ms - told.placed_at_ms) / 1000:.2f} s"
        drawn = bar(step.at_ms, step.lasted_ms or 0)
        table.add_row(step.id, at, step.state, f"{lasted:>10}", drawn, unmarked(step.cause))
    console.print(table)
    totals = Table(box=None, padding=(0, 2, 0, 0), show_header=False)
    for part in way:
        totals.add_row(
            PART_LABELS.get(part.name, part.name),
            f"{elapsed_text(part.lasted_ms / 1_000):>9}",
            bar(part.began_ms, part.lasted_ms),
        )
    console.print(totals)


def trace_json(told: JobLog, steps: list[PhaseSpan], way: list[JobPart]) -> dict[str, Any]:
    """The same for a program, with every stage and transaction."""
    return {
        "job_id": told.name,
        "submitted_at_ms": told.placed_at_ms,
        "transitions": [
            {
                "id": step.id,
                "at_ms": step.at_ms,
                "offset_ms": step.at_ms - told.placed_at_ms,
                "state": step.state,
                "cause": step.cause,
                "lasted_ms": step.lasted_ms,
            }
            for step in steps
        ],
        "stages_ms": {name: at_ms - told.placed_at_ms for name, at_ms in told.stages.items()},
        "parts_ms": {part.name: part.lasted_ms for part in way},
        "transactions": dict(told.transactions),
        "damaged_records": told.damaged,
    }


def show_audit(console: Console, one: AuditedAward) -> None:
    """The ranking, and what the winner gets."""
    table = Table(box=None, padding=(0, 2, 0, 0))
    for heading in ("", "bidder", "price (CYX)", "seconds", "earned", "failed", "effective cost (CYX)"):
        table.add_column(heading, justify="left" if heading == "bidder" else "right")
    for place, bid in enumerate(one.ranking):
        said = bid.message
        chosen = "→" if bid.sender == one.worker else ""
        table.add_row(
            chosen or str(place + 1),
            base58(bid.sender)[:ID_SHOWN],
            format_cyx(said.price),
            f"{(said.starts_in_ms + said.work_ms) / 1000:.1f}",
            format_cyx(said.done),
            format_cyx(said.failed),
            format_cyx(one.rules.cost(one.announce, said)),
        )
    console.print(table)
    for line in audit_lines(one):
        console.print(line, highlight=False, soft_wrap=True, markup=False)


def audit_lines(one: AuditedAward) -> list[str]:
    """What follows from the ranking."""
    passed = f", after {one.place} better ones were skipped" if one.place else ""
    worth = one.announce.worth_micro_per_s
    return [
        f"job id       {base58(one.job)}",
        f"winner       {base58(one.worker)}: number {one.place + 1} of {len(one.ranking)} bids{passed}",
        f"paid         {format_cyx(one.terms.price)} CYX for all {one.terms.units} units, as it bid",
        f"time value   {format_cyx(worth)} CYX per second to the buyer"
        if worth
        else "time value   not set by the buyer",
        f"ok           {one.fault or 'recomputed from the signed bids: the same winner, the same price'}",
    ]


def audit_json(one: AuditedAward) -> dict[str, Any]:
    """The same for a program."""
    return {
        "job_id": base58(one.job),
        "winner": base58(one.worker),
        "place": one.place,
        "price_micro_cyx": one.terms.price,
        "limit_micro_cyx": one.announce.price_limit,
        "fault": one.fault,
        "ranking": [
            with_standard_keys(
                {
                    "bidder": base58(bid.sender),
                    "price_micro_cyx": bid.message.price,
                    "work_ms": bid.message.work_ms,
                    "done_micro_cyx": bid.message.done,
                    "failed_micro_cyx": bid.message.failed,
                    "counts_as_micro_cyx": one.rules.cost(one.announce, bid.message),
                }
            )
            for bid in one.ranking
        ],
    }
