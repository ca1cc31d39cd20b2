"""Rewords the details of stages in the run records of releases up to 0.5.0, which stored only their text."""

from __future__ import annotations

from ..contract.stage_facts import RESULT_ARRIVED


def without_prices(stage: str, detail: str, *, unverified: bool) -> str:
    """Return a stage's detail for a group, whose members see no bids or payments."""
    match stage:
        case "awarded":
            return f"to {detail.partition(':')[0]}"
        case "started":
            return f"on {detail.removeprefix('worker ').partition(' ')[0]}"
        case "carried" if unverified:
            return detail.rpartition(": ")[2]
    return detail


def in_current_words(detail: str, unit_name: str) -> str:
    """Return a stored detail as it is worded now. It counts in `unit_name`, such as "steps", instead of "units"."""
    return RESULT_ARRIVED if detail == "accepted and paid" else detail.replace(" units", f" {unit_name}")
