"""Decides whether a command that is typed in a subfolder of the upload starts there, as it does in the user's shell.

A job starts at the top of the upload unless its command shows that it is written for the subfolder: what it runs is
found only from there, or else it names a path that is found only from there, and none that is found only from the top.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

from .entry_point import entry_point
from .program import Program
from .sources import argument_values, read_sources


def subfolder_reason(program: Program, arguments: Sequence[str], subfolder: Path) -> str:
    """Return the name that shows that a program must start in a subfolder of its upload, or an empty string."""
    top = program.folder
    if program.runs == "notebook" or program.has_metadata:  # A node runs these by their paths from the top.
        return ""
    entry = entry_point(program.runs, (*program.words, *arguments))
    sources = read_sources(entry, top)
    if entry is not None and program.file is None:
        is_in_subfolder = bool(read_sources(entry, subfolder))
        if is_in_subfolder != bool(sources):
            return entry.name if is_in_subfolder else ""
    own_folder = top if program.file is None else program.file.parent
    if own_folder not in (subfolder, top) and os.path.isfile(own_folder / "requirements.txt"):
        return ""  # A node would not follow that file for a command.
    words = [*argument_values(arguments), *argument_values(" ".join(arguments).split())]
    words += ["./Makefile"] if program.words == ("make",) else []
    texts = [text for text in (*words, *(sorted(sources[0].texts) if sources else ())) if not os.path.isabs(text)]

    def is_found(text: str, folder: Path) -> bool:
        path = Path(os.path.abspath(folder / text))
        return top in path.parents and path != folder and os.path.exists(path)

    def is_path(text: str) -> bool:
        return ("/" in text or "." in text) and bool(text.strip("./"))

    top_texts = [text for text in texts if is_found(text, top) and not is_found(text, subfolder)]
    if any(text in words or is_path(text) for text in top_texts):
        return ""
    return next((text for text in texts if is_path(text) and is_found(text, subfolder) and not is_found(text, top)), "")


def typed_subfolder(top: Path) -> Path | None:
    """Return the current folder if it lies below `top`."""
    folder = Path(os.path.realpath(os.curdir)) if os.path.exists(os.curdir) and os.stat(os.curdir).st_nlink else top
    return folder if top in folder.parents else None
