"""Decides how much around a script is uploaded if no folder is given.

A script's own folder is the default, because it is the smallest and commands may name paths relative to it. The project
in which the command is typed is taken instead only if the script shows that it needs something from there.
"""

from __future__ import annotations

import glob
import os
import posixpath
import re
import site
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib.machinery import PathFinder
from pathlib import Path

from .dependencies import declared_in
from .entry_point import entry_point
from .program import Program
from .sources import Source, argument_values, imported_names, module_files, read_sources

_PROJECT_MARKERS = ("pyproject.toml", "setup.py", "setup.cfg", "requirements.txt", ".git", ".project-root")
_ROOT_FINDERS = ("rootutils", "pyrootutils", "autoroot", "autorootcwd", "pyprojroot")
_PERSONAL_FOLDERS = ("downloads", "desktop", "documents")
_NODE_PACKAGES = ("torch", "numpy")  # A script that imports no others runs without its project's dependencies.


@dataclass(frozen=True, slots=True)
class ProjectNeed:
    """Why a script needs the project at `folder`. Unless `is_certain`, it may also run without it."""

    folder: Path
    reason: str
    is_certain: bool = True


def project_need(
    program: Program, arguments: Sequence[str], include: Sequence[str], exclude: Sequence[str], *, has_packages: bool
) -> ProjectNeed | None:
    """Return why a script needs the current folder, if that is the root of a project above the script's own folder."""
    own_folder = program.folder
    try:
        root = Path.cwd().resolve()
    except OSError:
        return None
    if root not in own_folder.parents or not any(os.path.exists(root / name) for name in _PROJECT_MARKERS):
        return None
    if Path.home().resolve().is_relative_to(root) or is_personal(root):
        return None
    values = list(argument_values(arguments))
    anchored_patterns = [*include, *(pattern.lstrip("!") for pattern in exclude if "/" in pattern.rstrip("/"))]
    own_patterns = [pattern for pattern in anchored_patterns if _has_match(own_folder, pattern)]
    if _only_in(own_folder, root, values) or not all(_has_match(root, pattern) for pattern in own_patterns):
        return None  # The command names paths as they are in the script's own folder.
    start_folder = own_folder if program.runs == "notebook" else root  # A notebook always runs in its own folder.
    sources = read_sources(entry_point(program.runs, program.moved_to(start_folder).words), start_folder)
    if not sources:
        return None
    if path := _only_in(root, own_folder, (value for value in values if os.path.isfile(root / value))):
        return ProjectNeed(root, f"the argument {path} lies there")
    declares_own = bool(has_packages or program.has_metadata or declared_in(own_folder))
    need = _import_need(sources, root, own_folder, declares_own=declares_own)
    if need is not None and need.is_certain:
        return need
    texts = sorted({text for source in sources for text in source.texts})
    if own_patterns or (start_folder == root and any(_names_data(own_folder, text) for text in (*values, *texts))):
        return None
    if need is not None:
        return need
    if path := _only_in(root, own_folder, values):  # A word such as "train" may be a folder's name by chance.
        return ProjectNeed(root, f"the argument {path} lies there", is_certain=False)
    if reason := _path_reason(sources[0], texts, root, own_folder, start_folder):
        return ProjectNeed(root, reason, is_certain=False)
    foreign_names = {name.partition(".")[0] for name in imported_names(sources) if not module_files(name, [own_folder])}
    if not declares_own and foreign_names.difference(_NODE_PACKAGES) and (files := declared_in(root)):
        return ProjectNeed(root, f"its {files[0]} names the script's packages", is_certain=False)
    return None


def is_personal(folder: Path) -> bool:
    """Return whether a folder is the user's Downloads, Desktop or Documents, which hold unrelated files."""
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


def named_paths(folder: Path, sources: Sequence[Source], arguments: Sequence[str]) -> set[str]:
    """Return the paths in a folder that a program imports or names. A pattern or a new file stands for its folder."""
    files = {file for source in sources for file in (source.path, *source.neighbours)}
    paths = {file.relative_to(folder).as_posix() for file in files if file.is_relative_to(folder)}
    for text in {*argument_values(arguments), *(text for source in sources for text in source.texts)}:
        path = posixpath.normpath(text.removeprefix("/content/"))
        while path.strip("/") and not os.path.exists(folder / path):
            path = posixpath.dirname(path)
        paths.add(path)
    return paths - {"", "."} | {"requirements.txt"}


def _import_need(sources: Sequence[Source], root: Path, own_folder: Path, *, declares_own: bool) -> ProjectNeed | None:
    for name in imported_names(source for source in sources if source.path.is_relative_to(own_folder)):
        package = name.partition(".")[0]
        if package in _ROOT_FINDERS:
            return ProjectNeed(root, f"the script looks for it with {package}")
        if module_files(name, [root, root / "src"]) and not module_files(name, [own_folder]):
            may_be_installed = declares_own or PathFinder.find_spec(package, site.getsitepackages()) is not None
            return ProjectNeed(root, f"the script imports {package} from it", is_certain=not may_be_installed)
    return None


def _has_match(folder: Path, pattern: str) -> bool:
    """Return whether the first name of a pattern matches anything in a folder."""
    first_name = posixpath.normpath(pattern).lstrip("/").partition("/")[0]
    return bool(glob.glob(first_name, root_dir=folder, include_hidden=True))


def _names_data(folder: Path, text: str) -> bool:
    """Return whether a string begins with the name of an entry of a folder that is not code."""
    name = posixpath.normpath(text).partition("/")[0]
    if name in ("", ".", "..") or name.endswith((".py", ".sh")) or not os.path.exists(folder / name):
        return False
    return not os.path.exists(folder / name / "__init__.py") or "/" in text


def _path_reason(script: Source, texts: Sequence[str], root: Path, own_folder: Path, start_folder: Path) -> str:
    if start_folder == root and (path := _only_in(root, own_folder, filter(_looks_like_path, texts))):
        return f"the script names {path}"
    for text in texts:
        target = Path(os.path.abspath(own_folder / text))
        if text.startswith("..") and target.is_relative_to(root) and os.path.exists(target):
            return f"the script names {text}"
    return "the script looks above its own folder" if script.looks_above else ""


def _looks_like_path(text: str) -> bool:
    """Return whether a string is more than a word such as "data" or "train", which may be a key or a name."""
    return "/" in text or "." in text


def _only_in(folder: Path, other_folder: Path, texts: Iterable[str]) -> str:
    """Return the first relative path that exists below one folder and not below the other, or an empty string."""
    for text in texts:
        is_below = not os.path.isabs(text) and not os.path.normpath(text).startswith("..")
        if is_below and os.path.exists(folder / text) and not os.path.exists(other_folder / text):
            return text
    return ""
