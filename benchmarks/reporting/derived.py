"""Computes the published figures that summarize several stored values."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from .markdown import Count

Stored = dict[str, Any]

OUTCOMES = ("passed", "slashed", "grey", "not judged")
CHEAP_ARITHMETIC = ("fp8", "int8")


def entries(stored: Stored) -> list[Stored]:
    """Return the values that are tables themselves: one for each model, job or cheat."""
    return [value for value in stored.values() if isinstance(value, dict)]


def largest(key: str) -> Callable[[Stored], float]:
    """Return a function that finds the largest value of `key` among the entries of a result."""
    return lambda stored: max(entry[key] for entry in entries(stored))


def smallest(key: str) -> Callable[[Stored], float]:
    """Return a function that finds the smallest value of `key` among the entries of a result."""
    return lambda stored: min(entry[key] for entry in entries(stored))


def count_of(cases: str, total: str) -> Callable[[Stored], Count]:
    """Return a function that reads a count from two keys."""
    return lambda stored: Count(stored[cases], stored[total])


def count_outcomes(tallies: Iterable[Stored], *outcomes: str) -> Count:
    """Count the judged steps that had one of these outcomes."""
    totals = dict.fromkeys(OUTCOMES, 0)
    for tally in tallies:
        for outcome in OUTCOMES:
            totals[outcome] += tally.get(outcome, 0)
    return Count(sum(totals[outcome] for outcome in outcomes), sum(totals.values()))


def steps_with(*outcomes: str) -> Callable[[Stored], Count]:
    """Return a function that counts the steps with one of these outcomes over all workers."""
    return lambda stored: count_outcomes(stored.values(), *outcomes)


def outcomes_in(key: str, *outcomes: str) -> Callable[[Stored], Count]:
    """Return a function that counts these outcomes in the tally `key` of all entries of a result."""
    return lambda stored: count_outcomes((entry[key] for entry in entries(stored)), *outcomes)


def passed_steps(tally: Stored) -> Count:
    return count_outcomes([tally], "passed")


def passed_with_skipped_work(cheats: Stored) -> Count:
    return count_outcomes((tally for name, tally in cheats.items() if name not in CHEAP_ARITHMETIC), "passed")


def lowest_active_share(shares_by_job: Stored) -> float:
    return min(map(min, shares_by_job.values()))


def rejected_completions(matches: Callable[[str], bool]) -> Callable[[Stored], Count]:
    """Return a function that counts the rejected completions of the matching kinds over all models."""

    def count(models: Stored) -> Count:
        rejected = 0
        total = 0
        for model in models.values():
            for kind in filter(matches, model["claims"]):
                rejected += round(model["claims"][kind] * model["refused_percent"][kind] / 100)
                total += model["claims"][kind]
        return Count(rejected, total)

    return count


def is_altered_text(kind: str) -> bool:
    return kind.startswith(("one token forged", "truncated", "invented", "overstated"))


def worst_training_ratio(training: Stored) -> float:
    return max(training[f"{model} float32"]["ratio"] for model in ("cnn", "resnet18", "gpt"))


def accuracy_loss(accuracies: Stored) -> float:
    return accuracies["one_node"] - accuracies["four_nodes"]


def wrongly_paid_jobs(result: Stored) -> Count:
    return Count(result["jobs"] - result["paid_exactly_once"], result["jobs"])


def runs_with_violations(result: Stored) -> Count:
    return Count(len(result["violated"]), result["worlds"])


def gaining_cheats(result: Stored) -> Count:
    cheats = entries(result)
    return Count(sum(cheat["is_paid_more"] for cheat in cheats), len(cheats))


def profiting_cheats(result: Stored) -> Count:
    """Count the cheats that gain once the machine time that they save is included."""
    cheats = entries(result)
    return Count(sum(cheat["profits_more"] for cheat in cheats), len(cheats))
