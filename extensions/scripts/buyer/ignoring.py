"""Tells which paths git ignores. The patterns are matched here, so that they also hold without git or a repository."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

from pathspec import GitIgnoreSpec

from ....common.text import plain
from ....protocol.errors import LocalError, file_errors
from .repository import GitFailed, Repository, repository_root


@dataclass(frozen=True, slots=True)
class IgnoreRules:
    """The rules that hold in one folder."""

    patterns: tuple[tuple[Path, GitIgnoreSpec], ...] = ()  # Each is relative to its folder, and later ones win.
    tracked: frozenset[str] = frozenset()  # Tracked files and their folders, by absolute path. Git ignores none.
    folds_case: bool = False
    ignores_untracked: bool = False  # The folder is ignored, but holds tracked files.
    reads_global_patterns: bool = True

    def ignores(self, path: str | Path, *, is_folder: bool) -> bool:
        return str(path) not in self.tracked and self._matches(path, is_folder=is_folder)

    def inside(self, folder: Path) -> IgnoreRules:
        """Return the rules of a subfolder."""
        rules = replace(self, ignores_untracked=self._matches(folder, is_folder=True))
        if os.path.exists(folder / ".git"):
            rules = rules._with_repository(folder, folder)
        return rules._with_file(folder, folder / ".gitignore")

    @staticmethod
    def of(folder: Path, *, reads_global_patterns: bool = True) -> IgnoreRules:
        """Return the rules of the top folder. A repository that ignores this whole folder has none for it."""
        rules = no_rules = IgnoreRules(reads_global_patterns=reads_global_patterns)
        if (root := repository_root(folder)) is not None:
            with file_errors(root, field="folder", fix="make its .gitignore files readable"):
                rules = rules._with_repository(root, folder)
                parent = root
                for name in folder.relative_to(root).parts:
                    rules = rules._with_file(parent, parent / ".gitignore")
                    parent /= name
                    if rules._matches(parent, is_folder=True):
                        rules = no_rules
                        break
        return rules._with_file(folder, folder / ".gitignore")

    def _matches(self, path: str | Path, *, is_folder: bool) -> bool:
        if self.ignores_untracked:
            return True
        for base, patterns in reversed(self.patterns):
            text = str(path)[len(str(base)) :].replace(os.sep, "/").lstrip("/") + "/" * is_folder
            if (is_ignored := patterns.check_file(text.lower() if self.folds_case else text).include) is not None:
                return is_ignored
        return False

    def _with_repository(self, root: Path, folder: Path) -> IgnoreRules:
        """Add the user's global patterns, those of a repository's `info/exclude`, and what it tracks in `folder`."""
        repository = Repository(folder)
        tracked = set(self.tracked)
        with suppress(GitFailed):
            for name in repository.tracked_paths():
                path = os.path.join(folder, name.replace("/", os.sep))
                while path not in tracked and len(path) > len(str(folder)):
                    tracked.add(path)
                    path = os.path.dirname(path)
        folds_case = (
            self.folds_case if self.patterns else repository.line("config", "--bool", "core.ignoreCase") == "true"
        )
        default_file = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "ignore")
        global_file = root / (repository.line("config", "--path", "core.excludesFile") or default_file)
        own_file = folder / (repository.line("rev-parse", "--git-path", "info/exclude") or root / ".git/info/exclude")
        rules = replace(self, tracked=frozenset(tracked), folds_case=folds_case)
        with suppress(PermissionError):  # Git goes on without it too.
            rules = rules._with_file(root, global_file) if self.reads_global_patterns else rules
        return rules._with_file(root, own_file)

    def _with_file(self, base: Path, file: Path) -> IgnoreRules:
        if not file.is_file():
            return self
        data = file.read_bytes()
        text = data.decode(json.detect_encoding(data), "replace")  # PowerShell writes UTF-16.
        lines = (text.lower() if self.folds_case else text).splitlines()
        try:
            patterns = parse_patterns(lines, str(file))
        except LocalError:  # For git, an invalid pattern matches nothing.
            patterns = parse_patterns(filter(_is_valid, lines), str(file))
        return replace(self, patterns=(*self.patterns, (base, patterns)))


def is_ignored_by_project(folder: Path, path: Path) -> bool:
    """Return whether git would ignore a path below `folder` even without the user's global patterns."""
    rules = IgnoreRules.of(folder, reads_global_patterns=False)
    for parent in reversed(path.parents):
        if folder in parent.parents:
            rules = rules.inside(parent)
    return rules.ignores(path, is_folder=path.is_dir())


def parse_patterns(lines: Iterable[str], field: str) -> GitIgnoreSpec:
    """Compile patterns in the syntax of .gitignore. Raises LocalError."""
    try:
        # For pathspec, "a/**" also matches the folder "a", so that nothing in it could be included again.
        return GitIgnoreSpec.from_lines(f"{line}/*" if line.endswith("/**") else line for line in lines)
    except (ValueError, re.error) as error:
        raise LocalError(plain(str(error)), field=field, fix="write the pattern as in a .gitignore file") from None


def _is_valid(pattern: str) -> bool:
    try:
        parse_patterns([pattern], "")
    except LocalError:
        return False
    return True
