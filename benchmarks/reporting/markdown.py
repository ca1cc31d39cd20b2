"""Renders stored results as Markdown tables, and marks each figure that misses its target."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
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
            text = f"{value.cases:,} of {value.total:,}"
        else:
            text = self.format(value)
            if self.margin_path and (margin := replace(self, path=self.margin_path).read(folder)) is not None:
                text = f"{text.split()[0]} ± {self.format(cast(float, margin))}"
        return f"**{text} (missed)**" if self.is_missed(folder) else text

    def is_missed(self, folder: Path) -> bool:
        value = self.read(folder)
        if value is None:
            return False
        number = value.cases if isinstance(value, Count) else value
        is_low_enough = self.at_most is None or number <= self.at_most
        is_high_enough = self.at_least is None or number >= self.at_least
        return not (is_low_enough and is_high_enough)

    def cpus(self, folder: Path) -> str:
        """Return the CPU of the run that stored the figure, or those of all runs if it comes from the whole result."""
        key = self.path.partition("/")[0]
        runs = read_result(folder / f"{self.result}.json").get("runs", [])
        return " and ".join(sorted({_cpu(run["machine"]) for run in runs if not key or key in run["keys"]}))


def _cpu(machine: str) -> str:
    """Shorten "2 cores of Intel(R) Xeon(R) Processor @ 2.00GHz, 24 GiB, …" to "2 cores of Intel Xeon"."""
    return machine.partition(",")[0].partition(" Processor")[0].replace("(R)", "")


def figure_table(figures: Iterable[Figure], folder: Path = RESULTS) -> str:
    """Return a table with the target and the stored value of each figure."""
    rows = [(figure.label, figure.target_cell(), figure.measured_cell(folder)) for figure in figures]
    return _table(("Figure", "Target", "Measured"), rows)


def missed_table(figures: Iterable[Figure], folder: Path = RESULTS) -> str:
    """Return a table of only those figures that miss their target, each with a link to its stored result."""
    missed = [figure for figure in figures if figure.is_missed(folder)]
    return figure_table([replace(one, label=f"{_link(one.result)}: {one.label}") for one in missed], folder)


class Comparison(NamedTuple):
    """A figure that is relative to `reference`, such as another program."""

    label: str
    reference: str
    figure: Figure
    is_simulated: bool = False


def comparison_table(comparisons: Iterable[Comparison], folder: Path = RESULTS) -> str:
    """Return a table of stored values, what they are compared with and where they were measured, without targets."""
    rows = []
    for label, reference, figure, is_simulated in comparisons:
        value = replace(figure, at_most=None, at_least=None).measured_cell(folder)
        rows.append((label, reference, value, "Simulated" if is_simulated else figure.cpus(folder)))
    return _table(("Task", "Compared with", "cyxnode", "Measured on"), rows)


def audit_table(folder: Path = RESULTS) -> str:
    """Return the verdicts of `rerun_audit.py`, with one row for each precision and model."""
    result = read_result(folder / "rerun_audit.json")
    rows = []
    for precision in ("float32", "bf16"):
        for model, runs in result.get(precision, {}).items():
            counts = [f"{runs[kind]['different']} of {runs[kind]['of']}" for kind in ("honest", "false_step")]
            rows.append([f"{model}, {precision}", *counts])
    return _table(("Job", 'Honest, but "different"', "False step found"), rows)


def result_list(results: Iterable[str], folder: Path = RESULTS) -> str:
    """Return a list of the CPUs on which the named benchmarks ran, with links to their stored results."""
    names_by_cpu: dict[str, set[str]] = {}
    for name in sorted(set(results)):
        for run in read_result(folder / f"{name}.json").get("runs", []):
            names_by_cpu.setdefault(_cpu(run["machine"]), set()).add(name)
    return "\n".join(f"- On {cpu}: {', '.join(map(_link, sorted(names)))}" for cpu, names in names_by_cpu.items())


def _link(result: str) -> str:
    return f"[{result}](../../benchmarks/results/{result}.json)"


def _table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(cells)} |" for cells in (header, *rows)]
    lines.insert(1, "|---" * len(header) + "|")
    return "\n".join(lines)
