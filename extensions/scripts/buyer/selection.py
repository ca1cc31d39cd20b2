"""Chooses the files of a script's folder that are uploaded, and says why each other one is left out."""

from __future__ import annotations

import os
import posixpath
import re
import stat
from collections.abc import Collection
from dataclasses import dataclass, field, replace
from operator import attrgetter
from pathlib import Path

from pathspec import GitIgnoreSpec

from ....client.limits import LARGE_UPLOAD_BYTES, LARGE_UPLOAD_FILES
from ....common.installer import shell_line
from ....common.text import plain
from ....protocol.errors import LocalError, file_errors
from ....protocol.limits.scripts import INPUT_FILES_MAX
from ....protocol.script_text import path_problem
from .ignoring import IgnoreRules, is_ignored_by_project
from .keys import holds_key, is_home, is_identity
from .place import holds_home, typed_subfolder

IGNORED = "ignored by .gitignore"
EXCLUDED = "excluded"
LINKS = "links"
DEAD_LINKS = "links to nothing that is sent"
LOOPS = "links that lead in a circle"
SECRETS = "secrets"
TOOLS = "environments and caches"
RESULTS = "results of earlier jobs"
SPECIAL = "special files"
HOMES = "cyxnode homes"
UNNAMED = "a script in a personal folder is sent alone"
BAD_NAMES = "names that are too long, or have a backslash or an unprintable character"
DOWNLOAD_MARKER = ".cyxnode-download"  # It lies in each folder into which a job's files have been downloaded.
LINK_DEPTH_MAX = 8  # links to folders that hold further links
_NAMES = {
    TOOLS: re.compile(
        r"\.git|\.hg|\.svn|\.venv|\.tox|\.nox|\.pixi|\.cache|\.(mypy|pytest|ruff)_cache|\.ipynb_checkpoints"
        r"|__pycache__|node_modules|Icon\r|debug-core\.log"  # The last two are of macOS and of Weights & Biases.
    ),
    RESULTS: re.compile(r"[1-9A-HJ-NP-Za-km-z]{43,44}\.(files|log|manifest|exit-code|receipt|requirements)(\..*)?"),
}
_ENVIRONMENT_MARKERS = ("pyvenv.cfg", "conda-meta")
READ_FIX = "make it readable, or leave it out with --exclude"


@dataclass(slots=True)
class Selection:
    """The files of one folder that are sent. All paths are relative to it, with "/" as the separator.

    `private_paths` are resolved paths that are never sent, such as the cyxnode home. `excluded` is from --exclude.
    If `wanted_paths` is given, `add_folder` takes only these files and folders. `generated` files are not on the disk.
    """

    folder: Path
    private_paths: Collection[Path] = ()
    excluded: GitIgnoreSpec = field(default_factory=lambda: GitIgnoreSpec([]))
    wanted_paths: Collection[str] | None = None
    lent_paths: Collection[str] = ()  # where the job has a folder of its node
    sizes: dict[str, int] = field(default_factory=dict)
    empty_folders: list[str] = field(default_factory=list)
    left_out: dict[str, str] = field(default_factory=dict)  # the reason for each path
    generated: dict[str, bytes] = field(default_factory=dict)
    named_inputs: list[str] = field(default_factory=list)  # the paths that `add_input` has added
    included_files: set[str] = field(default_factory=set)  # the real paths of those that --include names one by one
    _private_texts: frozenset[str] = field(init=False)

    def __post_init__(self) -> None:
        self._private_texts = frozenset(map(os.path.normcase, self.private_paths))

    @property
    def is_large(self) -> bool:
        return sum(self.sizes.values()) > LARGE_UPLOAD_BYTES or len(self.sizes) > LARGE_UPLOAD_FILES

    def has(self, path: str) -> bool:
        """Return whether the job has a file or a folder at a normalized path. A lent folder may have any."""
        if path in self.sizes or path == "." or self.is_lent(path):
            return True
        return any(f"{other}/".startswith(f"{path}/") for other in (*self.sizes, *self.empty_folders))

    def is_lent(self, path: str) -> bool:
        return any(f"{path}/".startswith(f"{lent_path}/") for lent_path in self.lent_paths)

    def include_option(self, path: str) -> str:
        """Return the option that sends a path, as it is typed in the current folder."""
        return shell_line("--include", posixpath.relpath(f"/{path}", f"/{typed_subfolder(self.folder)}"))

    def add_folder(self) -> None:
        """Add everything that no rule leaves out."""
        with file_errors(plain(str(self.folder)), field="folder", fix=READ_FIX):
            rules = IgnoreRules.of(self.folder)
        self._walk(self.folder, rules)

    def add_inner_links(self) -> None:
        """Add a copy for each link whose target is uploaded, since a manifest has no links."""
        targets = dict[str, str]()
        for link in [path for path, why in self.left_out.items() if why == LINKS]:
            real_path = Path(os.path.realpath(self.folder / link))
            if real_path in (self.folder / link).parents and real_path.is_relative_to(self.folder):
                self.left_out[link] = LOOPS
            elif real_path.is_relative_to(self.folder) or not os.path.exists(real_path):
                self.left_out[link] = DEAD_LINKS
                targets |= {link: self._relative(real_path)} if real_path.is_relative_to(self.folder) else {}
        for link, target in targets.items():
            if target in self.empty_folders:
                self.empty_folders.append(self._checked(self.folder / link))
                del self.left_out[link]
        growing_links = list[str]()
        for _ in range(LINK_DEPTH_MAX):
            growing_links = []
            for link, target in targets.items():
                if copies := self._missing_copies(link, target):
                    growing_links.append(link)
                    self.sizes |= copies
                    self.left_out.pop(link, None)
                    self._check_count()
            if not growing_links:
                break
        self.left_out |= dict.fromkeys(growing_links, LOOPS)

    def _missing_copies(self, link: str, target: str) -> dict[str, int]:
        if os.path.isdir(self.folder / target):
            sources = [path for path in self.sizes if path.startswith(f"{target}/")]
        else:
            sources = [target] if target in self.sizes else []
        copies = {link + source.removeprefix(target): self.sizes[source] for source in sources}
        return {
            self._checked(self.folder / path): size
            for path, size in copies.items()
            if not (path in self.sizes or self.excluded.match_file(path))
        }

    def include(self, pattern: str) -> None:
        """Add the matches of a path or glob even if they are ignored. A plain path may also name a secret or a link."""
        path = Path(os.path.abspath(self.folder / pattern))
        fix = f"give a path or a pattern below {self.folder}, or a parent as --folder"
        if not path.is_relative_to(self.folder):
            raise LocalError(f"{plain(pattern)} is outside the upload", field="include", fix=fix)
        if holds_home(path):
            fix = "name the files and folders that the script needs"
            raise LocalError(f"{plain(pattern)} is all of your home folder", field="include", fix=fix)
        if path.exists():
            self.included_files.add(os.path.realpath(path))
            return self.add_named(path)
        matches = sorted(self.folder.glob(path.relative_to(self.folder).as_posix()))
        if not matches:
            raise LocalError(f"nothing matches {plain(pattern)}", field="include", fix=fix)
        for match in matches:
            parts = [part for part in (match, *match.parents) if self.folder in part.parents]
            reasons = {part: self._why_left_out(part) for part in reversed(parts)}
            obstacles = [part for part, why in reasons.items() if why and not (why == LINKS and part in path.parents)]
            if not obstacles:
                self.add_named(match)
            else:
                self.left_out[self._relative(obstacles[0])] = reasons[obstacles[0]]

    def withhold(self, path: Path) -> None:
        """Leave out a file of secrets and its copies, unless --include has named it."""
        real_path = os.path.realpath(path)
        if real_path in self.included_files or not os.path.isfile(real_path):
            return
        size = os.path.getsize(real_path)
        for name in [name for name, other_size in self.sizes.items() if other_size == size]:
            if os.path.realpath(self.folder / name) == real_path:
                del self.sizes[name]
                self.left_out[name] = SECRETS

    def check_whole(self) -> None:
        """Raise LocalError if the upload lacks content that neither the user nor git has excluded."""
        sent_folders = self.sent_folders()
        for path, reason in sorted(self.left_out.items()):
            exclusion = f"leave it out with {exclude_option(path)}"
            if reason == BAD_NAMES:
                self._checked(self.folder / path)
            elif reason == LINKS and path not in sent_folders:
                problem = f"the link {path} leads out of the upload, to {os.path.realpath(self.folder / path)}"
                fix = f"send its content with {self.include_option(path)}, or {exclusion}"
                raise LocalError(plain(problem), field="folder", fix=plain(fix))
            elif reason == LOOPS:
                problem = f"the link {path} leads in a circle, so it cannot be sent as a copy"
                raise LocalError(plain(problem), field="folder", fix=plain(exclusion))

    def sent_folders(self) -> set[str]:
        parents = {path.rpartition("/")[0] + "/" for path in self.sizes if "/" in path}
        return {parent[: slash.start()] for parent in parents for slash in re.finditer("/", parent)}

    def add_input(self, text: str) -> None:
        """Add a path that the command names, if only global patterns ignore it or it is part of an earlier download.

        It stays out if the upload would become large. So does an ignored folder, which a plain word such as "wandb" may
        name by chance.
        """
        path = Path(os.path.abspath(self.folder / text))
        parts = [part for part in (path, *path.parents) if self.folder in part.parents]
        reasons = {self.left_out.get(self._relative(part)) for part in parts}
        if not ((IGNORED in reasons and os.path.isfile(path)) or (RESULTS in reasons and os.path.exists(path))):
            return
        if self.has(self._relative(path)) or any(part.is_symlink() or self._why_left_out(part) for part in parts):
            return
        with file_errors(plain(str(path)), field="folder", fix=READ_FIX):
            if is_ignored_by_project(self.folder, path):
                return
        extended = replace(self, sizes=dict(self.sizes), empty_folders=[], left_out={})
        extended.add_named(path)
        if not extended.is_large:
            self.add_named(path)
            self.named_inputs.append(self._relative(path))

    def add_named(self, path: Path) -> None:
        """Add a file or a folder that the user has named."""
        if self._lies_in_private(path):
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
                rules = rules if rules is None or folder == top else rules.inside(folder)
                entries = sorted(os.scandir(folder), key=attrgetter("name"))
                if not entries and folder != self.folder:
                    self.add_empty_folder(folder)
                prefix = f"{self._relative(folder)}/".lstrip("/")
                for entry in entries:
                    relative_path = prefix + entry.name
                    if reason := self._reason(entry, relative_path, rules):
                        self.left_out[relative_path] = reason
                    elif entry.is_dir():
                        pending.append((Path(entry), rules))
                    else:
                        self._add_file(relative_path, entry.stat())

    def _why_left_out(self, path: Path) -> str:
        """Return why a path is left out even if git does not ignore it, or an empty string."""
        return self._reason(path, self._relative(path), None)

    def _reason(self, entry: Path | os.DirEntry[str], relative_path: str, rules: IgnoreRules | None) -> str:
        """A `DirEntry` knows its type without a system call, and paths stay strings, since this runs for each file."""
        if rules is not None and not self._is_wanted(relative_path):
            return UNNAMED
        for reason, names in _NAMES.items():
            if names.fullmatch(entry.name):
                return reason
        path = os.fspath(entry)
        is_link = entry.is_symlink() or getattr(entry, "is_junction", bool)()
        is_folder = os.path.isdir(path) if is_link else entry.is_dir()
        if self.excluded and self.excluded.match_file(relative_path + "/" * is_folder):
            return EXCLUDED
        real_path = os.path.realpath(path) if rules is None and os.path.exists(path) else path
        is_private = os.path.normcase(real_path) in self._private_texts
        if is_folder and not is_link and (is_private or _has_own_keys(Path(path))):
            return HOMES
        if is_private or holds_key(path, is_folder=is_folder):
            return SECRETS
        if is_folder and any(os.path.exists(Path(path, marker)) for marker in _ENVIRONMENT_MARKERS):
            return TOOLS
        if rules is not None and is_folder and os.path.exists(Path(path, DOWNLOAD_MARKER)):
            return RESULTS
        if rules is not None and rules.ignores(path, is_folder=is_folder and not is_link):
            return IGNORED
        if is_link and (rules is not None or not os.path.isfile(path)):
            return LINKS
        if is_link and (self._lies_in_private(Path(path)) or holds_key(real_path, is_folder=False)):
            return SECRETS
        return BAD_NAMES if path_problem(relative_path) else ""

    def _is_wanted(self, path: str) -> bool:
        return self.wanted_paths is None or any(
            f"{path}/".startswith(f"{wanted}/") or wanted.startswith(f"{path}/") for wanted in self.wanted_paths
        )

    def _lies_in_private(self, path: Path) -> bool:
        real_path = path.resolve()
        return any(
            part in self.private_paths or (not self.folder.is_relative_to(part) and _has_own_keys(part))
            for part in (real_path, *real_path.parents)
        )

    def add_file(self, path: Path) -> None:
        with file_errors(plain(str(path)), field="folder", fix=READ_FIX):
            status = path.stat()
        self._add_file(self._checked(path) if stat.S_ISREG(status.st_mode) else self._relative(path), status)

    def _add_file(self, relative_path: str, status: os.stat_result) -> None:
        if not stat.S_ISREG(status.st_mode):
            self.left_out[relative_path] = SPECIAL
            return
        self.left_out.pop(relative_path, None)
        self.sizes[relative_path] = status.st_size
        self._check_count()

    def add_empty_folder(self, path: Path) -> None:
        self.empty_folders.append(self._checked(path))

    def _check_count(self) -> None:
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


def exclude_option(path: str) -> str:
    """Return the option that leaves out a path of the upload, and not its namesakes in other folders."""
    pattern = re.sub(r"[\\\[\]*?]|^[!#]", r"\\\g<0>", path)
    return shell_line("--exclude", pattern if "/" in path else f"/{pattern}")


def _has_own_keys(folder: Path) -> bool:
    return is_identity(folder) or is_home(folder)
