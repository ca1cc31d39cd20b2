"""Renders stored results as Markdown tables, and marks each figure that misses its target."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple, cast

from .store import RESULTS, read_result

NOT_MEASURED = "not measured"


class Count(NamedTuple):
    """A number of cases among all that were tried. A target applies to the number of cases."""

    cases: int
    total: int


@dataclass(frozen=True)
class Figure:
    """One row of a table: where its value is stored, how it is printed, and its target."""

    label: str
    result: str
    """The name of the result file, without `.json`."""
    path: str
    """The keys that lead to the value, separated by slashes. An empty path selects the whole result."""
    template: str = "{:.2f}"
    derive: Callable[[Any], float | Count] | None = None
    """Computes the figure from the value at `path`, if the figure itself is not stored."""
    at_most: float | None = None
    at_least: float | None = None
    margin_path: str = ""
    """The path of half the figure's confidence interval, if that is to be shown."""

    def read(self, folder: Path) -> float | Count | None:
        """Return the figure, or None if its part of the benchmark has not run."""
        value: Any = read_result(folder / f"{self.result}.json")
        keys = self.path.split("/") if self.path else []
        if not value or (keys and keys[0] not in value):
            return None
        for key in keys:
            value = value[key]
        return self.derive(value) if self.derive else value

    def format(self, number: float) -> str:
        return self.template.format(number).replace("%", " %")

    def target_cell(self) -> str:
        if self.at_most == 0:
            return "0"
        if self.at_most is not None and self.at_least is not None:
            return f"{self.format(self.at_least)} to {self.format(self.at_most)}"
        if self.at_most is not None:
            return f"≤ {self.format(self.at_most)}"
        if self.at_least is not None:
            return f"≥ {self.format(self.at_least)}"
        return ""

    def measured_cell(self, folder: Path) -> str:
        value = self.read(folder)
        if value is None:
            return NOT_MEASURED
        if isinstance(value, Count):
            number: float = value.cases
            text = f"{value.cases:,} of {value.total:,}"
        else:
            number = value
            text = self.format(value)
            if self.margin_path and (margin := replace(self, path=self.margin_path).read(folder)) is not None:
                text = f"{text.split()[0]} ± {self.format(cast(float, margin))}"
        is_low_enough = self.at_most is None or number <= self.at_most
        is_high_enough = self.at_least is None or number >= self.at_least
        return text if is_low_enough and is_high_enough else f"**{text} (missed)**"


def figure_table(figures: Iterable[Figure], folder: Path = RESULTS) -> str:
    """Return a table with the target and the stored value of each figure."""
    rows = [(figure.label, figure.target_cell(), figure.measured_cell(folder)) for figure in figures]
    return _table(("Figure", "Target", "Measured"), rows)


class Comparison(NamedTuple):
    """A figure that is relative to `reference`, such as another program."""

    label: str
    reference: str
    figure: Figure


def comparison_table(comparisons: Iterable[Comparison], folder: Path = RESULTS) -> str:
    """Return a table of stored values and what they are compared with, without targets."""
    rows = [
        (label, reference, replace(figure, at_most=None, at_least=None).measured_cell(folder))
        for label, reference, figure in comparisons
    ]
    return _table(("Figure", "Compared with", "cyxnode"), rows)


def count_table(header: Sequence[str], result: str, part: str, key: str, folder: Path = RESULTS) -> str:
    """Return a table of the counts of jobs that one part of a benchmark has stored under `key`, by their cause."""
    figures = read_result(folder / f"{result}.json").get(part)
    if figures is None:
        return _table(header, [("", NOT_MEASURED)])
    return _table(header, [(_cause_label(cause), f"{count:,}") for cause, count in figures[key].items()])


def _cause_label(cause: str) -> str:
    """Return a stored cause as a row that names the job, since "it" has nothing to refer to in a table."""
    first_word, _, rest = cause.partition(" ")
    subject = {"it": "the job", "its": "the job's"}.get(first_word, first_word)
    return f"{subject} {rest}".rstrip().capitalize()


def audit_table(folder: Path = RESULTS) -> str:
    """Return the verdicts and distances of `rerun_audit.py`, with one row for each precision and model."""
    result = read_result(folder / "rerun_audit.json")
    rows = []
    for precision in ("float32", "bf16"):
        for model, runs in result.get(precision, {}).items():
            row = [f"{model}, {precision}"]
            for kind in ("honest", "false_step", "false_loss"):
                row.append(f"{runs[kind]['different']} of {runs[kind]['of']}")
            for kind in ("honest", "false_step"):
                low, high = (Decimal(f"{100 * runs[kind][key]:.2g}") for key in ("min_distance", "max_distance"))
                row.append(f"{low:f} to {high:f} %")
            rows.append(row)
    verdicts = ('Honest, but "different"', "False step found", "False loss found")
    return _table(("Job", *verdicts, "Honest distance", "With a false step"), rows)


def result_list(results: Iterable[str], folder: Path = RESULTS) -> str:
    """Return a list of the machines on which the named benchmarks ran, with links to their stored results."""
    names_by_machine: dict[str, set[str]] = {}
    for name in sorted(set(results)):
        for run in read_result(folder / f"{name}.json").get("runs", []):
            names_by_machine.setdefault(run["machine"], set()).add(name)
    lines = []
    for machine, names in names_by_machine.items():
        links = ", ".join(f"[{name}](../../benchmarks/results/{name}.json)" for name in sorted(names))
        lines.append(f"- On {machine}: {links}")
    return "\n".join(lines)


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines)
