"""Downloads a script's files into a folder that none of their names can leave. Nothing in them is loaded or run."""

from __future__ import annotations

import os
import shutil
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import structlog
import trio
from msgspec import UNSET, UnsetType

from ....client.requester.local_paths import file_places, local_places
from ....client.requester.script_results import SCRIPT_FILES, StoredScript, missing_checkpoints
from ....common.files import move_durably, replace_file, set_aside, sync_folder, write_atomically
from ....common.text import size_text
from ....protocol.envelope.cid import chunks_in
from ....protocol.errors import CyxError, DiskFull, LocalError, RemoteError, TransientError, file_errors
from ....protocol.limits.data import RESULT_MIN_BYTES_PER_S, SERVED_PER_PEER_MAX
from ....protocol.limits.scripts import DISK_RESERVE_BYTES, LOG_TIMES_MAX_BYTES
from ....protocol.scripts import FileEntry, ScriptExit, ScriptResult
from ....protocol.units import JobId, NodeId
from ....scheduler.buyer.result_release import release_result
from ....scheduler.data.service import DataService
from ....scheduler.wire.supervision import plain_nursery
from .log_copy import LogCopy
from .output import fetch_script_result, fetch_snapshot
from .selection import DOWNLOAD_MARKER

log = structlog.get_logger()
PARTIAL_SUFFIX = ".partial"
DISK_FIX = "free some disk space, and run the command again"
_Target = tuple[Path, int, int | UnsetType]  # a file's place, its size and its modification time


def check_inside(path: Path, folder: Path) -> None:
    if not path.parent.resolve().is_relative_to(folder.resolve()):
        raise LocalError(f"a link leads {path} out of the folder", field="output", fix="remove the link")


def set_modified_time(path: Path, modified_ns: int | UnsetType) -> None:
    """Give a file the time at which the script wrote it, if that is known and the file system can store it."""
    if modified_ns:
        with suppress(OSError, OverflowError):
            os.utime(path, ns=(modified_ns, modified_ns))


def check_download_folder(output: Path) -> Path:
    """Return the absolute path of a folder that is new, empty or from an earlier download. Raises LocalError."""
    folder = output.resolve()
    is_used = folder.exists() and (not folder.is_dir() or any(folder.iterdir()) or folder == Path.cwd())
    if is_used and not (folder / DOWNLOAD_MARKER).is_file():
        raise LocalError(f"{output} exists", field="output", fix="name a new folder")
    return folder


def mark_download_folder(folder: Path) -> None:
    """Create a folder that later downloads may write to, and that no upload includes. Raises LocalError."""
    with file_errors(folder, field="output", fix="name a new folder"):
        folder.mkdir(parents=True, exist_ok=True)
        (folder / DOWNLOAD_MARKER).touch()


def _missing_files(folder: Path, files: Sequence[FileEntry], checkpoints: bool) -> tuple[Path, dict[Path, FileEntry]]:
    """Return the folder that a download fills, and what it lacks. What a user has edited or deleted stays so."""
    is_new = not folder.is_dir()
    target = folder.with_name(folder.name + PARTIAL_SUFFIX) if is_new else folder
    target.mkdir(parents=True, exist_ok=True)
    places = file_places(target, files)
    requested_files = [entry for entry in files if (checkpoints if entry.checkpoint else is_new)]
    missing = {places[entry.path]: entry for entry in requested_files if not os.path.lexists(places[entry.path])}
    for path in missing:
        check_inside(path, target)
    for path in [path for path, entry in missing.items() if entry.marks_empty_folder]:
        path.parent.mkdir(parents=True, exist_ok=True)
        del missing[path]
    return target, missing


@dataclass(frozen=True, slots=True)
class FileDownload:
    """Downloads one job's blobs from its worker. Each is in the blob store only until it is copied to its file."""

    data: DataService
    worker: NodeId
    job: JobId
    report: Callable[[str], None] = lambda text: None

    async def into_folder(self, folder: Path, files: Sequence[FileEntry], *, checkpoints: bool) -> bool:
        """Create `folder` with the files, or add only the missing checkpoints if it exists.

        Returns whether it has done either. A later call resumes an interrupted one. Raises CyxError.
        """
        with file_errors(folder, field="output", fix=DISK_FIX):
            target, missing = await trio.to_thread.run_sync(_missing_files, folder, files, checkpoints)
            await self._download_all(missing, target)
            if target != folder:
                replace_file(target, folder)
                sync_folder(folder.parent)
        return target != folder or bool(missing)

    async def into_file(self, path: Path, cid: str, size: int) -> None:
        """Write one blob to a file. Raises CyxError."""
        with file_errors(path, field="output", fix=DISK_FIX):
            await self._download(cid, [(path, size, UNSET)], path)

    async def confirm(self, *, keeps_checkpoints: bool) -> None:
        """Tell the worker that the files have arrived. If it does not hear that, it only keeps them longer."""
        try:
            wire = self.data.wire
            await release_result(wire, self.worker, self.job, keeps_checkpoints=keeps_checkpoints, keeps_folder=True)
        except CyxError as error:
            log.warning("a worker keeps downloaded files until `cyxnode job discard`", cause=error.message)

    async def _download_all(self, files: Mapping[Path, FileEntry], folder: Path) -> None:
        if not files:
            return
        total_bytes = sum(entry.size for entry in files.values())
        free_bytes = shutil.disk_usage(folder).free
        # A worker chooses the sizes, and can name one blob many times.
        needed_bytes = total_bytes + max(entry.size for entry in files.values()) + DISK_RESERVE_BYTES
        if needed_bytes > free_bytes:
            need = f"the files take {size_text(total_bytes)}, or {size_text(needed_bytes)} with a reserve"
            message = f"{folder.parent}: {need}, and {size_text(free_bytes)} are free"
            raise DiskFull(message, field="output", fix=DISK_FIX)
        self.report(f"{len(files):,} file{'s' * (len(files) > 1)}, {size_text(total_bytes)}")
        targets = defaultdict[str, list[_Target]](list)
        for path, entry in files.items():
            targets[entry.cid].append((path, entry.size, entry.modified_ns))
        remaining = iter(targets.items())

        async def download_remaining() -> None:
            for cid, blob_targets in remaining:
                await self._download(cid, blob_targets, folder)

        async with plain_nursery() as nursery:
            for _ in range(SERVED_PER_PEER_MAX):
                nursery.start_soon(download_remaining)

    async def _download(self, cid: str, targets: Sequence[_Target], neighbour: Path) -> None:
        """Write a blob to each of its files. These appear whole, from a temporary file beside `neighbour`."""
        data = self.data.of_buyer(b"script-files/" + self.job)  # In this namespace, no other job needs the blob.
        size = await data.bring(
            cid, (self.worker,), job=self.job, max_bytes=targets[0][1], min_bytes_per_s=RESULT_MIN_BYTES_PER_S
        )
        if any(stated_size != size for _, stated_size, _ in targets):
            raise RemoteError("a file does not have the size that the worker has stated", peer=self.worker)
        temporary_path = neighbour.with_name(f"{neighbour.name}.{cid[-12:]}.{os.urandom(4).hex()}.tmp")
        try:
            for path, _, modified_ns in targets:
                with temporary_path.open("xb") as file:
                    for index in range(chunks_in(size)):
                        if (chunk := data.blobs.chunk(cid, index)) is None:
                            raise TransientError(f"{path.name} was damaged on this machine's disk")
                        file.write(chunk)
                        await trio.lowlevel.checkpoint()
                set_modified_time(temporary_path, modified_ns)
                path.parent.mkdir(parents=True, exist_ok=True)
                await trio.to_thread.run_sync(move_durably, temporary_path, path)
        finally:
            temporary_path.unlink(missing_ok=True)
        data.blobs.drop(cid)


async def download_result(
    data: DataService, script: StoredScript, report: Callable[[str], None], *, checkpoints: bool = False
) -> None:
    """Download what is missing of the log and the files that a job's stored manifest names. Raises CyxError."""
    result = script.result()
    if result is None or script.contract is None:
        return
    download = FileDownload(data, *script.contract, report)
    try:
        await _download_log(download, script, result)
        has_changed = await download.into_folder(script.folder, result.files, checkpoints=checkpoints)
    except TransientError as error:
        fix = f"when its worker is online, cyxnode job result {script.job_log.name} resumes the download"
        outcome = result.exit.failure or "the script has succeeded"
        raise TransientError(f"{outcome}, but not all its files are here: {error.message}", fix=fix) from None
    if has_changed or checkpoints:  # The latter is what a full node advises, if an earlier word was lost.
        await download.confirm(keeps_checkpoints=bool(missing_checkpoints(result, str(script.folder))))


async def _download_log(download: FileDownload, script: StoredScript, result: ScriptResult) -> None:
    if not script.log.is_file():
        with file_errors(script.results, field="output", fix=DISK_FIX):
            write_atomically(script.path("exit-code"), b"%d\n" % result.exit.code)
            if result.environment:
                write_atomically(script.path(SCRIPT_FILES["environment"]), result.environment.encode())
        if result.log_times is not UNSET:
            times = await download.data.fetch(
                result.log_times, (download.worker,), job=download.job, max_bytes=LOG_TIMES_MAX_BYTES
            )
            with file_errors(script.results, field="output", fix=DISK_FIX):
                write_atomically(script.log_times, times)
        if not await LogCopy(script).complete(download.data.wire, result):
            await download.into_file(script.log, result.log, result.log_bytes)


@dataclass(frozen=True, slots=True)
class CurrentFiles:
    """The number and total size of the files in a download. `exit` and `log` are set if the script has ended."""

    count: int
    size: int
    exit: ScriptExit | None = None
    log: Path | None = None


async def download_current_files(download: FileDownload, scratch: Path, folder: Path) -> CurrentFiles:
    """Download all files of a script that is running or not claimed yet, and the log if it has ended.

    They are gathered in `scratch`, and then move to `folder`, in place of any of the same name. Raises CyxError.
    """
    result = await fetch_script_result(download.data, download.worker, download.job)
    files = (result or await fetch_snapshot(download.data, download.worker, download.job)).files
    await download.into_folder(scratch / "files", files, checkpoints=True)
    log_path = None
    with file_errors(folder, field="output", fix="name a new folder"):
        if result is not None:
            await download.into_file(scratch / "log", result.log, result.log_bytes)
            log_path = folder.with_name(f"{folder.name}.log")
            with suppress(FileNotFoundError):
                set_aside(log_path, ".previous")
            replace_file(scratch / "log", log_path)
        mark_download_folder(folder)
        await trio.to_thread.run_sync(_move_files, scratch / "files", folder, files)
    if result is not None:
        await download.confirm(keeps_checkpoints=False)
    return CurrentFiles(
        sum(not entry.marks_empty_folder for entry in files),
        sum(entry.size for entry in files),
        None if result is None else result.exit,
        log_path,
    )


def _move_files(source: Path, target: Path, files: Sequence[FileEntry]) -> None:
    new_places = local_places(target, (entry.path for entry in files), is_refilled=True)
    old_places = file_places(source, files)
    for entry in files:
        path = new_places[entry.path]
        check_inside(path, target)
        path.parent.mkdir(parents=True, exist_ok=True)
        if not entry.marks_empty_folder:
            move_durably(old_places[entry.path], path)
