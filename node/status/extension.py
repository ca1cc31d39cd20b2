"""The interface through which an extension adds to what `status`, `pause` and a starting node say about it."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from ...common.extensions import parts
from ...protocol.errors import DamagedRecord

Consent = tuple[tuple[str, ...], tuple[DamagedRecord, ...]]
"""The names of the homes whose code a node may run, and the records of consent that cannot be read."""


class StatusFacts:
    """Reads the files in a node's `folder`, so it works whether or not the node runs."""

    def consent(self, folder: Path) -> Consent:
        return (), ()

    def has_jobs_that_a_pause_ends(self, folder: Path) -> bool:
        return False

    def pause_notes(self, folder: Path) -> list[str]:
        """Say what a pause cannot free."""
        return []


def has_jobs_that_a_pause_ends(folder: Path) -> bool:
    return any(facts.has_jobs_that_a_pause_ends(folder) for facts in parts(StatusFacts))


def pause_notes(folder: Path) -> list[str]:
    return [note for facts in parts(StatusFacts) for note in facts.pause_notes(folder)]


def script_consent(folder: Path) -> Consent:
    """Return the consent that the owner of the node in `folder` has given."""
    return next(filter(any, (facts.consent(folder) for facts in parts(StatusFacts))), ((), ()))


def scripts_text(home_names: Sequence[str]) -> str:
    """Say whose scripts a node runs."""
    return f"runs scripts from {', '.join(home_names)} (not verified)" if home_names else "runs nobody's scripts"
