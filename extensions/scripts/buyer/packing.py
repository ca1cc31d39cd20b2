"""Turns the selected files into blobs, so that a changed file changes few bytes of the upload.

A large file is a blob of its own. Small files are sorted by the hash of their path, and the largest group of them is
split at the next bit of that hash until there are enough groups. So the boundaries do not move when one file is edited,
added or removed, as they would if blobs were filled in order.

Every file is copied, so that the user may edit it while the job waits. A memory map of the file itself would change
with it, and reading the map of a truncated file kills a process with SIGBUS.
"""

from __future__ import annotations

import heapq
import mmap
import os
import stat
import tempfile
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from hashlib import sha256
from operator import attrgetter
from pathlib import Path
from typing import IO, NamedTuple

from ....common.text import plain
from ....protocol.envelope import codec
from ....protocol.envelope.cid import CHUNK_BYTES, cid_of, cid_of_leaves, cid_of_stream, leaf_of
from ....protocol.errors import LocalError, file_errors
from ....protocol.limits.scripts import INPUT_BLOBS_MAX, MANIFEST_MAX_BYTES
from ....protocol.scripts import EMPTY_FOLDER_FILE, FileEntry, Manifest
from .edits import file_digest
from .selection import READ_FIX, Selection

OWN_BLOB_MIN_BYTES = 512 * 1024
SHARED_BLOBS_MAX = 512  # Each blob costs a request, and a flush to disk on both machines.
OWN_BLOBS_MAX = (
    INPUT_BLOBS_MAX - SHARED_BLOBS_MAX - 4
)  # The empty blob, two of generated files and the times come on top.
SPLIT_MIN_BYTES = 32 * 1024
SPLIT_MIN_BYTES_PER_FILE = 32  # Each edit resends the manifest, so blobs that are far smaller than it save nothing.
READ_TRIES = 3  # of a file that changes while it is read
_VERSION = attrgetter("st_size", "st_mtime_ns", "st_ctime_ns")


@dataclass(frozen=True, slots=True)
class PackedFolder:
    """A folder as blobs by CID, among them its `manifest`. They are memory maps, which are read on demand."""

    manifest: str
    blobs: Mapping[str, bytes | memoryview]
    modified_ns: tuple[int, ...]  # of each file in the manifest, or 0 for a generated one
    digests: tuple[bytes, ...]  # of each file in the manifest, as in `edits.py`


class _CopiedFile(NamedTuple):
    size: int
    leaves: bytes  # the hashes of its chunks
    status: os.stat_result


def blob_groups(sizes: Mapping[str, int]) -> list[list[str]]:
    """Return the paths of the files in each blob, the largest files first."""
    largest = sorted(sizes, key=lambda path: (-sizes[path], path))[:OWN_BLOBS_MAX]
    large_paths = [path for path in largest if sizes[path] >= OWN_BLOB_MIN_BYTES]
    digests = {path: int.from_bytes(sha256(path.encode()).digest()) for path in sizes.keys() - large_paths}
    heap = list[tuple[int, int, list[str]]]()  # the negative size, the bit that splits it, and the paths

    def push(paths: list[str], bit: int) -> None:
        if paths:
            heapq.heappush(heap, (-sum(map(sizes.__getitem__, paths)) if len(paths) > 1 else 0, bit, paths))

    split_min_bytes = max(SPLIT_MIN_BYTES, SPLIT_MIN_BYTES_PER_FILE * len(sizes))
    push(sorted(digests), 0)
    while heap and len(heap) < SHARED_BLOBS_MAX and -heap[0][0] >= split_min_bytes:
        _, bit, paths = heapq.heappop(heap)
        for value in (0, 1):
            push([path for path in paths if digests[path] >> bit & 1 == value], bit + 1)
    return [[path] for path in large_paths] + sorted(paths for _, _, paths in heap)


def pack_folder(selection: Selection, scratch: Path, executables: Collection[str] = ()) -> PackedFolder:
    """Read and hash the selected files. Copies go to a nameless file in `scratch`. Raises LocalError."""
    spans = dict[str, slice]()  # of the copies
    entries = list[FileEntry]()
    modified_ns = dict[str, int]()
    digests = dict[str, bytes]()
    folder = os.fspath(selection.folder)
    with (
        file_errors(scratch, field="disk", fix="free some disk space"),
        tempfile.TemporaryFile(buffering=CHUNK_BYTES, dir=scratch) as copies,
    ):
        for paths in blob_groups(selection.sizes):
            start = copies.tell()
            files = [_copy_unchanged(f"{folder}{os.sep}{path}", copies) for path in paths]
            end = copies.tell()
            if len(files) == 1:
                cid = cid_of_leaves(files[0].leaves, end - start)
            else:  # It is read, since the pages of a map would count as this process's memory.
                copies.seek(start)
                cid = cid_of_stream(copies, end - start)
            spans[cid] = slice(start, end)
            offset = 0
            for path, (size, leaves, status) in zip(paths, files, strict=True):
                digests[path] = file_digest(path, leaves)
                modified_ns[path] = min(max(1, status.st_mtime_ns), 2**63 - 1)
                is_executable = path in executables or bool(status.st_mode & stat.S_IXUSR)
                entries.append(FileEntry(path=path, size=size, cid=cid, offset=offset, is_executable=is_executable))
                offset += size
        copies.flush()
        all_copies = _mapped(copies)
    blobs: dict[str, bytes | memoryview] = {cid: all_copies[span] for cid, span in spans.items()}
    for folder in dict.fromkeys(selection.empty_folders):
        entries.append(FileEntry(path=f"{folder}/{EMPTY_FOLDER_FILE}", size=0, cid=cid_of(b"")))
        blobs[cid_of(b"")] = b""
    for paths in _generated_groups(selection.generated):
        blob = b"".join(selection.generated[path] for path in paths)
        cid = cid_of(blob)
        blobs[cid] = blob
        offset = 0
        for path in paths:
            entries.append(FileEntry(path=path, size=len(selection.generated[path]), cid=cid, offset=offset))
            offset += len(selection.generated[path])
    entries.sort(key=lambda entry: entry.path)
    manifest = codec.encode(Manifest(files=tuple(entries)))
    if len(manifest) > MANIFEST_MAX_BYTES:
        raise LocalError("the list of its files is too long", field="folder", fix="pack some into an archive")
    times = tuple(modified_ns.get(entry.path, 0) for entry in entries)
    file_digests = tuple(digests.get(entry.path, b"") for entry in entries)
    return PackedFolder(cid_of(manifest), {cid_of(manifest): manifest, **blobs}, times, file_digests)


def _generated_groups(paths: Collection[str]) -> list[list[str]]:
    """Keep git's objects apart from its index and refs, which change with the set of edited files."""
    objects = {path for path in paths if path.startswith(".git/objects/")}
    return [sorted(group) for group in (objects, set(paths) - objects) if group]


def _copy_unchanged(path: str, copies: IO[bytes]) -> _CopiedFile:
    """Copy a file. It is read again if it changes meanwhile: half of two versions is neither."""
    for _ in range(READ_TRIES):
        statuses = list[os.stat_result]()
        leaves = bytearray()
        size = 0
        for chunk in _read_chunks(path, statuses):
            size += copies.write(chunk)
            leaves += leaf_of(chunk)
        before, after = map(_VERSION, statuses)
        if before == after:
            return _CopiedFile(size, bytes(leaves) or leaf_of(b""), statuses[1])
        copies.seek(-size, os.SEEK_CUR)
    fix = "wait until it is complete, or leave it out with --exclude"
    raise LocalError(plain(f"{path} keeps changing while it is read"), field="folder", fix=fix)


def _read_chunks(path: str, statuses: list[os.stat_result]) -> Iterator[bytes]:
    """Yield a file's chunks, and add its status before and after them to `statuses`."""
    try:
        with open(path, "rb", buffering=CHUNK_BYTES // 64) as file:
            statuses.append(os.fstat(file.fileno()))
            yield from iter(lambda: file.read(CHUNK_BYTES), b"")
            statuses.append(os.fstat(file.fileno()))
    except OSError:
        with file_errors(plain(path), field="folder", fix=READ_FIX):
            raise


def _mapped(file: IO[bytes]) -> memoryview:
    is_empty = not os.fstat(file.fileno()).st_size
    return memoryview(b"" if is_empty else mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
