"""Lists the files that a script has created or changed, and packs those beyond the list's limit into an archive.

It runs in a sandbox that holds only the job's folders and the system. So a link that a running script swaps in at the
last moment leads to nothing of the owner's, also while permissions are restored.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import socket
import stat
import tarfile
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import islice
from typing import Any, BinaryIO, NamedTuple

from . import MESSAGE_MAX_BYTES
from .not_delivered import CACHE, ENVIRONMENT_MARKERS, ENVIRONMENT_PART, LOGIN, NODE_FOLDERS

FOLDERS = "/data"  # holds the job's `files`, `home` and `tmp`
_ARCHIVE = "more-files.tar"
_NAMES_MAX_CHARS = 360  # With its reason, a line must fit the 512 characters of a message's text.
_TAR_ENTRY_BYTES = 8_192  # at most, for a header with a long name and for padding
_RANDOM_NAME = re.compile(r"tmp/(tmp[a-z0-9_]{8}(\.[^/]*)?|tmp\.\w{10})")  # as from `tempfile` and `mktemp`
_GIT_INDEX = "files/.git/index"  # Even `git status` writes it.
_LOGIN = "a login"
_CACHE = "a cache"
BYTECODE = "Python's bytecode"
_UPLOADED_GIT = "the uploaded repository"
_ENVIRONMENT = "a Python environment"
_LINK = "a link, or not a regular file"
_SPARSE_SCRATCH = "a sparse temporary file"
_EMPTY_FOLDER = "an empty folder"
_HARMLESS_REASONS = (_EMPTY_FOLDER, _LOGIN, _CACHE, BYTECODE, _UPLOADED_GIT, _ENVIRONMENT, _LINK, _SPARSE_SCRATCH)


class _File(NamedTuple):
    source: str  # below FOLDERS
    size: int
    modified_ns: int
    is_executable: bool
    inode: int


class Collector:
    """Lists the job's folders once. A `path` is a file's name in the result."""

    def __init__(self, request: dict[str, Any], inputs: dict[str, tuple[int, int, str]]) -> None:
        self._request = request
        self._inputs = inputs
        self._has_uploaded_git = any(path.startswith(".git/") for path in inputs)
        self._prefixes = {"files": ""}
        for root, prefix in request["prefixes"].items():
            while os.path.lexists(f"files/{prefix}"):
                prefix = f"_{prefix}"
            self._prefixes[root] = f"{prefix}/"
        self._left_out = defaultdict[str, list[str]](list)
        self._links = dict[str, str]()
        self._empty_folders = list[str]()  # in the script's folder. Tools leave many in ~ and /tmp.
        self._inodes = set[int]()
        self._unstored_bytes = 0

    def selection(self) -> dict[str, Any]:
        """Return the listing of the files that the request's regular expression selects, the last modified first."""
        files = [(path, file) for path, file in self._changed_files() if self._has_plain_name(path)]
        files.sort(key=lambda item: -item[1].modified_ns)
        return {"files": {path: file._asdict() for path, file in files[: self._request["files_max"]]}}

    def result(self, archive: BinaryIO) -> dict[str, Any]:
        """Return the listing of all files."""
        files = dict(self._changed_files())
        self._delete_excess(files)
        folder_sizes = Counter(os.path.dirname(path) for path in files)

        def rank(path: str) -> tuple[bool, int, int, str]:
            """Models come first, and the files of crowded folders, such as samples, last."""
            size = files[path].size
            return size <= self._request["large_bytes"], folder_sizes[os.path.dirname(path)], -size, path

        paths = sorted(filter(self._has_plain_name, files), key=rank)
        if len(paths) < len(files) or len(paths) > self._request["files_max"]:
            paths = paths[: self._request["files_max"] - 1]
        listing: dict[str, Any] = {"files": {path: files.pop(path)._asdict() for path in paths}, "links": self._links}
        if files:
            listing |= self._write_archive(files, archive)
        listing["markers"] = self._folder_markers(self._request["files_max"] - len(paths) - bool(files))
        reasons = sorted(self._left_out, key=_HARMLESS_REASONS.__contains__)
        listing["left_out"] = [f"{_first_names(self._left_out[reason])} ({reason})" for reason in reasons]
        listing["is_lacking"] = bool(reasons) and reasons[0] not in _HARMLESS_REASONS
        return listing

    def _folder_markers(self, count_max: int) -> list[str]:
        """Return the path of the entry that stands for each new empty folder, and name those that get none."""
        uploaded_folders = {path[: slash.start()] for path in self._inputs for slash in re.finditer("/", path)}
        markers = list[str]()
        for source in sorted(self._empty_folders):
            if (path := self._path_of(source)) not in uploaded_folders:
                marker = f"{path}/{self._request['marker_name']}"
                if len(markers) < count_max and self._has_plain_name(marker):
                    markers.append(marker)
                else:
                    self._leave_out(source, _EMPTY_FOLDER)
        return markers

    def _path_of(self, source: str) -> str:
        root, _, rest = source.partition("/")
        return self._prefixes[root] + rest

    def _changed_files(self) -> Iterator[tuple[str, _File]]:
        folders = list(reversed(self._prefixes))
        listed_count = 0
        while folders:
            folder = folders.pop()
            names = []
            with self._noting_errors(folder):
                _allow(folder, stat.S_IRUSR | stat.S_IXUSR)
                names = os.listdir(folder)
                if not names and folder.startswith("files/"):
                    self._empty_folders.append(folder)
            is_environment = "/" in folder and not ENVIRONMENT_MARKERS.isdisjoint(names)
            listed_count += len(names)
            if listed_count > self._request["listed_max"]:
                for unlisted_folder in (folder, *folders):
                    self._leave_out(unlisted_folder, f"beyond {self._request['listed_max']} files")
                return
            for name in names:
                source = f"{folder}/{name}"
                with self._noting_errors(source):
                    if self._is_withheld(source, is_environment):
                        continue
                    status = os.lstat(source)
                    if stat.S_ISDIR(status.st_mode):
                        folders.append(source)
                    elif not stat.S_ISREG(status.st_mode):
                        self._note_link(source, status)
                    elif self._belongs(source, status):
                        _allow(source, stat.S_IRUSR)
                        modified_ns = min(max(0, status.st_mtime_ns), 2**63 - 1)
                        is_executable = bool(status.st_mode & stat.S_IXUSR)
                        file = _File(source, status.st_size, modified_ns, is_executable, status.st_ino)
                        yield self._path_of(source), file

    def _is_withheld(self, source: str, is_in_environment: bool) -> bool:
        """Return whether an entry is a known login or cache, and name it unless the script has left it untouched."""
        folder, name = os.path.split(source)
        if source in NODE_FOLDERS:
            return True
        if is_in_environment and ENVIRONMENT_PART.fullmatch(name):
            if _shown(folder) not in self._left_out[_ENVIRONMENT]:
                self._leave_out(folder, _ENVIRONMENT)
            return True
        if source == "files/.git" and self._has_uploaded_git:
            reason = _UPLOADED_GIT
        elif LOGIN.fullmatch(source):
            reason = _LOGIN
        elif CACHE.fullmatch(source):
            reason = _CACHE
        elif name == "__pycache__":
            reason = BYTECODE
        else:
            return False
        if self._has_written_file(source):
            self._leave_out(source, reason)
        return True

    def _has_written_file(self, source: str) -> bool:
        sources = [source]
        for path in islice(sources, self._request["listed_max"]):  # The list grows meanwhile.
            status = os.lstat(path)
            if stat.S_ISDIR(status.st_mode):
                _allow(path, stat.S_IRUSR | stat.S_IXUSR)
                sources += (f"{path}/{name}" for name in os.listdir(path))
            elif status.st_size and path != _GIT_INDEX and not self._is_unchanged(path, status):
                return True
        return False

    def _belongs(self, source: str, status: os.stat_result) -> bool:
        regex = self._request.get("regex")
        if regex is not None and not re.match(regex, f"/{self._path_of(source)}/"):
            return False
        return not self._is_unchanged(source, status) and (regex is not None or self._admit(source, status))

    def _note_link(self, source: str, status: os.stat_result) -> None:
        if stat.S_ISLNK(status.st_mode) or source.startswith("files/"):  # Sockets in /tmp are no loss.
            self._leave_out(source, _LINK)
        if stat.S_ISLNK(status.st_mode) and len(self._links) < self._request["files_max"]:
            path = self._path_of(source)
            target = os.readlink(source)
            if self._has_plain_name(path) and self._has_plain_name(target):
                self._links[path] = target

    def _delete_excess(self, files: dict[str, _File]) -> None:
        """Delete the large files that were written last, if the script has left no room even for the node's records."""
        excess_bytes = self._request["excess_bytes"]
        for path, file in sorted(files.items(), key=lambda item: -item[1].modified_ns):
            if excess_bytes > 0 and file.size > self._request["large_bytes"]:
                with self._noting_errors(file.source):
                    _allow(os.path.dirname(file.source), stat.S_IWUSR)
                    os.unlink(file.source)
                    excess_bytes -= files.pop(path).size
                    self._leave_out(file.source, "deleted, because the script has filled the node's disk")

    def _is_unchanged(self, source: str, status: os.stat_result) -> bool:
        size, changed_at_ns, digest = self._inputs.get(self._path_of(source), (-1, 0, ""))
        if size != status.st_size:
            return False
        # A script cannot set the time of last change. Whole seconds are too coarse to rely on.
        if changed_at_ns == status.st_ctime_ns and changed_at_ns % 10**9:
            return True
        with _open(source) as file:
            return hashlib.file_digest(file, "sha256").hexdigest() == digest  # type: ignore[arg-type]

    def _admit(self, source: str, status: os.stat_result) -> bool:
        """Count the bytes that a file has only in appearance, and return whether they are within the limits."""
        stored_bytes = 0 if status.st_ino in self._inodes else 512 * status.st_blocks
        unstored_bytes = max(0, status.st_size - 2 * stored_bytes)  # A file system may compress its files.
        if self._unstored_bytes + unstored_bytes > self._request["unstored_max_bytes"]:
            is_scratch = _RANDOM_NAME.fullmatch("/".join(source.split("/")[:2]))
            reason = "a large sparse file, or a further hard link to a large file"
            self._leave_out(source, _SPARSE_SCRATCH if is_scratch else reason)
            return False
        if status.st_size > self._request["file_max_bytes"]:
            self._leave_out(source, f"larger than {self._request['file_max_bytes'] // 1024**3} GiB")
            return False
        self._unstored_bytes += unstored_bytes
        self._inodes.add(status.st_ino)
        return True

    def _has_plain_name(self, path: str) -> bool:
        """Return whether `protocol.script_text.path_problem` accepts a path."""
        return path.isprintable() and "\\" not in path and len(path.encode()) <= self._request["path_max_bytes"]

    def _write_archive(self, files: dict[str, _File], archive: BinaryIO) -> dict[str, Any]:
        name = _ARCHIVE
        while os.path.lexists(f"files/{name}"):
            name = f"{os.urandom(4).hex()}-{_ARCHIVE}"
        archived_count = 0
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for path, file in sorted(files.items()):
                if tar.offset + file.size + _TAR_ENTRY_BYTES > self._request["archive_max_bytes"]:
                    self._leave_out(file.source, "the node has no room for their archive")
                    continue
                with self._noting_errors(file.source), _open(file.source) as content:
                    member = tarfile.TarInfo(path)
                    member.size = min(file.size, os.fstat(content.fileno()).st_size)
                    member.mtime = file.modified_ns // 10**9
                    member.mode = 0o755 if file.is_executable else 0o644
                    archive.seek(tar.offset)  # over the remains of a file that has shrunk while it was read
                    tar.addfile(member, content)
                    archived_count += 1
            archive.seek(tar.offset)
        archive.flush()
        return {"archive": name, "archive_bytes": archive.tell(), "archived_count": archived_count}

    def _leave_out(self, source: str, reason: str) -> None:
        self._left_out[reason].append(_shown(source))

    @contextmanager
    def _noting_errors(self, source: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            pass  # The running script has deleted it.
        except OSError as error:
            self._leave_out(source, error.strerror or str(error))


def _first_names(names: list[str]) -> str:
    """List as many whole names as fit a line of the result, and count the others."""
    shown_names = list[str]()
    for name in map(repr, sorted(names)):
        if len(", ".join([*shown_names, name])) <= _NAMES_MAX_CHARS:
            shown_names.append(name)
    if not shown_names:
        return f"{len(names)} with {'paths' if len(names) > 1 else 'a path'} too long to show"
    other_count = len(names) - len(shown_names)
    return ", ".join(shown_names) + (f" and {other_count} more" if other_count else "")


def _shown(source: str) -> str:
    """Return a path as the script knows it."""
    root, _, rest = source.partition("/")
    return {"files": rest or ".", "home": f"~/{rest}", "tmp": f"/tmp/{rest}"}[root]


def _allow(path: str, permissions: int) -> None:
    """Restore permissions that the script has taken from itself."""
    mode = os.lstat(path).st_mode
    if mode & permissions != permissions:
        with suppress(OSError):
            os.chmod(path, stat.S_IMODE(mode) | permissions)


def _open(path: str) -> BinaryIO:
    _allow(path, stat.S_IRUSR)
    descriptor = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise OSError("not a regular file")
    return open(descriptor, "rb")


def main() -> None:
    """Read a request with the descriptors of the inputs, the listing and the archive, and fill the last two."""
    channel = socket.socket(fileno=0)
    message, descriptors, _, _ = socket.recv_fds(channel, MESSAGE_MAX_BYTES, 3)
    request = json.loads(message)
    os.nice(5)
    os.chdir(FOLDERS)
    with open(descriptors[0], "rb") as inputs, open(descriptors[1], "w") as listing:
        collector = Collector(request, json.load(inputs))
        with open(descriptors[2], "wb") as archive:
            json.dump(collector.selection() if "regex" in request else collector.result(archive), listing)
    channel.send(b'{"is_done": true}')
    channel.recv(1)  # until the node has read it
