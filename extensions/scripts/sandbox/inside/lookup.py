"""Says where a job's requirements and project are looked for. A buyer's checks use the same rule as the sandbox."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from pathlib import Path

_SCRIPTS = (".py", ".sh", ".ipynb")


def script_path(runs: str, command: Sequence[str], start: str) -> Path | None:
    """Return the file that a job runs, relative to the upload, or None if it runs a program of the node."""
    word = command[1] if runs == "command" and command[0] == "bash" and len(command) > 1 else command[0]
    if runs == "command" and not word.startswith("./"):
        return None
    return Path(posixpath.normpath(posixpath.join(start, word)))


def lookup_folders(runs: str, command: Sequence[str], start: str) -> list[Path]:
    """Return the folder of the script that a job runs or names, those above it, and then those of a command's start."""
    script = script_path(runs, command, start)
    folder = Path(start) if script is None or ".." in script.parts else script.parent
    paths = (Path(posixpath.normpath(posixpath.join(start, word))) for word in command if word.endswith(_SCRIPTS))
    named = next((path for path in paths if not path.is_absolute() and ".." not in path.parts), Path())
    named_folders = list(named.parents)[:-1] if runs == "command" else []
    return list(dict.fromkeys([*named_folders, folder, *folder.parents]))
