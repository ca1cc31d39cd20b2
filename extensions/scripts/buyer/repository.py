"""Asks git about a folder, without changing its repository or running a program that the repository names."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

GIT_TIMEOUT_S = 30
_LOCATION_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR")  # Git sets them for its hooks.
_VARIABLES = {"GIT_OPTIONAL_LOCKS": "0", "GIT_NO_LAZY_FETCH": "1", "GIT_NO_REPLACE_OBJECTS": "1"}


class GitFailed(Exception):
    """Git is not installed, or has no answer for a folder."""


def repository_root(folder: Path) -> Path | None:
    return next((parent for parent in (folder, *folder.parents) if os.path.exists(parent / ".git")), None)


@dataclass(frozen=True, slots=True)
class Repository:
    """The repository around `folder`. Its methods raise GitFailed."""

    folder: Path

    def output(self, *words: str, stdin: bytes = b"", settings: tuple[str, ...] = ()) -> bytes:
        git = shutil.which("git")
        if git is None or not os.path.isabs(git):  # Windows would also run one from the current folder.
            raise GitFailed("git is not installed")
        variables = {name: value for name, value in os.environ.items() if name not in _LOCATION_VARIABLES}
        all_settings = ("core.fsmonitor=", f"core.hooksPath={os.devnull}", *settings)
        command = [git, *(word for setting in all_settings for word in ("-c", setting)), *words]
        try:
            return subprocess.run(
                command,
                cwd=self.folder,
                env=variables | _VARIABLES,
                input=stdin,
                capture_output=True,
                timeout=GIT_TIMEOUT_S,
                check=True,
            ).stdout
        except (OSError, subprocess.SubprocessError) as error:
            raise GitFailed(str(error)) from error

    def line(self, *words: str) -> str:
        """Return a command's one line of output, or an empty string if it fails."""
        try:
            return os.fsdecode(self.output(*words)).rstrip("\r\n")
        except GitFailed:
            return ""

    def tracked_paths(self) -> list[str]:
        """Return the paths in the index that lie below the folder, relative to it."""
        return os.fsdecode(self.output("ls-files", "-z")).split("\0")[:-1]

    def changed_paths(self) -> list[bytes]:
        """Return the tracked paths of the whole repository that differ from HEAD, relative to its root."""
        names = os.fsdecode(self.output("config", "--list", "--name-only", "-z")).split("\0")
        filters = {name.rpartition(".")[0] for name in names if name.startswith("filter.")}
        if any("=" in name for name in filters):
            raise GitFailed("a filter cannot be switched off")
        settings = tuple(f"{name}.{key}=" for name in sorted(filters) for key in ("clean", "process", "required"))
        options = ("--porcelain", "-z", "--untracked-files=no", "--no-renames", "--ignore-submodules=dirty")
        return [entry[3:] for entry in self.output("status", *options, settings=settings).split(b"\0")[:-1]]
