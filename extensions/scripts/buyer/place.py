"""Decides which folder a job uploads, and where in it the job starts. Nothing that a script says plays a part.

The upload is the script's git repository, or else its folder. The job starts where the command was typed if that lies
in the upload, and else at its top. So `cd code && cyxnode submit script main.py` runs as `cd code && python main.py`.

The home folder and its Desktop, Documents and Downloads hold unrelated files. A repository there does not count, and a
script that lies directly in one of them is sent alone.
"""

from __future__ import annotations

import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from ....common.text import plain
from ....protocol.errors import LocalError
from .repository import repository_root

_PERSONAL_FOLDERS = ("downloads", "desktop", "documents")


@dataclass(frozen=True, slots=True)
class Place:
    """The resolved folder that is uploaded, and the subfolder in which the job starts, which is "" for its top."""

    folder: Path
    start: str = ""


def choose_place(own_folder: Path, given_folder: Path | None) -> Place:
    """Return the place of a job. `own_folder` is the script's, or the current one for a command. Raises LocalError."""
    if given_folder is None:
        root = repository_root(own_folder)
        folder = own_folder if root is None or is_personal(root) else root
    elif holds_home(folder := given_folder.resolve()):
        fix = "name a folder below your home folder, or leave --folder out to send the script alone"
        raise LocalError(plain(f"{folder} would be uploaded, with all of your home folder"), field="folder", fix=fix)
    return Place(folder, typed_subfolder(folder))


def typed_subfolder(folder: Path) -> str:
    """Return the path of the current folder in `folder`. It is "" for the top, and for one that lies elsewhere."""
    current = current_folder()
    return current.relative_to(folder).as_posix() if folder in current.parents else ""


def current_folder() -> Path:
    """Return the current folder, or the root if that has been deleted, since every path is absolute then."""
    is_there = os.path.exists(os.curdir) and os.stat(os.curdir).st_nlink
    return Path(os.path.realpath(os.curdir if is_there else os.sep))


def holds_home(folder: Path) -> bool:
    """Return whether a folder is the user's home folder, or one above it."""
    is_windows_home = folder.parent.name == "Users" and folder.parent.parent.parent == Path("/mnt")  # seen from WSL
    return is_windows_home or Path.home().resolve().is_relative_to(folder)


def is_personal(folder: Path) -> bool:
    """Return whether a folder holds the user's home folder, or is its Downloads, Desktop or Documents."""
    if holds_home(folder):
        return True
    home = Path.home().resolve()
    parent = folder.parent
    is_in_home = parent == home or (parent.parent == home and parent.name.startswith("OneDrive"))
    is_windows_home = parent.parent.name == "Users"  # as seen from WSL
    if folder.name.lower() in _PERSONAL_FOLDERS and (is_in_home or is_windows_home):
        return True
    names = [name.capitalize() for name in _PERSONAL_FOLDERS]
    with suppress(OSError, UnicodeError):  # Linux desktops translate the names.
        text = Path(os.environ.get("XDG_CONFIG_HOME") or home / ".config", "user-dirs.dirs").read_text("utf-8")
        names += re.findall(r'(?m)^XDG_(?:DOWNLOAD|DESKTOP|DOCUMENTS)_DIR="(?:\$HOME/)?(.+)"', text)
    return any(Path(os.path.realpath(home / name)) == folder for name in names)
