"""Moves a script job's files from blobs into its folder, and its results back into blobs."""

from __future__ import annotations

import errno
import hashlib
import json
import os
import shutil
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import trio

from ...common.files import move_durably, write_atomically
from ...common.text import size_text
from ...protocol.causes import shortened
from ...protocol.errors import DiskFull, ExecutionFailed, LocalError, RemoteError
from ...protocol.limits import scripts as script_limits
from ...protocol.ports.machine import Blobs
from ...protocol.scripts import FileEntry, Manifest
from . import limits
from .inside import JOB_FOLDER
from .mounts import bubblewrap, inside_command
from .process import memory_file, open_sandbox

_INPUTS = "inputs.json"  # the size, the time of last change and the SHA-256 of each unpacked file
_NOTES_MAX = 20  # about files that do not fit into the store


async def unpack_files(job_folder: Path, manifest: Manifest, blobs: Blobs) -> None:
    """Create the folder `files`, which appears only when it is complete. No script has seen it, so it has no links."""
    partial = job_folder / "files.partial"
    await trio.to_thread.run_sync(shutil.rmtree, partial, True)
    partial.mkdir()
    inputs = {}
    for entry in manifest.files:
        path = partial / entry.path
        try:
            digest = await _write_file(path, entry, blobs)
        except OSError as error:
            if error.errno in (errno.ENAMETOOLONG, errno.EEXIST, errno.EINVAL, errno.EILSEQ):
                raise RemoteError(f"the file {entry.path!r:.80} cannot be created: {error.strerror}") from None
            raise
        inputs[entry.path] = entry.size, path.stat().st_ctime_ns, digest

    def finish() -> None:
        write_atomically(job_folder / _INPUTS, json.dumps(inputs).encode())
        if len(inputs) <= limits.SYNCED_FILES_MAX:
            move_durably(partial, job_folder / "files")
        else:
            os.sync()
            partial.rename(job_folder / "files")

    await trio.to_thread.run_sync(finish)


async def _write_file(path: Path, entry: FileEntry, blobs: Blobs) -> str:
    await trio.lowlevel.checkpoint()
    os.makedirs(path.parent, exist_ok=True)
    digest = hashlib.sha256()
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o755 if entry.is_executable else 0o644)
    with os.fdopen(descriptor, "wb") as file:
        for start in range(0, entry.size, 4 * limits.PIECE_BYTES):
            count = min(4 * limits.PIECE_BYTES, entry.size - start)
            piece = await blobs.read(entry.cid, entry.offset + start, count)
            if piece is None or len(piece) != count:
                raise RemoteError(f"the blob {entry.cid} lacks the file {entry.path!r:.80}")
            file.write(piece)
            digest.update(piece)
    return digest.hexdigest()


async def collect_files(
    job_folder: Path, blobs: Blobs, note: Callable[[str], None], *, until_ms: int, excess_bytes: int | None
) -> tuple[FileEntry, ...]:
    """Store the new and changed files as blobs.

    `inside/collector.py` opens them in a sandbox that holds nothing else, and hands out their descriptors. A file that
    could fit later raises DiskFull, unless the job itself has filled the disk. Then waiting would not help, so what
    does not fit is left out, and `excess_bytes` is how much of the disk's reserve to free by deleting large files.
    """
    files = job_folder / "files"
    if not files.is_dir():
        return ()
    files.chmod(0o700)
    request = {
        "files_max": script_limits.RESULT_FILES_MAX,
        "path_max_bytes": script_limits.PATH_MAX_BYTES,
        "excess_bytes": excess_bytes or 0,
        "kept_max_bytes": limits.KEPT_MAX_BYTES,
        "listed_max": limits.LISTED_FILES_MAX,
        "unstored_max_bytes": limits.UNSTORED_MAX_BYTES,
        "archive_max_bytes": shutil.disk_usage(job_folder).free // 2,  # It is copied into a blob.
    }
    command = bubblewrap(job_folder.parent, ["--bind", str(files), JOB_FOLDER], inside_command("collector"))
    entries = list[FileEntry]()
    left_out_count = 0
    with (
        (job_folder / _INPUTS).open("rb") as inputs,
        tempfile.TemporaryFile(dir=job_folder) as archive,
        memory_file(b"") as errors,
    ):
        async with open_sandbox(command, errors) as sandbox:
            sandbox.send(request, [inputs.fileno(), archive.fileno()])
            while True:
                with ExitStack() as resources:
                    message, descriptors = await sandbox.receive(resources)
                    if "note" in message:
                        note(message["note"])
                    elif "path" in message:
                        try:
                            entries.append(
                                await _store(message["path"], message["size"], descriptors[0], blobs, until_ms)
                            )
                        except LocalError as error:
                            if excess_bytes is None and isinstance(error, DiskFull):
                                raise
                            left_out_count += 1
                            if left_out_count <= _NOTES_MAX:
                                reason = f"the node has no room for its {size_text(message['size'])}"
                                note(f"Left out of the result ({reason}): {message['path']!r}")
                    elif "is_done" in message:
                        break
                    else:
                        cause = os.pread(errors, limits.PIECE_BYTES, 0).decode(errors="replace").strip()
                        raise ExecutionFailed(shortened(f"the script's files cannot be collected: {cause}"))
    if left_out_count > _NOTES_MAX:
        note(f"{left_out_count - _NOTES_MAX} more files are left out for lack of room.")
    return tuple(sorted(entries, key=lambda entry: entry.path))


async def _store(path: str, size: int, descriptor: int, blobs: Blobs, until_ms: int) -> FileEntry:
    """Store up to `size` bytes of a file, which a running script may extend or shorten meanwhile."""
    stored_bytes = 0

    def pieces() -> Iterator[bytes]:
        nonlocal stored_bytes
        while piece := os.pread(descriptor, min(limits.PIECE_BYTES, size - stored_bytes), stored_bytes):
            stored_bytes += len(piece)
            yield piece

    cid = await blobs.put(pieces(), until_ms=until_ms)
    is_executable = bool(os.fstat(descriptor).st_mode & stat.S_IXUSR)
    return FileEntry(path=path, size=stored_bytes, cid=cid, is_executable=is_executable)
