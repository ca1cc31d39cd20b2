"""Reads the one score that the studio kept of a run before records had a list of them."""

from __future__ import annotations

from typing import Any

LAST_SCORE_DOCUMENT = "evaluation_scores"
_SOURCE_NOTE = "the prompts are from "
_NOT_COMPARED = "were not compared with the training data"  # Release 0.6.0 may have scored rows that were learnt.


def last_score(stored: dict[str, Any] | None, validation_set: str) -> list[dict[str, Any]]:
    """Return the fields of a `RunScore` for that document, unless there is none that can be trusted."""
    if stored is None or any(note.endswith(_NOT_COMPARED) for note in stored["notes"]):
        return []
    sources = (note.removeprefix(_SOURCE_NOTE) for note in stored["notes"] if note.startswith(_SOURCE_NOTE))
    tuned = stored["tuned"]
    fields = {
        "source": next(sources, validation_set),
        "rows": tuned["total"],
        "rows_hash": "",
        "metric": stored["metric"],
        "accuracy": tuned["accuracy"],
        "interval": (tuned["low"], tuned["high"]),
        "before": stored["base"]["accuracy"],
        "baseline": "base model",
        "guessing": stored["guessing"]["accuracy"],
        "is_good": stored["is_good"],
    }
    return [fields]
