"""Where a job's results go, and how the journal names that folder, so that a home can be moved or copied.

Without `--output`, each run gets a folder of its own in the identity's `results`, such as `results/bank`. The files in
it are named by the job's id. Releases up to 0.8.0 put them directly into `results`, where they stay.
"""

from __future__ import annotations

import os
import re
import time
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path

from .local_paths import local_paths

RESULTS_FOLDER = "results"
RESPONSES_FOLDER = "responses"  # Each file holds responses of the evaluation with whose name it begins.
_NAME_MAX_CHARS = 40  # Less than a job's id, so no folder looks like the file of an earlier release's job.


def folder_name(run_name: str) -> str:
    """Return a run's name as a file name that every system and shell takes, or "" if it has no letter or digit."""
    characters = unicodedata.normalize("NFC", run_name)
    name = "".join(char if unicodedata.category(char)[0] in "LMN" or char in "._=+" else "-" for char in characters)
    name = re.sub("-+", "-", name).lstrip("-._=+")[:_NAME_MAX_CHARS].rstrip("-.")
    return local_paths([name], folds_case=True)[name]


def create_run_folder(identity: Path, run_name: str, kind: str) -> Path:
    """Create a new run's folder: `bank`, then `bank.2`, or `train-20270108-0930` without a name. Raises OSError."""
    name = folder_name(run_name) or time.strftime(f"{kind}-%Y%m%d-%H%M")
    for number in count(1):
        folder = identity / RESULTS_FOLDER / (name if number == 1 else f"{name}.{number}")
        with suppress(FileExistsError):
            folder.mkdir()
            break
    return folder


def is_run_folder(folder: Path, identity: Path) -> bool:
    """Return whether a results folder lies where `create_run_folder` puts them, and so is not one of the user's."""
    return os.path.abspath(folder.parent) == os.path.abspath(identity / RESULTS_FOLDER)


def release_if_empty(folder: Path, identity: Path) -> None:
    """Remove the folder of a run that has left nothing, so that the next run of that name gets it."""
    if is_run_folder(folder, identity):
        with suppress(OSError):
            folder.rmdir()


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
