"""Rewords the details of stages in the run records of releases up to 0.5.0, which stored only their text."""

from __future__ import annotations


def without_prices(stage: str, detail: str, *, unverified: bool) -> str:
    """Return a stage's detail for a group, whose members see no bids or payments."""
    match stage:
        case "awarded":
            return f"to {detail.partition(':')[0]}"
        case "started":
            return detail.partition(", for ")[0]
        case "carried" if unverified:
            return f"{detail.rpartition(': ')[2]}, not verified"
        case "completed":
            return detail.removesuffix(" and paid")
    return detail


def with_unit_name(detail: str, unit_name: str) -> str:
    """Return a detail that counts in `unit_name`, such as "steps", where it was stored with "units"."""
    return detail.replace(" units", f" {unit_name}")
