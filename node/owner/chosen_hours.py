"""Stores the working hours that the owner sets in the studio. They replace those with which the node was started."""

from __future__ import annotations

import os
from pathlib import Path

from ...common.files import write_atomically
from ...protocol.errors import LocalError, file_errors
from .hours import Hours, parse_hours

HOURS_FILE = "hours"  # in the identity's folder
_ALL_DAY = parse_hours("0-24")
_WRITE_FIX = "check its permissions and the free disk space"


def hours_in_force(folder: Path, configured: Hours | None) -> Hours | None:
    """Return the stored hours, or `configured` if there are none. None means all day.

    Raises LocalError if the stored hours cannot be read.
    """
    if not os.access(f"{folder}/{HOURS_FILE}", os.F_OK):  # A node polls this, and usually has no such file.
        return configured
    path = folder / HOURS_FILE
    try:
        hours = parse_hours(path.read_text(encoding="utf-8-sig", errors="replace"))
    except FileNotFoundError:
        return configured
    except (OSError, LocalError) as error:
        cause = error.strerror if isinstance(error, OSError) else "it holds no range of hours"
        fix = "set the hours again in the studio, or delete this file"
        raise LocalError(f"{path} cannot be read: {cause}", field="hours", fix=fix) from None
    return None if hours == _ALL_DAY else hours


def describe_override(folder: Path, configured: Hours | None) -> str:
    """Return a line about the stored hours if they replace `configured` or are unreadable, or else an empty string."""
    try:
        hours = hours_in_force(folder, configured)
    except LocalError as error:
        return str(error)
    return "" if hours == configured else f"works {hours or 'all day'}, as set in the studio"


def choose_hours(folder: Path, hours: Hours | None) -> None:
    """Store new hours, which a running node reads at its next poll. None means all day."""
    path = folder / HOURS_FILE
    with file_errors(path, field="home", fix=_WRITE_FIX):
        write_atomically(path, f"{hours or _ALL_DAY}\n".encode())


def forget_chosen_hours(folder: Path) -> None:
    """Let the node's own options decide its hours again."""
    path = folder / HOURS_FILE
    with file_errors(path, field="home", fix=_WRITE_FIX):
        path.unlink(missing_ok=True)
