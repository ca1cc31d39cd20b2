"""Runs a study, collects its rows, and writes its table and its HTML report."""

from __future__ import annotations

import csv
import itertools
import os
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from ...common.files import write_output
from ...protocol.errors import LocalError
from ..profits import Profits, against, summed
from ..report.curves import mean_with_interval
from ..report.html import html_of_study
from ..report.market import RUN_METRICS, Row, run_row
from ..report.report import Report
from .design import Design, Setting
from .process import RunProcesses
from .sweep import cores, run_all

CHEATING_DOES_NOT_PAY = 6  # The invariant that is checked over all seeds of a setting.
FORMULA_STARTS = ("=", "+", "-", "@")


@dataclass(slots=True)
class Study:
    """The results of `simulate`. Each list holds flat dicts that begin with the varied options.

    docs/internals/simulation.md explains their keys.
    """

    runs: list[Row] = field(default_factory=list)
    jobs: list[Row] = field(default_factory=list, repr=False)
    providers: list[Row] = field(default_factory=list, repr=False)
    summary: list[Row] = field(default_factory=list, repr=False)
    violations: list[Row] = field(default_factory=list)
    rule_failures: Counter[str] = field(default_factory=Counter)


def check_output(path: Path | None, name: str) -> None:
    """Raise LocalError for the option `name` if its file could not be written after the runs."""
    if path is None:
        return
    if not path.absolute().parent.is_dir():
        raise LocalError(f"{path.parent} is not a folder", field=name, fix="create it, or choose another path")
    if path.is_dir() or not os.access(path if path.exists() else path.absolute().parent, os.W_OK):
        raise LocalError(f"{path} cannot be written", field=name, fix="choose another path")


def run_study(
    design: Design, table: Path | None, html: Path | None, width: int, on_run: Callable[[int], None] = lambda done: None
) -> Study:
    """Run every plan of a design, `width` at a time or one per core, whatever invariants they violate.

    Each row is added to `table` as soon as it is known, and `html` is written after an interruption too.
    """
    check_output(table, "table")
    check_output(html, "html")
    if table is not None and html is not None and table.resolve() == html.resolve():
        raise LocalError(f"{html} is also the table", field="html", fix="choose another path")
    study = Study()
    profits: list[Profits] = [{} for _ in design.settings]
    work_profits: list[Profits] = [{} for _ in design.settings]
    try:
        with (
            _open_table(table) as write_row,
            RunProcesses(quiet=True) as processes,
            closing(run_all(processes, design.plans(), width or cores())) as reports,
        ):
            for (index, setting), (_, report) in zip(itertools.cycle(enumerate(design.settings)), reports):
                _add_run(study, setting, report)
                write_row(study.runs[-1])
                profits[index] = summed([profits[index], report.get("totals", {})])
                work_profits[index] = summed([work_profits[index], report.get("work_totals", {})])
                on_run(len(study.runs))
    finally:
        for setting, totals, work_totals in zip(design.settings, profits, work_profits, strict=True):
            _summarize(study, setting, totals, work_totals)
        if html is not None and study.runs:
            write_output(html, html_of_study(study_report(design, study)))
    return study


def _add_run(study: Study, setting: Setting, report: Report) -> None:
    columns = setting.columns | {"seed": report["seed"]}
    study.runs.append(columns | run_row(report) | columns)  # A crashed run keeps a varied `jobs`.
    study.jobs += [columns | row for row in report.get("details", {}).get("job_rows", ())]
    study.providers += [columns | row for row in report.get("providers", ())]
    study.violations += [columns | row | {"command": report["command"]} for row in report["invariants_violated"]]
    study.rule_failures.update(report.get("rule_failures", {}))


def _summarize(study: Study, setting: Setting, profits: Profits, work_profits: Profits) -> None:
    """Add the means of a setting, and the violations that show only over all its seeds."""
    study.summary += [setting.columns | {"metric": name} | row for name, row in _intervals(study, setting).items()]
    for text in against(profits, work_profits):
        violation = {"seed": None, "number": CHEATING_DOES_NOT_PAY, "at_s": None, "text": text}
        study.violations.append(setting.columns | violation | {"command": setting.plan.command()})


def _intervals(study: Study, setting: Setting) -> dict[str, Row]:
    runs = [row for row in study.runs if setting.columns.items() <= row.items()]
    return {name: mean_with_interval([row[name] for row in runs if row[name] is not None]) for name in RUN_METRICS}


def study_report(design: Design, study: Study) -> Report:
    """Return what the terminal and the HTML page show of a study: one point per setting, and the problems."""
    return {
        "options": [name.replace("_", "-") for name in design.settings[0].columns],
        "points": [
            {"values": list(setting.columns.values()), "labels": setting.labels, "metrics": _intervals(study, setting)}
            for setting in design.settings
        ],
        "has_rule": any(setting.plan.price_rule for setting in design.settings),
        "planned_runs": design.runs,
        "runs": study.runs,
        "violations": study.violations,
        "rule_failures": study.rule_failures,
        "rule_slow_calls": sum(row["rule_slow_calls"] or 0 for row in study.runs),
    }


@contextmanager
def _open_table(path: Path | None) -> Iterator[Callable[[Row], None]]:
    """Yield a function that appends a row to a CSV file. The first row's keys become the header."""
    with Path(path or os.devnull).open("w", newline="", encoding="utf-8", errors="backslashreplace") as file:
        writer = csv.writer(file)
        row_numbers = itertools.count()

        def write_row(row: Row) -> None:
            if next(row_numbers) == 0:
                writer.writerow(row)
            writer.writerow(map(_escape_formula, row.values()))
            file.flush()

        yield write_row


def _escape_formula(cell: object) -> object:
    """Prefix an apostrophe to text that a spreadsheet would run as a formula. Negative numbers are not text."""
    return f"'{cell}" if isinstance(cell, str) and cell.lstrip().startswith(FORMULA_STARTS) else cell
