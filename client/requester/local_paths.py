"""Gives each file of a worker's manifest a place in a local folder that none of their names can leave."""

from __future__ import annotations

import re
import sys
import unicodedata
from collections.abc import Iterable, Sequence
from hashlib import sha256
from pathlib import Path

from ...protocol.scripts import FileEntry

NAME_MAX_BYTES = 255
_WINDOWS_CHARACTERS = re.compile(r'[<>:"|?*]|[. ]$|~(?=[0-9])')  # "NAME~1" is the short form of another name.
_WINDOWS_DEVICES = re.compile(r"(?i)(?:con|prn|aux|nul|conin\$|conout\$|(?:com|lpt)[0-9¹²³]) *(?:\..*)?")
_GIT_STORES = ("objects", "commondir")  # With one of them and a file HEAD, git takes a folder for a repository.


def local_paths(paths: Iterable[str], *, folds_case: bool, is_refilled: bool = False) -> dict[str, str]:
    """Return where each file of a manifest is stored, relative to its folder. No two paths get the same place.

    A name changes only if it has to. `folds_case` stands for the file systems of Windows and macOS, on which it must
    also differ from others by more than case, and must not be a device or a drive. If the folder `is_refilled`, a
    later download could add what makes a HEAD that of a repository.
    """
    places = {"": ""}
    used_keys = set[str]()
    ordered_paths = sorted(paths)
    git_heads = _git_heads(ordered_paths)
    if is_refilled:
        git_heads.update(path for path in ordered_paths if path.rpartition("/")[2].upper() == "HEAD")

    def key_of(path: str) -> str:
        return unicodedata.normalize("NFKC", path.upper()).casefold() if folds_case else path

    def place(path: str) -> str:
        if path not in places:
            parent, _, name = path.rpartition("/")
            prefix = f"{places[parent]}/" if parent else ""
            name = f"_{name}" if path in git_heads else _safe_name(name, folds_case=folds_case)
            while key_of(prefix + name) in used_keys or len(name.encode()) > NAME_MAX_BYTES:
                name = f"{sha256((path + name).encode()).hexdigest()[:8]}-{name[-50:]}"
            used_keys.add(key_of(prefix + name))
            places[path] = prefix + name
        return places[path]

    for path in ordered_paths:
        for separator in re.finditer("/", path):
            place(path[: separator.start()])
    return {path: place(path) for path in ordered_paths}


def _git_heads(paths: Sequence[str]) -> set[str]:
    """Return the files by which git would take their folder for a repository, and so run what its settings name."""
    folders = set[tuple[str, ...]]()
    for path in paths:
        names = path.split("/")
        folders.update(tuple(names[:depth]) for depth, name in enumerate(names) if name.casefold() in _GIT_STORES)
    heads = (path for path in paths if path.rpartition("/")[2].casefold() == "head")
    return {path for path in heads if tuple(path.split("/")[:-1]) in folders}


def _safe_name(name: str, *, folds_case: bool) -> str:
    if folds_case:
        name = _WINDOWS_CHARACTERS.sub("_", name)
    # The settings in .git name programs, which a shell's prompt or an editor would run.
    is_reserved = name.lower() == ".git" or (folds_case and _WINDOWS_DEVICES.fullmatch(name))
    return f"_{name}" if is_reserved else name


def local_places(folder: Path, paths: Iterable[str], *, is_refilled: bool = False) -> dict[str, Path]:
    """Return the place of each file in an existing folder, by its path on the worker."""
    twin = folder.with_name(folder.name.swapcase())
    folds_case = sys.platform == "win32" or (twin != folder and twin.exists())
    places = local_paths(paths, folds_case=folds_case, is_refilled=is_refilled)
    return {path: folder / local_path for path, local_path in places.items()}


def file_places(folder: Path, files: Iterable[FileEntry]) -> dict[str, Path]:
    return local_places(folder, (entry.path for entry in files))
