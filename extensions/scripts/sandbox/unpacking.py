"""Fills a script job's folders from blobs: the upload, and the files of the job that it continues."""

from __future__ import annotations

import errno
import hashlib
import io
import json
import os
import shutil
import tarfile
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from operator import attrgetter
from pathlib import Path
from typing import BinaryIO

import trio

from ....common.files import move_durably, write_atomically
from ....protocol.errors import RemoteError
from ....protocol.ports.machine import BlobFile, Blobs
from ....protocol.scripts import HOME_FILES, TMP_FILES, FileEntry, Manifest, ScriptResult
from . import limits

INPUTS = "inputs.json"  # the size, the time of last change and the SHA-256 of each uploaded file
OUTSIDE_PREFIXES = {"home": HOME_FILES, "tmp": TMP_FILES}
"""The folder of a result that stands for each of a job's folders besides `files`."""
_PARTIAL = "files.partial"
_NAME_ERRORS = (errno.ENAMETOOLONG, errno.EEXIST, errno.EINVAL, errno.EILSEQ)
_PIECE_BYTES = 4 * limits.PIECE_BYTES
_BATCH_FILES_MAX = 256  # A cancellation waits for one batch.
_Input = tuple[int, int, str]  # an entry of INPUTS


async def unpack_files(
    job_folder: Path, manifest: Manifest, blobs: Blobs, earlier: ScriptResult | None, edited_paths: Collection[str]
) -> None:
    """Create the folder `files`, which appears only when it is complete. No script has seen it yet."""
    partial = job_folder / _PARTIAL
    for name in (_PARTIAL, *OUTSIDE_PREFIXES):
        await trio.to_thread.run_sync(shutil.rmtree, job_folder / name, True)
    partial.mkdir()
    inputs = dict[str, _Input]()
    folders = {entry.path.rpartition("/")[0] for entry in manifest.files}
    await trio.to_thread.run_sync(_make_folders, partial, folders)
    for entries in _batches(entry for entry in manifest.files if not entry.marks_empty_folder):
        first = entries[0]
        if first.size > _PIECE_BYTES:
            with _refusing_name(first.path):
                digest = await _write_file(partial / first.path, first, blobs)
            inputs[first.path] = first.size, (partial / first.path).stat().st_ctime_ns, digest
        else:
            count = max(entry.offset + entry.size for entry in entries) - first.offset
            piece = await _read(blobs, first, 0, count)
            inputs |= await trio.to_thread.run_sync(_write_small_files, partial, entries, memoryview(piece))
    # So the collector knows that these folders are not new.
    inputs |= {entry.path: (0, 0, "") for entry in manifest.files if entry.marks_empty_folder}
    if earlier is not None:
        await _restore(job_folder, earlier, blobs, edited_paths)

    def finish() -> None:
        write_atomically(job_folder / INPUTS, json.dumps(inputs).encode())
        if len(inputs) <= limits.FLUSHED_FILES_MAX and earlier is None:
            move_durably(partial, job_folder / "files")
        else:
            os.sync()
            partial.rename(job_folder / "files")

    await trio.to_thread.run_sync(finish)


def _batches(entries: Iterable[FileEntry]) -> Iterator[list[FileEntry]]:
    """Group the files that one read of a blob gives, since a read verifies whole chunks. A large file stays alone."""
    batch = list[FileEntry]()
    for entry in sorted(entries, key=attrgetter("cid", "offset", "size")):
        if batch and not (
            entry.cid == batch[0].cid
            and max(batch[0].size, entry.offset + entry.size - batch[0].offset) <= _PIECE_BYTES
            and len(batch) < _BATCH_FILES_MAX
        ):
            yield batch
            batch = []
        batch.append(entry)
    if batch:
        yield batch


def _make_folders(top: Path, folders: Iterable[str]) -> None:
    for folder in sorted(folders):
        with _refusing_name(folder):
            os.makedirs(top / folder, exist_ok=True)


def _write_small_files(top: Path, entries: Sequence[FileEntry], piece: memoryview) -> dict[str, _Input]:
    """Write new files from a piece of their blob, which begins with the first one."""
    inputs = {}
    for entry in entries:
        content = piece[entry.offset - entries[0].offset :][: entry.size]
        with _refusing_name(entry.path):
            descriptor = _create(f"{top}/{entry.path}", is_executable=entry.is_executable)
        try:
            rest = content
            while rest:
                rest = rest[os.write(descriptor, rest) :]
            if entry.modified_ns:
                os.utime(descriptor, ns=(entry.modified_ns, entry.modified_ns))
            inputs[entry.path] = entry.size, os.fstat(descriptor).st_ctime_ns, hashlib.sha256(content).hexdigest()
        finally:
            os.close(descriptor)
    return inputs


@contextmanager
def _refusing_name(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno in _NAME_ERRORS:
            raise RemoteError(f"the file {path!r:.80} cannot be created: {error.strerror}") from None
        raise


async def _restore(job_folder: Path, earlier: ScriptResult, blobs: Blobs, edited_paths: Collection[str]) -> None:
    """Put an earlier job's files back where it has written them, unless an uploaded file is in the way."""
    for entry in earlier.files:
        if entry.marks_empty_folder:
            with suppress(FileExistsError, NotADirectoryError):
                _place_of(job_folder, entry.path).parent.mkdir(parents=True)
        elif entry.path != earlier.archive:
            with suppress(FileExistsError, NotADirectoryError):
                await _write_file(_place_of(job_folder, entry.path), entry, blobs)
        elif (archive := await blobs.lend(entry.cid)) is None:
            raise RemoteError(f"the earlier job's {entry.path} is damaged")
        else:
            await trio.to_thread.run_sync(_extract, job_folder, archive, edited_paths)
    for path, target in (earlier.links or {}).items():  # They come last, so that nothing is written through one.
        with suppress(FileExistsError, NotADirectoryError):
            _place_of(job_folder, path).parent.mkdir(parents=True, exist_ok=True)
            _place_of(job_folder, path).symlink_to(target)


def _place_of(job_folder: Path, path: str) -> Path:
    prefix, _, rest = path.partition("/")
    roots = [root for root, name in OUTSIDE_PREFIXES.items() if name == prefix and rest]
    return job_folder / roots[0] / rest if roots else job_folder / _PARTIAL / path


def _extract(job_folder: Path, archive: bytes | memoryview | BlobFile, edited_paths: Collection[str]) -> None:
    """Extract an archive that this node's collector has written. A member replaces an unedited uploaded file."""
    with (
        archive.path.open("rb") if isinstance(archive, BlobFile) else io.BytesIO(archive) as stream,
        tarfile.open(fileobj=stream, mode="r:") as tar,
    ):
        for member in tar:
            is_plain = member.isfile() and not {"", ".", ".."}.intersection(member.name.split("/"))
            if is_plain and (content := tar.extractfile(member)) is not None:
                path = _place_of(job_folder, member.name)
                with suppress(FileExistsError, NotADirectoryError):
                    if path.is_file() and member.name not in edited_paths:
                        path.unlink()
                    with _new_file(path, is_executable=bool(member.mode & 0o100)) as file:
                        shutil.copyfileobj(content, file)
                    os.utime(path, (member.mtime, member.mtime))


def _new_file(path: Path, *, is_executable: bool) -> BinaryIO:
    os.makedirs(path.parent, exist_ok=True)
    return os.fdopen(_create(path, is_executable=is_executable), "wb")


def _create(path: str | Path, *, is_executable: bool) -> int:
    return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o755 if is_executable else 0o644)


async def _write_file(path: Path, entry: FileEntry, blobs: Blobs) -> str:
    """Write a new file, and return its SHA-256."""
    await trio.lowlevel.checkpoint()
    digest = hashlib.sha256()
    with _new_file(path, is_executable=entry.is_executable) as file:
        for start in range(0, entry.size, _PIECE_BYTES):
            piece = await _read(blobs, entry, start, min(_PIECE_BYTES, entry.size - start))
            file.write(piece)
            digest.update(piece)
    if entry.modified_ns:
        os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
    return digest.hexdigest()


async def _read(blobs: Blobs, entry: FileEntry, start: int, count: int) -> bytes:
    """Read from a file's blob, with `start` counted from the file's beginning."""
    piece = await blobs.read(entry.cid, entry.offset + start, count) if count else b""
    if piece is None or len(piece) != count:
        raise RemoteError(f"the blob {entry.cid} lacks the file {entry.path!r:.80}")
    return piece
