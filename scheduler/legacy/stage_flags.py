"""Derives the flags of a stage from its text, which is all that releases up to 0.4.0 stored."""

from __future__ import annotations

from msgspec.structs import replace

from ..contract.events import JobEvent, Reached

# These are the texts in users' journals. They stay as they are when today's messages are reworded.
STORED_COMPLETE = "accepted and paid"
_STORED_UNVERIFIED_PREFIX = "the claim was paid unverified"


def means_complete(detail: str) -> bool:
    return detail == STORED_COMPLETE


def with_stage_flags(event: JobEvent) -> JobEvent:
    """Return a stored event with the flags that its text implies."""
    if not isinstance(event, Reached) or event.facts is not None:
        return event
    if means_complete(event.detail):
        return replace(event, complete=True)
    if event.detail.startswith(_STORED_UNVERIFIED_PREFIX):
        return replace(event, unverified=True)
    return event
