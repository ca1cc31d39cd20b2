"""Compares responses with expected answers, and says in words what the scores mean."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from statistics import median
from typing import Literal

from .....prepare.datasets.answer_classes import exact_form
from .....prepare.datasets.eval_cases import LABEL_WORDS_MAX

Metric = Literal["exact", "number"]
_Z = 1.959964  # for 95 % confidence
_NUMBER = re.compile(r"(?:(?<![\w)])-)?(?:(?:\d{1,3}(?:,\d{3})+(?!\d)|\d+)(?:\.\d+)?|(?<![\w.])\.\d+)", re.ASCII)
_NUMERIC_ANSWER = re.compile(rf"(?:\A|####|\\boxed\{{|answer is:?)[\s$]*{_NUMBER.pattern}[\s.%$}}]*\Z", re.ASCII)


@dataclass(frozen=True, slots=True)
class Score:
    """The share of correct responses, with its 95 % Wilson confidence interval from `low` to `high`."""

    correct: int
    total: int
    accuracy: float
    low: float
    high: float

    def __str__(self) -> str:
        return f"{self.accuracy:.1%} ({self.correct} of {self.total}; 95% interval {self.low:.1%} to {self.high:.1%})"


def score_of(correct: int, total: int) -> Score:
    centre = (correct + _Z**2 / 2) / (total + _Z**2)
    margin = _Z * math.sqrt(correct * (total - correct) / total + _Z**2 / 4) / (total + _Z**2)
    return Score(correct, total, correct / total, round(abs(centre - margin), 9), round(centre + margin, 9))


def metric_for(answers: Sequence[str]) -> Metric:
    """Return "number" if each answer is a number, or ends with one that is marked as its result."""
    return "number" if all(map(_NUMERIC_ANSWER.search, answers)) else "exact"


def compared_value(text: str, metric: Metric) -> str | Decimal | None:
    """Return a text without case, extra spaces and a final full stop, or else its last number if it has one."""
    if metric == "exact":
        return exact_form(text)
    numbers = _NUMBER.findall(text.replace("\N{MINUS SIGN}", "-").replace("$", ""))
    return Decimal(numbers[-1].replace(",", "")) if numbers else None


def guessing_score(answers: Sequence[str], metric: Metric) -> Score:
    """Return the score of always giving the most common answer."""
    return score_of(max(Counter(compared_value(answer, metric) for answer in answers).values()), len(answers))


def is_free_text(answers: Sequence[str], metric: Metric) -> bool:
    """Return whether the answers are mostly distinct sentences, which a correct response may word differently."""
    is_long = median(len(answer.split()) for answer in answers) > LABEL_WORDS_MAX
    return metric == "exact" and is_long and 2 * len(set(answers)) > len(answers)


def guessing_warning(score: Score, guessing_accuracy: float) -> str:
    """Return a sentence if a score's confidence interval does not lie above guessing."""
    if score.low > guessing_accuracy:
        return ""
    degree = "no better" if score.accuracy <= guessing_accuracy else "not clearly better"
    return (
        f"The adapter is {degree} than guessing: it gets {score.accuracy:.0%} right, "
        f"and always giving the most common answer gets {guessing_accuracy:.0%}."
    )


def clear_difference(first: Sequence[bool], second: Sequence[bool]) -> int:
    """Compare two models' right rows by McNemar's test. Return 1 if it favours the first, -1 the second, or else 0."""
    gains = sum(mine and not other for mine, other in zip(first, second, strict=True))
    losses = gains + sum(second) - sum(first)
    if abs(gains - losses) - 1 <= _Z * math.sqrt(gains + losses):
        return 0
    return 1 if gains > losses else -1


def base_warning(difference: int, baseline: str) -> str:
    """Return a sentence unless the `clear_difference` favours the adapter."""
    if not difference:
        return f"The adapter is not clearly better than its {baseline}: the difference may be chance."
    return f"The adapter is worse than its {baseline}." if difference < 0 else ""
