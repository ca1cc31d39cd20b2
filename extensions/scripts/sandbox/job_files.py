"""Reads the files that a script has written, and turns them into blobs.

`inside/collector.py` lists them. The node then opens each without following any link, so none leads to a file of the
owner. A result's blobs are hard links to its files, so a result needs no room beyond what the script has used.

A result leaves these out:

- The logins, caches and environments of `inside/not_delivered.py`, the uploaded `.git`, links and pipes. It names
  them, and a continued job gets the links.
- Unreadable files, and sparse files or hard links beyond 1 GiB of apparent size. The result names them and is no
  success, and the job's folder stays, so that `job sync` can read them.
- The large files written last, if the script itself has left less than 256 MiB of the disk, or has taken the node
  beyond all of `--max-disk`. The result names them and is no success, and the files are deleted.
"""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any

import msgspec

from ....common.disk_space import is_disk_full
from ....common.files import write_atomically
from ....protocol.causes import shortened
from ....protocol.errors import ExecutionFailed
from ....protocol.limits import scripts as script_limits
from ....protocol.limits.data import STORED_MAX_BYTES
from ....protocol.messages.scripts import ListedFile
from ....protocol.ports.machine import BlobFile, Blobs
from ....protocol.script_text import path_problem
from ....protocol.scripts import EMPTY_FOLDER_FILE, FileEntry
from ..ports import CollectedFiles
from . import limits
from .inside import ENVIRONMENT_RECORD
from .inside.collector import BYTECODE, FOLDERS
from .mounts import bubblewrap, inside_command
from .process import memory_file, open_sandbox
from .unpacking import INPUTS, OUTSIDE_PREFIXES

_LISTING = "result.json"
_ARCHIVE = "result.tar"
_MOVED = "moved.json"  # the entries whose files release 0.7.0 has already turned into blobs, and deleted


class _File(msgspec.Struct, frozen=True):
    source: str  # relative to the job's folder
    size: int
    modified_ns: int
    is_executable: bool
    inode: int = 0

    def entry(self, path: str, cid: str, size: int) -> FileEntry:
        return FileEntry(path=path, size=size, cid=cid, is_executable=self.is_executable, modified_ns=self.modified_ns)


class _Listing(msgspec.Struct, frozen=True):
    """What the collector has found."""

    files: dict[str, _File] = {}
    left_out: tuple[str, ...] = ()
    is_lacking: bool = False
    links: dict[str, str] = {}
    markers: tuple[str, ...] = ()  # the paths of the entries that stand for empty folders
    archive: str = ""
    archive_bytes: int = 0
    archived_count: int = 0

    def sizes_by_inode(self) -> dict[int, int]:
        """Return the size of each file before it has grown into a blob, which its other hard links share."""
        return {file.inode: file.size for file in self.files.values()}


@dataclass(frozen=True, slots=True)
class JobFiles:
    """The files in one job's folders. Its methods raise OSError and ExecutionFailed."""

    folder: Path

    async def collect(
        self, blobs: Blobs, note: Callable[[str], None], *, until_ms: int, excess_bytes: int
    ) -> CollectedFiles:
        """Turn an ended script's files into blobs, after deleting `excess_bytes` of them.

        A file grows when it becomes a blob. So the listing is stored first, and a later call continues from it.
        """
        if (listing := self._stored_listing()) is None:
            with (self.folder / _ARCHIVE).open("wb") as archive:
                listing = await self._list_result(archive, excess_bytes)
                os.fsync(archive.fileno())
            write_atomically(self.folder / _LISTING, msgspec.json.encode(listing))
            for line in listing.left_out:
                if not line.endswith(f"({BYTECODE})"):  # Most jobs have some, and the result names it.
                    note(f"Left out of the result: {line}")
            if listing.archive:
                reason = f"a result lists at most {script_limits.RESULT_FILES_MAX} files, and only plain names"
                note(f"{listing.archive} holds {listing.archived_count} of the files, because {reason}.")
        files = _with_archive(listing)
        moved_entries = [entry for entry in self._moved_entries() if entry.path not in files]
        entries = [entry for entry in moved_entries if blobs.size(entry.cid) is not None]
        lost_lines = [f"{entry.path!r} (no longer on the node)" for entry in moved_entries if entry not in entries]
        for path, file in files.items():
            with self._open(file.source) as descriptor:
                os.fchmod(descriptor, 0o600)
                source = BlobFile(Path(f"/proc/self/fd/{descriptor}"), file.size)
                entries.append(file.entry(path, await blobs.put_result(source, until_ms=until_ms), file.size))
        entries += await _marker_entries(listing, blobs, until_ms)
        entries.sort(key=lambda entry: entry.path)
        left_out = tuple(map(shortened, [*lost_lines, *listing.left_out][: script_limits.LEFT_OUT_NOTES_MAX]))
        lacking = left_out[0] if listing.is_lacking or lost_lines else ""
        return CollectedFiles(tuple(entries), left_out, lacking, listing.archive, listing.links)

    async def snapshot(
        self, blobs: Blobs, note: Callable[[str], None], make_room: Callable[[int], Awaitable[None]], *, until_ms: int
    ) -> tuple[FileEntry, ...]:
        """Copy the files into blobs. A running script may extend, shorten or delete them meanwhile."""
        entries = []
        with tempfile.TemporaryFile(dir=self.folder) as archive:
            listing = await self._list_result(archive, 0)
            for line in listing.left_out if listing.is_lacking else ():
                note(f"Left out of the copy: {line}")
            stored_listing = self._stored_listing()  # The script may have ended meanwhile.
            for path, file in sorted(_with_archive(stored_listing or listing).items()):
                await make_room(file.size)
                with suppress(FileNotFoundError), ExitStack() as resources:
                    is_temporary = file.source == _ARCHIVE and stored_listing is None
                    descriptor = archive.fileno() if is_temporary else resources.enter_context(self._open(file.source))
                    cid = await blobs.put(_pieces(descriptor, file.size), until_ms=until_ms)
                    entries.append(file.entry(path, cid, blobs.size(cid) or 0))
        return (*entries, *await _marker_entries(stored_listing or listing, blobs, until_ms))

    async def select(self, regex: str, count_max: int) -> list[ListedFile]:
        """List the files that a regular expression selects."""
        with open(os.devnull, "wb") as nowhere:  # noqa: ASYNC230
            listing = await self._list({"regex": regex, "files_max": count_max}, nowhere)
        stored_listing = self._stored_listing() or _Listing()
        sizes = stored_listing.sizes_by_inode()
        files = {path: stored_listing.files.get(path, file) for path, file in listing.files.items()}
        return [ListedFile(path, sizes.get(file.inode, file.size), file.modified_ns) for path, file in files.items()]

    def read(self, path: str, offset: int, count: int) -> bytes | None:
        """Read a range of the file that has this path in the result. Returns None if there is none."""
        if path_problem(path):
            return None
        prefix, _, rest = path.lstrip("_").partition("/")
        sources = [f"files/{path}", *(f"{root}/{rest}" for root, name in OUTSIDE_PREFIXES.items() if name == prefix)]
        for source in sources:
            with suppress(OSError), self._open(source) as descriptor:
                data = os.pread(descriptor, count, offset)
                size = (self._stored_listing() or _Listing()).sizes_by_inode().get(os.fstat(descriptor).st_ino)
                return data if size is None else data[: max(0, size - offset)]
        return None

    def environment(self) -> str:
        """Return the record of the job's packages, or nothing if it is missing, too long or not text."""
        with suppress(OSError, UnicodeDecodeError), self._open(f"home/{ENVIRONMENT_RECORD}") as descriptor:
            data = os.read(descriptor, script_limits.ENVIRONMENT_MAX_BYTES + 1)
            return data.decode() if len(data) <= script_limits.ENVIRONMENT_MAX_BYTES else ""
        return ""

    def result_bytes(self) -> int:
        """Return the size of the files that are blobs too, or are about to be. It is 0 until the script has ended."""
        listing = self._stored_listing() or _Listing()
        return sum(listing.sizes_by_inode().values()) + listing.archive_bytes

    def _stored_listing(self) -> _Listing | None:
        with suppress(FileNotFoundError):
            return msgspec.json.decode((self.folder / _LISTING).read_bytes(), type=_Listing)
        return None

    def _moved_entries(self) -> list[FileEntry]:
        with suppress(FileNotFoundError):
            return msgspec.json.decode((self.folder / _MOVED).read_bytes(), type=list[FileEntry])
        return []

    async def _list_result(self, archive: IO[bytes], excess_bytes: int) -> _Listing:
        request = {
            "files_max": max(1, script_limits.RESULT_FILES_MAX - len(self._moved_entries())),
            "excess_bytes": excess_bytes,
            "unstored_max_bytes": limits.UNSTORED_MAX_BYTES,
            "file_max_bytes": STORED_MAX_BYTES,
            "archive_max_bytes": min(STORED_MAX_BYTES, shutil.disk_usage(self.folder).free - limits.DISK_FLOOR_BYTES),
        }
        return await self._list(request, archive)

    async def _list(self, request: dict[str, Any], archive: IO[bytes]) -> _Listing:
        """Run the collector."""
        if not (self.folder / "files").is_dir():
            return _Listing()
        mounts = []
        for name in ("files", *OUTSIDE_PREFIXES):
            (self.folder / name).mkdir(exist_ok=True)
            (self.folder / name).chmod(0o700)
            mounts += ["--bind", str(self.folder / name), f"{FOLDERS}/{name}"]
        request = request | {
            "prefixes": OUTSIDE_PREFIXES,
            "marker_name": EMPTY_FOLDER_FILE,
            "path_max_bytes": script_limits.PATH_MAX_BYTES,
            "large_bytes": limits.LARGE_FILE_BYTES,
            "listed_max": limits.LISTED_FILES_MAX,
        }
        command = bubblewrap(self.folder.parent, mounts, inside_command("collector"))
        with ExitStack() as resources:
            inputs = resources.enter_context((self.folder / INPUTS).open("rb"))
            listing = resources.enter_context(memory_file(b""))
            errors = resources.enter_context(memory_file(b""))
            async with open_sandbox(command, errors) as sandbox:
                sandbox.send(request, [inputs.fileno(), listing, archive.fileno()])
                report, _ = await sandbox.receive(resources)
            if not report:
                cause = os.pread(errors, limits.PIECE_BYTES, 0).decode(errors="replace").strip()
                if is_disk_full(cause):
                    raise OSError(cause)
                raise ExecutionFailed(shortened(f"the script's files cannot be listed: {cause}"))
            return msgspec.json.decode(os.pread(listing, os.fstat(listing).st_size, 0), type=_Listing)

    @contextmanager
    def _open(self, source: str) -> Iterator[int]:
        """Open a regular file below the job's folder. Raises FileNotFoundError if a link is in its path."""
        descriptor = os.open(self.folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            names = source.split("/")
            for depth, name in enumerate(names, 1):
                status = os.stat(name, dir_fd=descriptor, follow_symlinks=False)
                if not (stat.S_ISREG if depth == len(names) else stat.S_ISDIR)(status.st_mode):
                    raise FileNotFoundError(source)
                parent = descriptor
                descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=parent)
                os.close(parent)
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise FileNotFoundError(source)
            yield descriptor
        finally:
            os.close(descriptor)


def _with_archive(listing: _Listing) -> dict[str, _File]:
    archive = {listing.archive: _File(_ARCHIVE, listing.archive_bytes, 0, False)} if listing.archive else {}
    return listing.files | archive


async def _marker_entries(listing: _Listing, blobs: Blobs, until_ms: int) -> list[FileEntry]:
    cid = await blobs.put_result([], until_ms=until_ms) if listing.markers else ""
    return [FileEntry(path=path, size=0, cid=cid, modified_ns=0) for path in listing.markers]


def _pieces(descriptor: int, size: int) -> Iterator[bytes]:
    offset = 0
    while piece := os.pread(descriptor, min(limits.PIECE_BYTES, size - offset), offset):
        offset += len(piece)
        yield piece
