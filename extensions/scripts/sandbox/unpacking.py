"""Fills a script job's folders from blobs: the upload, and the files of the job that it continues."""

from __future__ import annotations

import errno
import hashlib
import io
import json
import os
import shutil
import tarfile
from collections.abc import Collection
from contextlib import suppress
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


async def unpack_files(
    job_folder: Path, manifest: Manifest, blobs: Blobs, earlier: ScriptResult | None, edited_paths: Collection[str]
) -> None:
    """Create the folder `files`, which appears only when it is complete. No script has seen it yet."""
    partial = job_folder / _PARTIAL
    for name in (_PARTIAL, *OUTSIDE_PREFIXES):
        await trio.to_thread.run_sync(shutil.rmtree, job_folder / name, True)
    partial.mkdir()
    inputs = {}
    for entry in manifest.files:
        path = partial / entry.path
        try:
            if entry.marks_empty_folder:
                os.makedirs(path.parent, exist_ok=True)
                inputs[entry.path] = 0, 0, ""  # So the collector knows that the folder is not new.
                continue
            digest = await _write_file(path, entry, blobs)
        except OSError as error:
            if error.errno in _NAME_ERRORS:
                raise RemoteError(f"the file {entry.path!r:.80} cannot be created: {error.strerror}") from None
            raise
        inputs[entry.path] = entry.size, path.stat().st_ctime_ns, digest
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
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o755 if is_executable else 0o644), "wb")


async def _write_file(path: Path, entry: FileEntry, blobs: Blobs) -> str:
    """Write a new file, and return its SHA-256."""
    await trio.lowlevel.checkpoint()
    digest = hashlib.sha256()
    with _new_file(path, is_executable=entry.is_executable) as file:
        for start in range(0, entry.size, 4 * limits.PIECE_BYTES):
            count = min(4 * limits.PIECE_BYTES, entry.size - start)
            piece = await blobs.read(entry.cid, entry.offset + start, count)
            if piece is None or len(piece) != count:
                raise RemoteError(f"the blob {entry.cid} lacks the file {entry.path!r:.80}")
            file.write(piece)
            digest.update(piece)
    if entry.modified_ns:
        os.utime(path, ns=(entry.modified_ns, entry.modified_ns))
    return digest.hexdigest()
