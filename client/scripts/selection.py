"""Chooses the files of a script's folder that are uploaded, and says why each other one is left out."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from pathspec import GitIgnoreSpec

from ...common.text import plain
from ...protocol.errors import LocalError, file_errors
from ...protocol.limits.scripts import INPUT_FILES_MAX
from ...protocol.scripts import path_problem

IGNORED = "ignored by .gitignore"
EXCLUDED = "excluded"
LINKS = "links"
SECRETS = "secrets"
TOOLS = "environments and caches"
RESULTS = "results of earlier jobs"
SPECIAL = "special files"
_NAMES = {
    SECRETS: re.compile(r"\.env(\..*)?|\.envrc|\.netrc|\.pypirc|\.git-credentials|\.ssh|\.aws|\.gnupg|\.cyxnode"),
    TOOLS: re.compile(
        r"\.git|\.hg|\.svn|\.venv|\.tox|\.nox|\.pixi|\.cache|\.(mypy|pytest|ruff)_cache|\.ipynb_checkpoints"
        r"|__pycache__|node_modules"
    ),
    RESULTS: re.compile(r"[1-9A-HJ-NP-Za-km-z]{43,44}\.(files|log|manifest|exit-code|receipt\.json)(\..*)?"),
}
_ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")
READ_FIX = "make it readable, or leave it out with --exclude"

IgnoreRules = tuple[tuple[Path, GitIgnoreSpec], ...]
"""The patterns that hold in a folder, each with the folder to which they are relative. Later ones take precedence."""


@dataclass(slots=True)
class Selection:
    """The files of one folder that are sent. All paths are relative to it, with "/" as the separator.

    `private_paths` are resolved paths that are never sent, such as the cyxnode home. `excluded` is from --exclude.
    """

    folder: Path
    private_paths: Collection[Path] = ()
    excluded: GitIgnoreSpec = field(default_factory=lambda: GitIgnoreSpec([]))
    sizes: dict[str, int] = field(default_factory=dict)
    empty_folders: list[str] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)  # the reason for each path

    def add_folder(self) -> None:
        """Add everything that no rule leaves out."""
        self._walk(self.folder, _inherited_rules(self.folder))

    def include(self, pattern: str) -> None:
        """Add the matches of a path or glob even if they are ignored. A plain path may also name a secret or a link."""
        path = Path(os.path.abspath(self.folder / pattern))
        fix = f"give a path or a pattern below {self.folder}, or a parent as --folder"
        if not path.is_relative_to(self.folder):
            raise LocalError(f"{plain(pattern)} is outside the script's folder", field="include", fix=fix)
        if path.exists():
            return self.add_named(path)
        matches = sorted(self.folder.glob(path.relative_to(self.folder).as_posix()))
        if not matches:
            raise LocalError(f"nothing matches {plain(pattern)}", field="include", fix=fix)
        for match in matches:
            parts = [part for part in (match, *match.parents) if self.folder in part.parents]
            if not any(self._why_left_out(part, None) for part in parts):
                self.add_named(match)

    def add_named(self, path: Path) -> None:
        """Add a file or a folder that the user has named."""
        if any(map(self._is_private, (real_path := path.resolve(), *real_path.parents))):
            raise LocalError(f"{plain(str(path))} holds keys or secrets", field="include", fix="leave it out")
        self.left_out.pop(self._relative(path), None)
        if path.is_dir():
            self._walk(path, None)
        else:
            self.add_file(path)

    def _walk(self, top: Path, top_rules: IgnoreRules | None) -> None:
        """Add a folder's contents. Without rules, nothing counts as ignored and links to files are followed."""
        pending = [(top, top_rules)]
        while pending:
            folder, rules = pending.pop()
            with file_errors(plain(str(folder)), field="folder", fix=READ_FIX):
                rules = None if rules is None else rules + _read_rules(folder, ".gitignore")
                paths = sorted(folder.iterdir())
                if not paths and folder != self.folder:
                    self.empty_folders.append(self._checked(folder))
                for path in paths:
                    if reason := self._why_left_out(path, rules):
                        self.left_out[self._relative(path)] = reason
                    elif path.is_dir():
                        pending.append((path, rules))
                    else:
                        self.add_file(path)

    def _why_left_out(self, path: Path, rules: IgnoreRules | None) -> str:
        if reason := next((reason for reason, names in _NAMES.items() if names.fullmatch(path.name)), ""):
            return reason
        is_link = os.path.islink(path) or getattr(os.path, "isjunction", os.path.islink)(path)
        is_folder = os.path.isdir(path)
        if self.excluded.match_file(self._relative(path) + "/" * is_folder):
            return EXCLUDED
        if is_link and (rules is not None or not os.path.isfile(path)):
            return LINKS
        real_path = path if rules is not None else path.resolve()
        if any(map(self._is_private, (real_path, *(real_path.parents if is_link else ())))):
            return SECRETS
        if is_folder and any(os.path.exists(path / marker) for marker in _ENVIRONMENT_MARKERS):
            return TOOLS
        return IGNORED if rules and _is_ignored(path, rules, is_folder=is_folder) else ""

    def _is_private(self, path: Path) -> bool:
        return path in self.private_paths or is_identity(path)

    def add_file(self, path: Path) -> None:
        with file_errors(plain(str(path)), field="folder", fix=READ_FIX):
            status = path.stat()
        if not stat.S_ISREG(status.st_mode):
            self.left_out[self._relative(path)] = SPECIAL
            return
        relative_path = self._checked(path)
        self.left_out.pop(relative_path, None)
        self.sizes[relative_path] = status.st_size
        if len(self.sizes) + len(self.empty_folders) > INPUT_FILES_MAX:
            fix = "leave some out with --exclude or .gitignore, or pack them into an archive"
            raise LocalError(f"{self.folder} has more than {INPUT_FILES_MAX:,} files", field="folder", fix=fix)

    def _checked(self, path: Path) -> str:
        relative_path = self._relative(path)
        if problem := path_problem(relative_path):
            fix = "rename it, or leave it out with --exclude"
            raise LocalError(f"the path {plain(relative_path)} {problem}", field="folder", fix=fix)
        return relative_path

    def _relative(self, path: Path) -> str:
        return "/".join(path.parts[len(self.folder.parts) :])


def is_identity(path: Path) -> bool:
    """Return whether a folder holds the key of a buyer or a node."""
    return os.path.isfile(os.path.join(path, "key.json")) and os.path.exists(path / "journal")


def parse_patterns(lines: Sequence[str], field: str) -> GitIgnoreSpec:
    """Compile patterns in the syntax of .gitignore. Raises LocalError."""
    try:
        # For pathspec, "a/**" also matches the folder "a", so that nothing in it could be included again.
        return GitIgnoreSpec.from_lines(f"{line}/*" if line.endswith("/**") else line for line in lines)
    except (ValueError, re.error) as error:
        raise LocalError(plain(str(error)), field=field, fix="write the pattern as in a .gitignore file") from None


def _read_rules(folder: Path, name: str) -> IgnoreRules:
    path = folder / name
    if not path.is_file():
        return ()
    data = path.read_bytes()
    encoding = "utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig"  # PowerShell writes UTF-16.
    return ((folder, parse_patterns(data.decode(encoding, "replace").splitlines(), str(path))),)


def _inherited_rules(folder: Path) -> IgnoreRules:
    """Return the rules of the git repository around a folder. One that ignores the whole folder has none for it."""
    root = next((parent for parent in (folder, *folder.parents) if os.path.exists(parent / ".git")), None)
    if root is None:
        return ()
    with file_errors(root, field="folder", fix="make its .gitignore files readable"):
        rules = _read_rules(root, ".git/info/exclude")
        parent = root
        for name in folder.relative_to(root).parts:
            rules += _read_rules(parent, ".gitignore")
            parent /= name
            if _is_ignored(parent, rules, is_folder=True):
                return ()
    return rules


def _is_ignored(path: Path, rules: IgnoreRules, *, is_folder: bool) -> bool:
    for base, patterns in reversed(rules):
        relative_path = "/".join(path.parts[len(base.parts) :])
        if (is_ignored := patterns.check_file(relative_path + "/" * is_folder).include) is not None:
            return is_ignored
    return False
