"""Prints simulation reports to the terminal: job outcomes, prices, latencies, profits and violated invariants."""

from __future__ import annotations

from collections import Counter
from typing import Any

from rich.console import Console
from rich.markup import escape
from rich.table import Table

from ...common.text import plain
from ...scheduler.worker.bidding.rule_pricing import SLOW_RULE_FIX
from ..invariants import INVARIANTS
from ..profits import JUROR, LEAST_NODES
from .curves import SHARE_METRICS
from .report import Report

_PERCENTILES = ("p50", "p90", "p99")
PROVIDERS_SHOWN = 12
RULE_FAILURES_SHOWN = 5


def show_report(console: Console, report: Report) -> None:
    """Print the summary of one run."""
    if "messages" in report:
        _show_market(console, report)
        _show_honest_buyers(console, report["honest_buyers"])
        _show_prices(console, report)
        _show_providers(console, report)
        _show_times(console, report)
        _show_costs(console, report)
        _show_profits(console, report["profits"], {kind: total[2] for kind, total in report["totals"].items()})
        _show_honest_losses(console, report["honest_losses_micro_cyx"])
        show_rule_problems(console, report)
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


def show_study(console: Console, report: Report) -> None:
    """Print the means of a study and its problems, given the output of `study_report`."""
    metrics = {
        "price_cyx_per_tflop": "CYX/TFLOP",
        "wait_p95_s": "p95 wait, s",
        "sold_share": "sold",
        "utilisation": "utilisation",
    }
    _show_means(console, report, f"market: means and 95 % confidence intervals of {len(report['runs'])} runs", metrics)
    metrics = {"profit_cyx": "all"}
    if report["has_rule"]:
        metrics = {
            "with_rule_profit_cyx": "with rule",
            "without_rule_profit_cyx": "without",
            "rule_gain_cyx": "difference",
        }
    _show_means(console, report, "profit, CYX per provider", metrics)
    show_study_problems(console, report)
    if not report["violations"]:
        console.print("[green]ok[/]  all invariants held in every run", highlight=False)


def show_study_problems(console: Console, report: Report) -> None:
    """Print the failures of a study's price rules, and each violation with the command that reproduces it."""
    show_rule_problems(console, report)
    for violation in report["violations"]:
        _list_violations(console, [violation])
        console.print(f"  {violation['command']}", highlight=False, soft_wrap=True, markup=False)


def show_rule_problems(console: Console, report: Report) -> None:
    """Print how often the price rule was too slow or failed, and its most frequent messages."""
    if slow_calls := report.get("rule_slow_calls"):
        console.print(f"[red]price rule calls too slow to win[/]  {slow_calls:,}", highlight=False)
        console.print(f"  fix: {SLOW_RULE_FIX}", highlight=False, soft_wrap=True, markup=False)
    failures: dict[str, int] = report.get("rule_failures", {})
    if failures:
        console.print(f"[red]price rule failures[/]  {sum(failures.values()):,}", highlight=False)
    for message, count in Counter(failures).most_common(RULE_FAILURES_SHOWN):
        console.print(f"  {count:,} x {plain(message)}", highlight=False, soft_wrap=True, markup=False)


def _show_means(console: Console, report: Report, title: str, metrics: dict[str, str]) -> None:
    table = _new_table(title, ", ".join(report["options"]), *metrics.values())
    table.padding = (0, 1)
    table.min_width = len(title)
    table.columns[0].overflow = "fold"
    for point in report["points"]:
        cells = [_format_interval(point["metrics"][name], name in SHARE_METRICS) for name in metrics]
        table.add_row(escape(", ".join(point["labels"])), *cells)
    console.print(table)


def _format_interval(interval: Report, is_share: bool) -> str:
    if interval["mean"] is None:
        return "-"
    scale, unit = (100, " %") if is_share else (1, "")
    margin = "" if interval["high"] is None else f" ± {_format_figure(scale * (interval['high'] - interval['mean']))}"
    return f"{_format_figure(scale * interval['mean'])}{margin}{unit}"


def _show_prices(console: Console, report: Report) -> None:
    title = f"market: {report['sold']} of {report['jobs']} jobs sold, utilisation {100 * report['utilisation']:.1f} %"
    columns = ("mean", "min", "p50", "p95", "max")
    table = _new_table(title, "", *columns)
    for name, key in (
        ("price, CYX", "price_cyx"),
        ("price, CYX per TFLOP", "price_cyx_per_tflop"),
        ("wait from arrival, s", "wait_s"),
        ("  in the buyer's queue", "buyer_queue_s"),
    ):
        table.add_row(name, *(_format_figure(report[key][column]) for column in columns))
    console.print(table)


def _show_providers(console: Console, report: Report) -> None:
    """Print the means of the groups with and without the price rule, and the providers that earned most."""
    providers = sorted(report["providers"], key=lambda provider: -provider["earnings_cyx"])
    title = "providers" + (f": {PROVIDERS_SHOWN} of {len(providers)}" if len(providers) > PROVIDERS_SHOWN else "")
    table = _new_table(f"{title} (CYX)", "", "earnings", "profit", "jobs", "utilisation")
    groups = report["provider_groups"]
    names = ("with_rule", "without_rule") if groups["with_rule"]["providers"] else ("all",)
    rows = {f"{name.replace('_', ' ')}, mean of {groups[name]['providers']}": groups[name] for name in names}
    for provider in providers[:PROVIDERS_SHOWN]:
        notes = (provider["provider"], provider["follows_rule"] and "rule", provider["strategy"])
        rows[", ".join(dict.fromkeys(filter(None, notes)))] = provider
    for name, row in rows.items():
        if row["utilisation"] is not None:
            amounts = (_format_figure(row[key]) for key in ("earnings_cyx", "profit_cyx", "jobs_won"))
            table.add_row(name, *amounts, f"{100 * row['utilisation']:.1f} %")
    console.print(table)


def _format_figure(value: float | None) -> str:
    """Format a number with three significant digits, or with all digits before the decimal point."""
    if value is None:
        return "-"
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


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
