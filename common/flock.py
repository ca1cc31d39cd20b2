"""Asks whether a lock file is held, with the standard library alone, since the uninstaller has nothing else."""

from __future__ import annotations

import sys
from pathlib import Path


def is_flocked(path: Path) -> bool:
    """Return whether a process holds an exclusive `flock` on a file. Windows has none.

    The probe takes a shared lock for an instant, so two probes never take each other for a holder.
    """
    if sys.platform == "win32":
        return False
    import fcntl

    try:
        with path.open("rb") as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            fcntl.flock(file, fcntl.LOCK_UN)  # A child that was forked meanwhile would keep it.
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
