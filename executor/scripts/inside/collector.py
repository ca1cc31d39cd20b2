"""Finds the files that a script has created or changed, and hands their open descriptors to the node.

It runs in a sandbox that holds only the job's folder and the system. So a link that a running script swaps in at the
last moment leads to nothing of the owner's.
"""

from __future__ import annotations

import hashlib
import json
import os
import socket
import stat
import tarfile
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import BinaryIO

from . import JOB_FOLDER, MESSAGE_MAX_BYTES

_ARCHIVE = "more-files.tar"
_NAMES_SHOWN = 5  # per reason for leaving files out
_ENVIRONMENT_MARKERS = {"pyvenv.cfg", "conda-meta"}
_TAR_ENTRY_BYTES = 8_192  # at most, for a header with a long name and for padding


class Collector:
    """Collects the current folder once."""

    def __init__(self, channel: socket.socket, limits: dict[str, int], inputs: dict[str, tuple[int, int, str]]) -> None:
        self._channel = channel
        self._limits = limits
        self._inputs = inputs
        self._left_out = defaultdict[str, list[str]](list)
        self._inodes = set[int]()
        self._unstored_bytes = 0

    def collect(self, archive: BinaryIO) -> None:
        sizes = dict(self._changed_files())
        self._delete_excess(sizes)
        paths = sorted(filter(self._has_plain_name, sizes), key=lambda path: (path.count("/"), -sizes[path], path))
        if len(paths) < len(sizes) or len(paths) > self._limits["files_max"]:
            paths = paths[: self._limits["files_max"] - 1]
        for path in sorted(paths, key=sizes.__getitem__):  # If the node runs out of room, few files are affected.
            with self._noting_errors(path), _open(path) as file:
                size = min(sizes[path], os.fstat(file.fileno()).st_size)
                is_large = size > self._limits["kept_max_bytes"]
                self._send({"path": path, "size": size, "awaits_answer": is_large}, file)
                if is_large and json.loads(self._channel.recv(MESSAGE_MAX_BYTES))["is_moved"]:
                    with suppress(OSError):
                        os.unlink(path)
        if archived_paths := sorted(sizes.keys() - set(paths)):
            self._send_archive({path: sizes[path] for path in archived_paths}, archive)
        for reason, names in self._left_out.items():
            first_names = ", ".join(f"{name!r:.200}" for name in sorted(names)[:_NAMES_SHOWN])
            more = f" and {len(names) - _NAMES_SHOWN} more" if len(names) > _NAMES_SHOWN else ""
            self._send({"note": f"Left out of the result ({reason}): {first_names}{more}"})
        self._send({"is_done": True})

    def _changed_files(self) -> Iterator[tuple[str, int]]:
        """Yield the path and size of each file of the result."""
        folders = ["."]
        listed_count = 0
        while folders:
            folder = folders.pop()
            names = []
            with self._noting_errors(folder):
                _allow(folder, stat.S_IRUSR | stat.S_IXUSR)
                names = os.listdir(folder)
            if folder != "." and _ENVIRONMENT_MARKERS.intersection(names):
                self._left_out["a Python environment"].append(folder)
                continue
            listed_count += len(names)
            if listed_count > self._limits["listed_max"]:
                self._left_out[f"beyond {self._limits['listed_max']} files"] += [folder, *folders]
                return
            for name in names:
                path = name if folder == "." else f"{folder}/{name}"
                with self._noting_errors(path):
                    status = os.lstat(path)
                    if stat.S_ISDIR(status.st_mode):
                        folders += [] if name == "__pycache__" else [path]
                    elif not stat.S_ISREG(status.st_mode):
                        self._left_out["a link, or not a regular file"].append(path)
                    elif not self._is_unchanged(path, status) and self._admit(path, status):
                        yield path, status.st_size

    def _delete_excess(self, sizes: dict[str, int]) -> None:
        """Delete the largest files until the disk has its reserve again. Without it, not even the log can be stored."""
        excess_bytes = self._limits["excess_bytes"]
        for path in sorted(sizes, key=sizes.__getitem__, reverse=True):
            if excess_bytes <= 0 or sizes[path] <= self._limits["kept_max_bytes"]:
                return
            with self._noting_errors(path):
                _allow(os.path.dirname(path) or ".", stat.S_IWUSR)
                os.unlink(path)
                excess_bytes -= sizes.pop(path)
                self._left_out["deleted, because the node's disk is full"].append(path)

    def _is_unchanged(self, path: str, status: os.stat_result) -> bool:
        size, changed_at_ns, digest = self._inputs.get(path, (-1, 0, ""))
        if size != status.st_size:
            return False
        # A script cannot set the time of last change. Whole seconds are too coarse to rely on.
        if changed_at_ns == status.st_ctime_ns and changed_at_ns % 10**9:
            return True
        with _open(path) as file:
            return hashlib.file_digest(file, "sha256").hexdigest() == digest  # type: ignore[arg-type]

    def _admit(self, path: str, status: os.stat_result) -> bool:
        """Count the bytes that a file has only in appearance, and return whether they are within the limit."""
        stored_bytes = 0 if status.st_ino in self._inodes else 512 * status.st_blocks
        unstored_bytes = max(0, status.st_size - 2 * stored_bytes)  # A file system may compress its files.
        if self._unstored_bytes + unstored_bytes > self._limits["unstored_max_bytes"]:
            self._left_out["a large sparse file, or a further hard link to a large file"].append(path)
            return False
        self._unstored_bytes += unstored_bytes
        self._inodes.add(status.st_ino)
        return True

    def _has_plain_name(self, path: str) -> bool:
        """Return whether `protocol.scripts.path_problem` accepts a path."""
        return path.isprintable() and "\\" not in path and len(path.encode()) <= self._limits["path_max_bytes"]

    def _send_archive(self, sizes: dict[str, int], archive: BinaryIO) -> None:
        name = _ARCHIVE
        while os.path.lexists(name):
            name = f"{os.urandom(4).hex()}-{_ARCHIVE}"
        archived_count = 0
        with tarfile.open(fileobj=archive, mode="w", format=tarfile.GNU_FORMAT) as tar:
            for path, size in sizes.items():
                if tar.offset + size + _TAR_ENTRY_BYTES > self._limits["archive_max_bytes"]:
                    self._left_out["the node has no room for it"].append(path)
                    continue
                with self._noting_errors(path), _open(path) as file:
                    status = os.fstat(file.fileno())
                    member = tarfile.TarInfo(path)
                    member.size = min(size, status.st_size)
                    member.mtime = int(status.st_mtime)
                    member.mode = 0o755 if status.st_mode & stat.S_IXUSR else 0o644
                    archive.seek(tar.offset)  # over the remains of a file that has shrunk while it was read
                    tar.addfile(member, file)
                    archived_count += 1
            archive.seek(tar.offset)
        archive.flush()
        self._send({"path": name, "size": archive.tell()}, archive)
        reason = f"a result lists at most {self._limits['files_max']} files, and only those with plain names"
        self._send({"note": f"{name} holds {archived_count} of the files, because {reason}."})

    @contextmanager
    def _noting_errors(self, path: str) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError:
            pass  # The running script has deleted it.
        except OSError as error:
            self._left_out[error.strerror or str(error)].append(path)

    def _send(self, message: dict[str, object], *files: BinaryIO) -> None:
        socket.send_fds(self._channel, [json.dumps(message).encode()], [file.fileno() for file in files])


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
    channel = socket.socket(fileno=0)
    request, (inputs_descriptor, archive_descriptor), _, _ = socket.recv_fds(channel, MESSAGE_MAX_BYTES, 2)
    os.nice(5)
    os.chdir(JOB_FOLDER)
    with open(inputs_descriptor, "rb") as inputs, open(archive_descriptor, "wb") as archive:
        Collector(channel, json.loads(request), json.load(inputs)).collect(archive)
    channel.recv(1)  # until the node has read everything
