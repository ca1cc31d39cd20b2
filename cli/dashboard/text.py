"""Formats the status report for a terminal.

Every line is sanitised with `plain`, because peers and users wrote some of the text.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import reduce
from operator import add

from ...client.record.states import JobState
from ...common.text import aligned, duration_text, plain, size_text
from ...node.status.extension import scripts_text
from ...node.status.status import Amounts, Earnings, IdentityStatus, JobRow, KeptResultsReport, SlotRow, Status
from ...protocol.evidence.verification import NOT_VERIFIED
from ...protocol.job_kinds import traits
from ...protocol.loss_curve import metric_text
from ...protocol.units import format_cyx, format_sol

BARS = "▁▂▃▄▅▆▇█"
CURVE_WIDTH = 10
NAME_WIDTH = 28
ID_WIDTH = 10


def status_lines(status: Status) -> list[str]:
    blocks = [list(_node_lines(identity, status.shows_prices)) for identity in status.identities if identity.is_node]
    if status.earnings.days and status.shows_prices:
        blocks.append(_earnings_lines(status.earnings))
    if status.identities:
        blocks += [_job_lines(status), _balance_lines(status.identities) if status.shows_prices else []]
    else:
        start = "Start a node with `cyxnode up --local`, or buy a job with `cyxnode submit train JOB.py`."
        blocks.append([f"No node and no buyer has used {status.home} yet.", start])
    blocks.append([f"Note: {note}" for note in status.notes])
    return [plain(line) for block in blocks if block for line in (*block, "")][:-1]


def _node_lines(identity: IdentityStatus, shows_prices: bool) -> Iterator[str]:
    live = identity.running
    heading = f"Node {identity.name} ({identity.address[:8]})"
    if live is None:
        is_running = any(finding.code == "no_answer" for finding in identity.findings)
        yield f"{heading}: {'does not answer' if is_running else 'offline'}"
    else:
        rate = f", asks {format_cyx(live.rate_micro_cyx_per_s)} CYX/s" if shows_prices else ""
        yield f"{heading}: {live.state}, {live.peers} peer{'s' * (live.peers != 1)}{rate}"
        yield from _table([_slot_row(slot) for slot in live.slots])
        yield from kept_result_lines(live.kept_results)
    if identity.scripts_from:
        yield f"  {scripts_text(identity.scripts_from)}"
    for finding in identity.findings:
        yield f"  ! {finding.text}"
        if finding.fix:
            yield f"    {finding.fix}"


def kept_result_lines(kept: KeptResultsReport) -> Iterator[str]:
    if not kept.count:
        return
    yield f"  Results kept until their buyers fetch them: {kept.count}, with {size_text(kept.size_bytes)}"
    rows = [
        (row.job_id[:ID_WIDTH], row.home or row.buyer[:ID_WIDTH], size_text(row.size_bytes)) for row in kept.largest
    ]
    yield from (f"  {line}" for line in _table([("job", "buyer", "size"), *rows]))
    yield "    `cyxnode evict JOB` or `cyxnode evict --results-of BUYER` frees their space."


def _slot_row(slot: SlotRow) -> tuple[str, ...]:
    used_gb = (slot.memory_used_bytes or 0) / 1e9
    total_gb = (slot.memory_total_bytes or 0) / 1e9
    return (
        slot.id,
        slot.name,
        "" if slot.utilization is None else f"{100 * slot.utilization:.0f} %",
        f"{used_gb:.1f}/{total_gb:.1f} GB" if total_gb else "",
        "" if slot.temperature_celsius is None else f"{slot.temperature_celsius:.0f} °C",
        "" if slot.power_watts is None else f"{slot.power_watts:.0f} W",
        ", ".join(job[:ID_WIDTH] for job in slot.jobs) or ("paused" if slot.paused else "free"),
    )


def _earnings_lines(earnings: Earnings) -> list[str]:
    def row(name: str, totals: Amounts) -> tuple[str, ...]:
        parts = totals.work_micro_cyx + totals.undated_micro_cyx, totals.inference_micro_cyx, totals.judging_micro_cyx
        amounts = map(format_cyx, (totals.earned_micro_cyx, *parts, totals.lost_micro_cyx))
        return name, *amounts, format_sol(totals.fee_lamports)

    week = earnings.days[-7:]
    rows = [("", "earned", "work", "inference", "judging", "lost", "fees, SOL"), row("today", earnings.today)]
    rows += [row(day.day, day.amounts) for day in reversed(week[:-1]) if day.amounts != Amounts()]
    rows += [row("30 days", reduce(add, (day.amounts for day in earnings.days))), row("total", earnings.lifetime)]
    return ["Earnings in CYX", *_table(rows)]


def _job_lines(status: Status) -> list[str]:
    if not status.jobs:
        if any(identity.running is not None for identity in status.identities):
            return ["No jobs are listed yet. A job appears only after its downloads, once its contract has started."]
        return ["No jobs yet."]
    heading = "Jobs"
    spending = status.spending
    if spending.jobs and status.shows_prices:
        today = format_cyx(spending.today_micro_cyx)
        total = format_cyx(spending.cost_micro_cyx)
        heading += f": spent {today} CYX today, {total} in total"
        heading += f", without {spending.unknown_jobs} of unknown cost" if spending.unknown_jobs else ""
    rows = [("id", "by", "role", "job", "status", "loss", "started", "CYX"), *map(_job_row, status.jobs)]
    if not status.shows_prices:
        rows = [row[:-1] for row in rows]
    contracts = [
        _contract_line(job, status.shows_prices) for job in status.jobs if job.active and job.paid_units is not None
    ]
    return [heading, *_table(rows), *["  (the latest of each role; --limit shows more)"] * status.more_jobs, *contracts]


def _contract_line(job: JobRow, shows_prices: bool) -> str:
    parts = [f"{job.paid_units} of {job.units} units {'paid' if shows_prices else 'delivered'}"]
    if traits(job.kind).counts_seconds:
        parts = [f"a script, ordered for at most {duration_text(job.units or 0)}, {NOT_VERIFIED}"]
    elif (claim := job.claim) is not None:
        deposit = f", with a deposit of {format_cyx(claim.deposit_micro_cyx)} CYX" if shows_prices else ""
        parts.append(f"claim {claim.number} is open for {claim.units} units{deposit}")
    return f"  {job.job_id[:ID_WIDTH]}: {'; '.join([*parts, job.reason] if job.reason else parts)}"


def _job_row(job: JobRow) -> tuple[str, ...]:
    name = job.name or job.what
    validation = [point[2] for point in job.curve if point[2] is not None]
    state = job.outcome or (job.job_state and JobState(job.job_state).label) or job.status
    state = "completed" if state == "paid" else state  # A worker's or juror's row has the status of its contract.
    progress = f" {100 * job.progress:.0f} %" if state == "running" and job.progress else ""
    is_unverified = job.verification is not None and job.verification.verdict == NOT_VERIFIED
    if job.role == "bought":
        amount = "unknown" if job.cost_micro_cyx is None else _format_signed(-job.cost_micro_cyx)
    else:
        amount = "" if job.earned_micro_cyx is None else _format_signed(job.earned_micro_cyx)
    return (
        job.job_id[:ID_WIDTH],
        job.identity,
        job.role,
        name if len(name) <= NAME_WIDTH else name[: NAME_WIDTH - 1] + "…",
        state + progress + (f", {NOT_VERIFIED}" if is_unverified else ""),
        _sparkline(validation if len(validation) > 2 else [point[1] for point in job.curve]),
        f"{datetime.fromtimestamp(job.started_at_ms / 1_000):%m-%d %H:%M}",
        amount,
    )


def _format_signed(micro_cyx: int) -> str:
    if not micro_cyx:
        return format_cyx(0)
    sign = "+" if micro_cyx > 0 else "-"
    return sign + format_cyx(abs(micro_cyx))


def _sparkline(losses: Sequence[int]) -> str:
    """Return a sparkline of `losses`, which are in millionths, followed by the last loss."""
    if not losses:
        return ""
    width = min(CURVE_WIDTH, len(losses))
    samples = [losses[index * (len(losses) - 1) // max(1, width - 1)] for index in range(width)]
    low = min(samples)
    span = max(samples) - min(samples) or 1
    bars = "".join(BARS[(loss - low) * (len(BARS) - 1) // span] for loss in samples)
    return f"{bars} {metric_text(losses[-1] / 1e6, '.3g')}"


def _balance_lines(identities: Sequence[IdentityStatus]) -> list[str]:
    rows: list[tuple[str, ...]] = [("", "wallet", "escrow", "stake", "free stake", "SOL")]
    for identity in identities:
        if (balances := identity.balances) is not None:
            amounts = (
                balances.wallet_micro_cyx,
                balances.escrow_micro_cyx,
                balances.stake_micro_cyx,
                balances.free_stake_micro_cyx,
            )
            rows.append((identity.name, *map(format_cyx, amounts), format_sol(balances.wallet_lamports)))
    return ["Balances in CYX", *_table(rows)] if rows[1:] else []


def _table(rows: Sequence[tuple[str, ...]]) -> list[str]:
    """Return the rows as aligned, indented lines, without the columns that are empty in every row."""
    compact_rows = list(zip(*(column for column in zip(*rows, strict=True) if any(column)), strict=True))
    return [f"  {line}" for line in aligned(compact_rows)] if compact_rows else []
