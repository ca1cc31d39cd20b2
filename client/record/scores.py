"""The scores that evaluations have given a run's adapter, which its record keeps side by side."""

from __future__ import annotations

from typing import Any, Literal

import msgspec

from .legacy.last_score import LAST_SCORE_DOCUMENT, last_score
from .store import RunRecord

VALIDATION_SET = "the validation set"
SCORES_MAX = 100
_DOCUMENT = "scores"
Baseline = Literal["base model", "starting adapter"]


class RunScore(msgspec.Struct, frozen=True, kw_only=True):
    """The share of right responses on some rows, beside that of what the run started from and that of guessing."""

    source: str  # a file's name, or VALIDATION_SET
    rows: int
    rows_hash: str
    step: int | None = None  # of a checkpoint, or None for the run's result
    metric: Literal["exact", "number"]
    accuracy: float
    interval: tuple[float, float]
    before: float
    baseline: Baseline
    guessing: float
    is_good: bool | None  # None if the responses allow no verdict

    @property
    def label(self) -> str:
        return "exact match" if self.metric == "exact" else "final number"

    @property
    def origin(self) -> str:
        """Which rows were asked, as in "21 rows of test.csv"."""
        rows = f"{self.rows:,} row{'s' * (self.rows != 1)} of {self.source}"
        return rows if self.step is None else f"{rows}, at step {self.step:,}"

    def __str__(self) -> str:
        others = f"{self.baseline} {self.before:.1%}, guessing {self.guessing:.1%}"
        return f"{self.label} {self.accuracy:.1%} on {self.origin} ({others})"


def scores_of(record: RunRecord) -> list[RunScore]:
    """Return a run's scores: those of its result first, among them those on its validation set, and then by age."""
    scores = record.document(_DOCUMENT, list[RunScore])
    if scores is None:
        stored = record.document(LAST_SCORE_DOCUMENT, dict[str, Any])
        return [RunScore(**fields) for fields in last_score(stored, VALIDATION_SET)]
    return sorted(scores, key=lambda score: (score.step is not None, score.source != VALIDATION_SET))


def add_score(record: RunRecord, score: RunScore) -> None:
    """Store a score. It replaces only an earlier one of the same weights, rows and metric. Raises LocalError."""
    subject = score.step, score.rows_hash, score.metric
    others = []
    for other in scores_of(record):
        if (other.step, other.rows_hash, other.metric) != subject:
            others.append(other)
        elif other.source == VALIDATION_SET:  # The training file gives the same rows.
            score = msgspec.structs.replace(score, source=VALIDATION_SET)
    record.set_documents({_DOCUMENT: [*others[: SCORES_MAX - 1], score]})
