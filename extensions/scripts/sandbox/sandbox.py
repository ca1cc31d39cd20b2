"""The real adapter of `ScriptSandbox`."""

from __future__ import annotations

import json
import math
import shutil
import sys
import sysconfig
import time
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import trio

from ....common.disk_space import ignoring_full_disk, is_disk_full
from ....common.files import write_atomically
from ....common.installer import system_install_command
from ....common.text import size_text
from ....protocol.causes import shortened
from ....protocol.errors import DiskFull, ExecutionFailed, RemoteError, first_error, with_fix
from ....protocol.messages.scripts import ListedFile, UsageFigures
from ....protocol.ports.machine import Blobs, Store
from ....protocol.scripts import FileEntry, Manifest, ScriptExit, ScriptResult
from ....protocol.units import JobId
from ..ports import CollectedFiles, ScriptLaunch
from . import limits
from .disk_room import DiskRoom, size_on_disk
from .job_files import JobFiles
from .job_log import JobLog
from .probe import why_sandbox_fails
from .script_run import ScriptRun
from .settings import SandboxSettings
from .storage import Storage
from .unpacking import unpack_files

_SECRETS = "secrets.json"


class BubblewrapScripts:
    """Runs script jobs under bubblewrap, and keeps their folders, logs and caches in `folder`.

    `settings` is called for each use, so a change of the hosts or of the disk limit reaches running jobs. The
    cached blobs of the node's `store` give way to scripts.
    """

    def __init__(self, folder: Path, settings: Callable[[], SandboxSettings], store: Store | None = None) -> None:
        self._storage = Storage(folder)
        self._room = DiskRoom(self._storage, settings, store)
        self._unpacking = trio.Lock()  # Two folders must not both be given the same room.
        self._settings = settings
        self._logs = dict[JobId, JobLog]()
        self._runs = dict[JobId, ScriptRun]()
        self._suspended_jobs = set[JobId]()
        self._room_deadlines_s = dict[JobId, float]()  # of the folders that wait for disk space
        self._filling_jobs = set[JobId]()  # whose scripts have themselves filled the disk
        self._obstacle = ""
        self._next_probe_s = -math.inf

    @property
    def obstacle(self) -> str:
        if time.monotonic() >= self._next_probe_s:
            self._obstacle = why_sandbox_fails(self._storage.folder)
            self._next_probe_s = time.monotonic() + limits.PROBE_RETRY_S if self._obstacle else math.inf
        return self._obstacle

    @staticmethod
    def missing_tools() -> list[str]:
        """Return a sentence with the fix for each tool that Triton needs to compile kernels and this machine lacks."""
        problems = []
        if not any(shutil.which(name, path="/usr/local/bin:/usr/bin:/bin") for name in ("gcc", "clang")):
            problem = "Triton and torch.compile need a C compiler, and this machine has none"
            problems.append(with_fix(problem, system_install_command("build-essential", "gcc gcc-c++", "gcc")))
        if not Path(sysconfig.get_path("include"), "Python.h").exists():
            package = f"python3.{sys.version_info.minor}"
            problem = "Triton and torch.compile need Python.h, and this Python has none"
            problems.append(with_fix(problem, system_install_command(f"{package}-dev", f"{package}-devel", "python")))
        return problems

    def keep_secrets(self, job: JobId, secrets: Mapping[str, str]) -> None:
        with _disk_errors():
            write_atomically(self._storage.create(job) / _SECRETS, json.dumps(dict(secrets)).encode(), mode=0o600)

    async def unpack(
        self,
        job: JobId,
        manifest: Manifest,
        blobs: Blobs,
        earlier: ScriptResult | None = None,
        edited_paths: Collection[str] = (),
    ) -> None:
        with _disk_errors():
            folder = self._storage.create(job)
            if (folder / "files").exists():
                return
            size = size_on_disk((*manifest.files, *(earlier.files if earlier else ())))
            limit_bytes = self._settings().disk_bytes
            if limit_bytes is not None and size > limit_bytes:
                problem = (
                    f"the script's folder takes {size_text(size)}, and scripts may use {size_text(limit_bytes)} here"
                )
                raise RemoteError(with_fix(problem, "send fewer files, or ask the node's owner to raise --max-disk"))
            async with self._unpacking:
                if not await self._room.make_room_for_folder(folder, size):
                    may_wait = trio.current_time() < self._room_deadlines_s.get(job, math.inf)
                    error_type = DiskFull if may_wait else RemoteError
                    self._room_deadlines_s.setdefault(job, trio.current_time() + limits.ROOM_WAIT_S)
                    raise error_type(f"the node has no room for the script's folder of {size_text(size)}")
                self._room_deadlines_s.pop(job, None)
                await unpack_files(folder, manifest, blobs, earlier, edited_paths)

    def crowding_folders(self, jobs: Collection[JobId], needed_bytes: int) -> dict[JobId, int]:
        sizes = {job: self._storage.last_sizes.get(self._storage.job_folder(job)) or 0 for job in jobs}
        limit_bytes = self._settings().disk_bytes
        is_crowded = limit_bytes is not None and sum(sizes.values()) + needed_bytes > limit_bytes >= needed_bytes
        return sizes if is_crowded else {}

    async def run(self, launch: ScriptLaunch, wait_for_stop: Callable[[], Awaitable[object]]) -> ScriptExit:
        if any(slot.host for slot in launch.slots):
            return ScriptExit(cause="setup", code=1, detail="scripts run only on the node's own machine, not on Ray")
        folder = self._storage.job_folder(launch.job)
        script_run = ScriptRun(launch, self._storage, self._room, self._log(launch.job), self._settings)
        self._runs[launch.job] = script_run
        script_run.suspend(launch.job in self._suspended_jobs)
        try:
            secrets = json.loads((folder / _SECRETS).read_bytes()) if (folder / _SECRETS).exists() else {}
            script_exit = await script_run.run(secrets, wait_for_stop)
        except* OSError as errors:
            error = first_error(errors)
            detail = shortened(self.obstacle or f"the sandbox has failed: {error}")
            script_exit = ScriptExit(cause="disk" if is_disk_full(str(error)) else "setup", code=1, detail=detail)
        finally:
            del self._runs[launch.job]
            self._suspended_jobs.discard(launch.job)
        if (script_exit.cause == "disk" or script_run.has_filled_disk) and folder.exists():
            # A cache that is too large would end each later job of this home too.
            self._storage.delete(*set(self._storage.idle_caches()) & {self._storage.cache(launch.home)})
            if script_run.has_filled_disk:
                self._filling_jobs.add(launch.job)
        return script_exit

    def suspend(self, job: JobId, is_suspended: bool) -> None:
        if is_suspended:
            self._suspended_jobs.add(job)
        else:
            self._suspended_jobs.discard(job)
        if job in self._runs:
            self._runs[job].suspend(is_suspended)

    async def snapshot(self, job: JobId, blobs: Blobs, *, until_ms: int) -> tuple[FileEntry, ...]:
        async def make_room(size: int) -> None:
            if not await self._room.make_room_on_disk(size):
                raise DiskFull(f"the node's disk has no room for a copy of a file of {size_text(size)}")

        with _disk_errors():
            return await self._files(job).snapshot(blobs, self._log(job).note, make_room, until_ms=until_ms)

    async def collect(self, job: JobId, blobs: Blobs, *, until_ms: int) -> CollectedFiles:
        with _disk_errors():
            folder = self._storage.create(job)
            (folder / _SECRETS).unlink(missing_ok=True)
            excess_bytes = 0
            if job in self._filling_jobs:
                overdraft_bytes = await self._room.overdraft_bytes()
                excess_bytes = max(overdraft_bytes, limits.DISK_FLOOR_BYTES - shutil.disk_usage(folder).free)
            collected = await self._files(job).collect(
                blobs, self._log(job).note, until_ms=until_ms, excess_bytes=excess_bytes
            )
            if collected.lacking:  # The folder stays.
                await self._measure_for_limit()
            return collected

    async def _measure_for_limit(self) -> None:
        if self._settings().disk_bytes is not None:
            await self._storage.measure()

    async def list_files(self, job: JobId, regex: str, count_max: int) -> list[ListedFile]:
        with _disk_errors():
            return await self._files(job).select(regex, count_max)

    async def read_file(self, job: JobId, path: str, offset: int, count: int) -> bytes | None:
        return await trio.to_thread.run_sync(self._files(job).read, path, offset, count)

    def _files(self, job: JobId) -> JobFiles:
        return JobFiles(self._storage.job_folder(job))

    def environment(self, job: JobId) -> str:
        return self._files(job).environment()

    def note(self, job: JobId, line: str) -> None:
        with ignoring_full_disk():
            self._storage.create(job)
            self._log(job).note(line)

    def log_bytes(self, job: JobId) -> int:
        return JobLog(self._log_path(job)).size

    def read_log(self, job: JobId, offset: int, count: int) -> bytes:
        return JobLog(self._log_path(job)).read(offset, count)

    def read_log_times(self, job: JobId, offset: int, count: int) -> bytes:
        return JobLog(self._log_path(job)).read_times(offset, count)

    async def usage(self, job: JobId) -> UsageFigures | None:
        live_usage = self._runs[job].live_usage if job in self._runs else None
        return None if live_usage is None else await live_usage.read()

    async def wait_for_output(self, job: JobId, offset: int) -> None:
        await self._log(job).wait_beyond(offset)

    def jobs(self) -> list[JobId]:
        return self._storage.jobs()

    def discard(self, is_obsolete: Callable[[JobId], bool]) -> None:
        for job in filter(is_obsolete, {*self._storage.jobs(), *self._logs}):
            if job in self._runs:
                self._runs[job].kill("stopped", "the job was erased")
            self._logs.pop(job, None)
            self._room_deadlines_s.pop(job, None)
            self._filling_jobs.discard(job)
            self._suspended_jobs.discard(job)
            (self._storage.job_folder(job) / _SECRETS).unlink(missing_ok=True)
            self._storage.delete(self._storage.job_folder(job))

    def discard_cache(self, home: bytes) -> None:
        """Delete a home's cache, without blocking the caller."""
        self._storage.delete(self._storage.cache(home))

    async def run_upkeep(self) -> None:
        """Delete expired caches, and what an earlier process has left in the trash, until cancelled."""
        while True:
            self._storage.expire_caches()
            with suppress(OSError):
                await self._measure_for_limit()
            with trio.move_on_after(limits.UPKEEP_INTERVAL_S):
                while self._settings().disk_bytes is not None:
                    with suppress(OSError):
                        await self._room.trim_caches()
                    await trio.sleep(limits.SHARE_POLL_S)
                await trio.sleep_forever()

    def _log(self, job: JobId) -> JobLog:
        return self._logs.setdefault(job, JobLog(self._log_path(job)))

    def _log_path(self, job: JobId) -> Path:
        return self._storage.job_folder(job) / "log"


missing_tools = BubblewrapScripts.missing_tools


@contextmanager
def _disk_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if is_disk_full(error):
            raise DiskFull("the node's disk has no room for a script's files") from None
        raise ExecutionFailed(shortened(f"the node cannot handle the script's files: {error}")) from None
