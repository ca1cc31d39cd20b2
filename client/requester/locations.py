"""How the journal names the folder of a job's results, so that a home can be moved or copied."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

RESULTS_FOLDER = "results"


def stored_location(results: Path, identity: Path) -> str:
    """Return the path to store in the journal for a results folder.

    A folder inside the home is stored relative to the identity's folder, so that it moves with the home. Any other is
    stored as an absolute path.
    """
    results = Path(os.path.abspath(results))
    identity = Path(os.path.abspath(identity))
    return os.path.relpath(results, identity) if results.is_relative_to(identity.parent) else str(results)


def resolve_location(stored: str, identity: Path, has_files: Callable[[Path], bool]) -> Path:
    """Return the current path of a stored results folder. `has_files` tests a folder for the job's files.

    Releases 0.1.0 and 0.2.0 stored absolute paths without saying where the home was. Each tail of such a path is tried
    in this home, before the path itself: a copy must not depend on the original.
    """
    path = Path(stored or RESULTS_FOLDER)
    default = identity / RESULTS_FOLDER
    if not path.is_absolute():
        return Path(os.path.abspath(identity / path))
    tails = [identity.parent.joinpath(*path.parts[first:]).absolute() for first in range(1, len(path.parts))]
    if folder := next(filter(has_files, (*tails, default.absolute(), path)), None):
        return folder
    if path.parts[-2:] == default.parts[-2:] and (os.path.isdir(path.parent / "journal") or not os.path.isdir(path)):
        return default.absolute()
    return path if os.path.isdir(path) else next(filter(os.path.isdir, tails), path)


def former_home(path: Path, identity: Path, has_files: Callable[[Path], bool]) -> Path | None:
    """Return the parent of an absolute `path` from which this home was moved or copied, or None.

    That parent is gone or still holds the identity, and `has_files` accepts the rest of the path in this home.
    """
    for parent in reversed(path.parents):
        may_be_home = not os.path.exists(parent) or os.path.isdir(parent / identity.name / "journal")
        if may_be_home and has_files(identity.parent / path.relative_to(parent)):
            return parent
    return None
