"""The result of an evaluation, for one run and for several, and how it is printed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from .....client.record.scores import Baseline
from .....common.text import aligned, plain
from .scoring import Metric, Score, clear_difference

_TITLES = {"exact": "exact match", "number": "final number"}


@dataclass(frozen=True, slots=True)
class EvaluatedRow:
    """A prompt with its expected answer, and the responses of the baseline and the adapter."""

    place: str
    prompt: str
    expected: str
    base: str
    tuned: str
    is_base_correct: bool
    is_tuned_correct: bool


@dataclass(frozen=True, slots=True)
class Evaluation:
    """The scores of an adapter, of what it started from, and of guessing. Without a verdict, `is_good` is None.

    `base` is the score of the `baseline`, which for a continued run is its starting adapter. `base_prompting` says
    how that was asked, and `classes` has the names among which it chose. `name` is the run's.
    """

    metric: Metric
    tuned: Score
    base: Score
    guessing: Score
    is_good: bool | None
    verdict: str
    notes: list[str]
    cost_micro_cyx: int
    rows: list[EvaluatedRow] = field(repr=False)
    baseline: Baseline = "base model"
    base_prompting: str = ""
    classes: list[str] = field(default_factory=list, repr=False)
    name: str = ""

    def __str__(self) -> str:
        before = "base" if self.baseline == "base model" else "start"
        lines = [f"metric    {_TITLES[self.metric]}", f"tuned     {self.tuned}", f"{before:10}{self.base}"]
        lines += [f"guessing  {self.guessing.accuracy:.1%} (always the most common answer)", self.base_prompting]
        lines.insert(0 if self.is_good is None else len(lines), self.verdict)
        return "\n".join([*lines, *(f"note: {note}" for note in self.notes)])


@dataclass(frozen=True, slots=True)
class Comparison:
    """The evaluations of several runs on the same rows, the most accurate first. Each has the cost of them all."""

    runs: list[Evaluation]
    verdict: str
    cost_micro_cyx: int

    def __str__(self) -> str:
        first = self.runs[0]
        rows = [("run", _TITLES[first.metric], "95% interval", "right", "verdict")]
        rows += [(plain(run.name), *_cells(run.tuned), _short_verdict(run)) for run in self.runs]
        baselines = self._shared(
            lambda run: [(run.baseline, run.base, run.base_prompting, *(row.base for row in run.rows))]
        )
        for (baseline, score, *_), names in baselines.items():
            rows.append((f"{baseline} of {names}" if names else baseline, *_cells(score), ""))
        rows.append(("guessing", *_cells(first.guessing), ""))
        return "\n".join(
            [
                *aligned(rows),
                "",
                *self._lines(lambda run: [run.base_prompting]),
                *self._lines(lambda run: [] if run.is_good is not None else [run.verdict]),
                *filter(None, [self.verdict]),
                *(f"note: {line}" for line in self._lines(lambda run: run.notes)),
            ]
        )

    def _lines(self, lines_of: Callable[[Evaluation], list[str]]) -> list[str]:
        return [f"{names}: {line}" if names else line for line, names in self._shared(lines_of).items()]

    def _shared(self, values_of: Callable[[Evaluation], list[Any]]) -> dict[Any, str]:
        """Return each distinct value with the names of the runs that have it, or with "" if all have it."""
        runs_by_value = dict[Any, list[str]]()
        for run in self.runs:
            for value in values_of(run):
                runs_by_value.setdefault(value, []).append(plain(run.name))
        return {value: ", ".join(names) * (len(names) < len(self.runs)) for value, names in runs_by_value.items()}


def comparison_of(evaluations: Sequence[Evaluation]) -> Comparison:
    """Rank runs, and say whether the first is clearly better than the second, by McNemar's test."""
    runs = sorted(evaluations, key=lambda run: -run.tuned.correct)
    verdict = ""
    if len(runs) > 1 and all(run.is_good is not None for run in runs[:2]):
        best, second = ([row.is_tuned_correct for row in run.rows] for run in runs[:2])
        is_clear = clear_difference(best, second) > 0
        verdict = f"{plain(runs[0].name)} is {'' if is_clear else 'not '}clearly better than {plain(runs[1].name)}"
        verdict += "." if is_clear else ": the difference may be chance."
    return Comparison(runs, verdict, runs[0].cost_micro_cyx)


def _cells(score: Score) -> tuple[str, str, str]:
    return f"{score.accuracy:.1%}", f"{score.low:.1%} to {score.high:.1%}", f"{score.correct} of {score.total}"


def _short_verdict(run: Evaluation) -> str:
    if run.is_good is None:
        return "none"
    if run.tuned.low <= run.guessing.accuracy:
        return f"{'no' if run.tuned.correct <= run.guessing.correct else 'not clearly'} better than guessing"
    difference = clear_difference(*zip(*((row.is_tuned_correct, row.is_base_correct) for row in run.rows), strict=True))
    return f"{('not clearly better', 'better', 'worse')[difference]} than its {run.baseline}"
