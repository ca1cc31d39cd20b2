"""`cyxnode sim`: runs many real nodes on a simulated network, in virtual time.

Each simulation runs in its own process with fixed string hashing, so that its seed determines the outcome. Results go
to standard output, and progress and problems to standard error.
"""

from __future__ import annotations

import csv
import dataclasses
import functools
import json
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from ...common.files import write_output
from ...common.options import Command, Heading, option
from ...protocol.errors import LocalError
from ...simulation.plan import Plan
from ...simulation.sweep.options import CONCURRENCY_MAX, PLAN_OPTIONS, SEED_MAX, SEEDS_MAX, check_plans, find_option

INVARIANT_VIOLATED = 8


def plan_options(command: Command) -> Command:
    """Add the options that define a Plan, and pass them to the command as a function `plan_of(seed)`."""

    @functools.wraps(command)
    def with_plan(*args: Any, cheats: tuple[str, ...], **options: Any) -> Any:
        names = {field.name for field in dataclasses.fields(Plan)} - {"seed", "cheats", "drop"}
        fields = {name: options.pop(name) for name in names}
        if not options.get("vary"):  # A study checks each of its combinations instead.
            check_plans([Plan(seed=0, cheats=cheats, **fields)])

        def plan_of(seed: int, drop: tuple[int, ...] = ()) -> Plan:
            return Plan(seed=seed, cheats=cheats, drop=drop, **fields)

        return command(*args, plan_of=plan_of, **options)

    return PLAN_OPTIONS(with_plan)


def _interrupt_on_sigterm() -> None:
    """Make SIGTERM raise KeyboardInterrupt, so that the simulation's processes are cleaned up."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


class ProgressLine:
    """Shows progress on standard error: in place every second on a terminal, otherwise every ten seconds."""

    def __init__(self, total_s: float) -> None:
        self._total_s = total_s
        self._last_update = time.monotonic()
        self._is_visible = False
        self._interval_s = 1.0 if sys.stderr.isatty() else 10.0

    def update(self, text: str) -> None:
        """Show `text`, unless the last update was too recent."""
        if time.monotonic() - self._last_update < self._interval_s:
            return
        self._last_update = time.monotonic()
        self._is_visible = sys.stderr.isatty()
        click.echo(f"\r{text:70}" if self._is_visible else text, err=True, nl=not self._is_visible)

    def update_run(self, virtual_s: float, jobs: int) -> None:
        """Show the progress of a single simulation."""
        self.update(f"{virtual_s:8.1f} of about {self._total_s:.0f} virtual s   {jobs} jobs ended")

    def clear(self) -> None:
        """Erase the progress line from the terminal."""
        if self._is_visible:
            click.echo("\r" + " " * 70 + "\r", err=True, nl=False)


@click.group()
def sim() -> None:
    """Simulate a network of real nodes in virtual time."""


@sim.command("run")
@click.option(
    "--seed",
    default=0,
    show_default=True,
    type=click.IntRange(0, SEED_MAX),
    help="Random seed, which determines the whole run.",
)
@plan_options
@click.option(
    "--drop", multiple=True, type=click.IntRange(0, 1_000_000), help="Skip the event with this number; repeatable."
)
@option(
    "--html",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write an HTML report with plots to this file.",
    group=Heading.OUTPUT,
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def run_simulation(
    seed: int, plan_of: Callable[..., Plan], drop: tuple[int, ...], html: Path | None, as_json: bool
) -> int:
    """Run one simulation. The same seed and code give the same trace. Exits with code 8 if an invariant is violated."""
    from rich.console import Console

    from ...simulation.report.html import html_of
    from ...simulation.report.report import brief
    from ...simulation.report.terminal import show_report, show_rule_problems, show_violations
    from ...simulation.sweep.process import RunProcesses
    from ...simulation.sweep.study import check_output

    check_output(html, "html")
    plan = plan_of(seed, drop)
    _interrupt_on_sigterm()
    progress = ProgressLine(plan.minutes * 60)
    with RunProcesses() as processes:
        report = processes.play(plan, progress.update_run)
    progress.clear()
    if html is not None and "details" in report:
        write_output(html, html_of(report))
        click.echo(f"wrote {html}", err=True)
    violated = bool(report["invariants_violated"])
    if as_json:
        click.echo(json.dumps(brief(report)))
        show_rule_problems(Console(stderr=True), report)
        if violated:
            show_violations(Console(stderr=True), report)
    else:
        show_report(Console(), report)
    return INVARIANT_VIOLATED if violated else 0


@sim.command("sweep")
@click.option("--seeds", default=100, show_default=True, type=click.IntRange(1, SEEDS_MAX), help="Seeds to run.")
@click.option("--from", "first", default=0, show_default=True, type=click.IntRange(0, SEED_MAX), help="The first seed.")
@plan_options
@click.option(
    "--vary",
    multiple=True,
    metavar="OPTION=A,B,...",
    help="Run every seed with each of these values of an option, as in peers=6,12,24; at most twice.",
)
@option(
    "--table",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write a CSV file with one row per run.",
    group=Heading.OUTPUT,
)
@option(
    "--html",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Write an HTML report with plots to this file.",
    group=Heading.OUTPUT,
)
@click.option(
    "--shrink",
    "trials",
    default=100,
    show_default=True,
    type=click.IntRange(0),
    help="Maximum runs to minimize the first failing seed.",
)
@option(
    "--max-concurrency",
    "at_once",
    default=0,
    type=click.IntRange(0, CONCURRENCY_MAX),
    help="Concurrent runs; 0 means one per CPU core.",
)
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object on standard output.")
def sweep_seeds(
    seeds: int,
    first: int,
    plan_of: Callable[..., Plan],
    vary: tuple[str, ...],
    table: Path | None,
    html: Path | None,
    trials: int,
    at_once: int,
    as_json: bool,
) -> int:
    """Simulate many seeds, total the earnings of each kind of participant, and minimize the first failing seed.
    With --vary, --table, --html or --price-rule, run a study instead: all runs, with means and confidence intervals.
    Exits with code 8 on a failure."""
    from rich.console import Console

    from ...simulation.report.terminal import show_sweep
    from ...simulation.sweep.process import RunProcesses
    from ...simulation.sweep.sweep import sweep, totals

    _interrupt_on_sigterm()
    if vary or table or html or plan_of(first).price_rule:
        return _study(plan_of(first), seeds, vary, table, html, at_once, as_json)
    progress = ProgressLine(0.0)
    run_count = 0

    def observe(plan: Plan, report: dict[str, Any]) -> None:
        nonlocal run_count
        run_count += 1
        verdict = "violates" if report["invariants_violated"] else "holds"
        label = f"seed {plan.seed}" if run_count <= seeds else f"shrinking: {len(plan.drop)} events dropped"
        progress.update(f"{run_count} runs done   {label} {verdict}")

    with RunProcesses(quiet=True) as processes:
        result = sweep(processes, map(plan_of, range(first, first + seeds)), observe, trials_max=trials, width=at_once)
    progress.clear()
    summary = totals(result)
    if as_json:
        click.echo(json.dumps(summary))
    else:
        show_sweep(Console(), summary)
    return INVARIANT_VIOLATED if result.failed is not None or summary["against"] else 0


def _parse_vary(text: str) -> tuple[str, list[str]]:
    """Split `OPTION=A,B`. As in CSV, a value that contains a comma stands in double quotes."""
    name, _, listing = text.partition("=")
    name = name.strip()
    if not name or not listing.strip() or not listing.isprintable():
        raise LocalError(f"{text!r} is not an option with values", field="vary", fix="write it like peers=6,12,24")
    if click.get_current_context().get_parameter_source(str(find_option(name).name)) is ParameterSource.COMMANDLINE:
        raise LocalError("it is both set and varied", field=name, fix="give it only in --vary")
    return name, [value.strip() for value in next(csv.reader([listing], skipinitialspace=True))]


def _study(
    base: Plan, seeds: int, vary: tuple[str, ...], table: Path | None, html: Path | None, width: int, as_json: bool
) -> int:
    from rich.console import Console

    from ...simulation.report.terminal import show_study, show_study_problems
    from ...simulation.sweep.design import design_study
    from ...simulation.sweep.study import run_study, study_report

    design = design_study(base, [_parse_vary(text) for text in vary], seeds)
    progress = ProgressLine(0.0)
    try:
        study = run_study(
            design, table, html, width, lambda done: progress.update(f"{done} of {design.runs} runs done")
        )
    finally:
        progress.clear()
    for path in filter(None, (table, html)):
        click.echo(f"wrote {path}", err=True)
    report = study_report(design, study)
    if as_json:
        click.echo(json.dumps({key: getattr(study, key) for key in ("runs", "summary", "violations", "rule_failures")}))
        show_study_problems(Console(stderr=True), report)
    else:
        show_study(Console(), report)
    return INVARIANT_VIOLATED if study.violations else 0
