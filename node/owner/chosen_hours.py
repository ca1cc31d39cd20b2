"""Stores the working hours that the owner sets in the studio. They replace those with which the node was started."""

from __future__ import annotations

from pathlib import Path

from ...common.files import write_atomically
from ...protocol.errors import LocalError
from .hours import Hours, parse_hours

HOURS_FILE = "hours"  # in the identity's folder
_ALL_DAY = parse_hours("0-24")


def hours_in_force(folder: Path, configured: Hours | None) -> Hours | None:
    """Return the stored hours, or `configured` if there are no readable ones. None means all day."""
    try:
        hours = parse_hours((folder / HOURS_FILE).read_text(encoding="utf-8", errors="replace"))
    except (OSError, LocalError):
        return configured
    return None if hours == _ALL_DAY else hours


def choose_hours(folder: Path, hours: Hours | None) -> None:
    """Store new hours, which a running node reads at its next poll. None means all day."""
    path = folder / HOURS_FILE
    try:
        write_atomically(path, f"{hours or _ALL_DAY}\n".encode())
    except OSError as error:
        raise _write_error(path, error) from None


def forget_chosen_hours(folder: Path) -> None:
    """Let the node's own options decide its hours again."""
    path = folder / HOURS_FILE
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise _write_error(path, error) from None


def _write_error(path: Path, error: OSError) -> LocalError:
    return LocalError(f"{path}: {error.strerror}", field="home", fix="check its permissions and the free disk space")
