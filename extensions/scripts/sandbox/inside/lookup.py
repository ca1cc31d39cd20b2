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
    """Return the folders in which requirements are looked for. Those of a script that a command names come last.

    A README says `pip install -r requirements.txt` in the folder in which it then says `python examples/run.py`.
    """
    return list(dict.fromkeys([*_own_folders(runs, command, start), *_named_folders(runs, command, start)]))


def project_folders(runs: str, command: Sequence[str], start: str) -> list[Path]:
    """Return the folders in which a project is looked for. Those above a script that a command names come first."""
    return list(dict.fromkeys([*_named_folders(runs, command, start), *_own_folders(runs, command, start)]))


def _own_folders(runs: str, command: Sequence[str], start: str) -> list[Path]:
    """Return the script's folder, or else the start folder, and those above it up to the top of the upload."""
    script = script_path(runs, command, start)
    folder = Path(start) if script is None or ".." in script.parts else script.parent
    return [folder, *folder.parents]


def _named_folders(runs: str, command: Sequence[str], start: str) -> list[Path]:
    paths = (Path(posixpath.normpath(posixpath.join(start, word))) for word in command if word.endswith(_SCRIPTS))
    script = next((path for path in paths if not path.is_absolute() and ".." not in path.parts), Path())
    return list(script.parents)[:-1] if runs == "command" else []
