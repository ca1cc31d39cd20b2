"""Prints simulation reports to the terminal: job outcomes, latencies, profits and violated invariants."""

from __future__ import annotations

from typing import Any

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from ..invariants import INVARIANTS
from ..profits import JUROR, LEAST_NODES
from .report import Report

_PERCENTILES = ("p50", "p90", "p99")


def show_report(console: Console, report: Report) -> None:
    """Print the summary of one run."""
    if "messages" in report:
        _show_market(console, report)
        _show_honest_buyers(console, report["honest_buyers"])
        _show_times(console, report)
        _show_costs(console, report)
        _show_profits(console, report["profits"], {kind: total[2] for kind, total in report["totals"].items()})
        _show_honest_losses(console, report["honest_losses_micro_cyx"])
    show_violations(console, report)


def show_violations(console: Console, report: Report) -> None:
    """Print each violated invariant, and the command that reproduces the run."""
    _list_violations(console, report["invariants_violated"])
    if report["invariants_violated"]:
        console.print("replay with", highlight=False)
        console.print(f"  {report['command']}", highlight=False, soft_wrap=True, markup=False)
    else:
        console.print("[green]ok[/]  all invariants held", highlight=False)


def show_sweep(console: Console, totals: Report) -> None:
    """Print the summary of a sweep, given the output of `sweep.totals`."""
    console.print(
        f"{totals['seeds']} seeds: {totals['jobs']} jobs, {totals['paid']} paid, {totals['refunded']} refunded;"
        f" {totals['cpu_seconds']:.0f} CPU s",
        highlight=False,
    )
    _show_honest_buyers(console, totals["honest_buyers"])
    _show_profits(console, totals["profits"], totals["nodes"])
    for violation in totals["against"]:
        console.print(f"[red]violated[/]  6: {INVARIANTS[6]}: {escape(violation)}", highlight=False, soft_wrap=True)
    if totals["failed_seed"] is None:
        if not totals["against"]:
            console.print("[green]ok[/]  all invariants held for every seed", highlight=False)
        return
    console.print(f"seed {totals['failed_seed']} fails:", highlight=False)
    _list_violations(console, totals["invariants_violated"])
    console.print(f"shrunk in {totals['shrink_trials']} runs, it still fails with:", highlight=False)
    _list_violations(console, totals["shrunk_violations"])
    console.print("replay with", highlight=False)
    console.print(f"  {totals['shrunk_command']}", highlight=False, soft_wrap=True, markup=False)


def _list_violations(console: Console, violations: list[dict[str, Any]]) -> None:
    for violation in violations:
        number = violation["number"]
        at_s = violation["at_s"]
        when = "" if at_s is None else f" at {at_s:.3f} s"
        invariant = INVARIANTS.get(number, "")
        console.print(
            f"[red]violated[/]  {number}: {invariant}{when}: {escape(violation['text'])}",
            highlight=False,
            soft_wrap=True,
        )


def _new_table(title: str, *headings: str) -> Table:
    table = Table(title=title, title_justify="left", title_style="bold", box=None, padding=(0, 2))
    for number, heading in enumerate(headings):
        table.add_column(heading, justify="right" if number else "left")
    return table


def _show_market(console: Console, report: Report) -> None:
    phases = ", ".join(f"{count} {phase}" for phase, count in report["phases"].items()) or "none"
    console.print(
        f"seed {report['seed']}  trace {report['trace_hash'][:16]}  {report['virtual_seconds']:g} virtual s in"
        f" {report['cpu_seconds']:.1f} CPU s",
        highlight=False,
    )
    console.print(f"jobs {report['jobs']}: {phases}", highlight=False)


def _show_honest_buyers(console: Console, summary: Report) -> None:
    lines = [
        f"honest buyers: {summary['completed']} of {summary['jobs']} jobs completed, {summary['verified']} verified;"
        f" false weights in {summary['false_verified']} verified and {summary['false_unverified']} unverified results"
    ]
    lines += [
        f"  seed {job['seed']}, job {job['job']}: {job['cause']}: {job['message']}" for job in summary["incomplete"]
    ]
    console.print("\n".join(lines), highlight=False, soft_wrap=True, markup=False)


def _show_times(console: Console, report: Report) -> None:
    table = _new_table("time from submission (virtual ms)", "", "jobs", *_PERCENTILES)
    for name, field in (("award", "time_to_award_ms"), ("claim", "time_to_claim_ms"), ("paid", "time_to_paid_ms")):
        percentiles = report[field]
        table.add_row(name, str(percentiles["count"]), *(_format_number(percentiles[key]) for key in _PERCENTILES))
    console.print(table)


def _show_costs(console: Console, report: Report) -> None:
    topics = ", ".join(f"{name} {count:,}" for name, count in report["topics"].items())
    console.print(
        f"messages {report['messages']:,} to nodes, {report['bytes'] / 1000000.0:.1f} MB  (total sent: {topics}); "
        f"{report['worked_s']:.0f} s of work, {report['judged_s']:.0f} s of verification",
        highlight=False,
        soft_wrap=True,
    )


def _show_profits(console: Console, profits: dict[str, int], nodes: dict[str, int]) -> None:
    """Print each category's mean profit after machine costs."""
    table = _new_table("profit", "", "nodes", "micro-CYX per node", "")
    for kind, amount in sorted(profits.items(), key=lambda item: -item[1]):
        note = "part of honest" if kind == JUROR else "too few to compare" if nodes[kind] < LEAST_NODES else ""
        table.add_row(kind, str(nodes[kind]), f"{amount:,}", note)
    console.print(table)


def _show_honest_losses(console: Console, losses: dict[str, int]) -> None:
    if any(losses.values()):
        console.print(
            f"failed claims cost honest workers {losses['deposits']:,} micro-CYX in deposits"
            f" and {losses['unpaid_claims']:,} in unpaid work",
            highlight=False,
            soft_wrap=True,
        )


def _format_number(value: Any) -> str:
    return "-" if value is None else f"{value:,.0f}"
