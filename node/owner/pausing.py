"""Pauses and resumes a node from another process, through marker files in its folder."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

from ...protocol.errors import LocalError, file_errors

PAUSE_FILE = "paused"  # in the identity's folder
AFTER_JOB_FILE = "paused-after-job"
PauseState = Literal["none", "now", "after_job"]


def pause_state(folder: Path) -> PauseState:
    """Return the pause that the owner has asked of the node in this identity's folder."""
    if (folder / PAUSE_FILE).exists():
        return "now"
    return "after_job" if (folder / AFTER_JOB_FILE).exists() else "none"


def pause_node(folder: Path, *, after_job: bool = False) -> bool:
    """Pause a node, and return whether that changed anything. `after_job` does not end a pause that has begun."""
    finishes_jobs = after_job and pause_state(folder) != "now"
    return _set_marker(folder, AFTER_JOB_FILE if finishes_jobs else PAUSE_FILE, True)


def resume_node(folder: Path) -> bool:
    """End either kind of pause, and return whether there was one."""
    was_finishing = _set_marker(folder, AFTER_JOB_FILE, False)
    return _set_marker(folder, PAUSE_FILE, False) or was_finishing


def _set_marker(folder: Path, name: str, paused: bool) -> bool:
    """Create or remove a pause file, and return whether the state changed.

    The file is empty, so pausing also works on a full disk.
    """
    if not folder.is_dir():
        fix = "give the --home and --name that the node runs with"
        raise LocalError(f"there is no node named {folder.name} in {folder.parent}", field="name", fix=fix)
    path = folder / name
    was_paused = path.exists()
    with file_errors(path, field="home", fix="run this as the node's user"):
        if paused:
            path.touch()
        else:
            path.unlink(missing_ok=True)
    return was_paused != paused
