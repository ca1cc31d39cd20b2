"""One start of a script: its sandbox, its output, and the limits that can end it.

The supervisor (`inside/supervisor.py`) reports the script's exit and then waits to be killed. So the node can still
measure the sandbox, and tell a script that has failed at a limit from one that has failed by itself.
"""

from __future__ import annotations

import json
import os
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from pathlib import Path

import trio

from ....common.commands import cyxnode_command
from ....common.text import duration_text, size_text
from ....executor.limits import WORKER_NICENESS
from ....executor.sandbox.sandbox import gpu_files
from ....executor.sandbox.seccomp import script_program
from ....protocol.causes import shortened
from ....protocol.limits import scripts as script_limits
from ....protocol.limits.shared import MICRO
from ....protocol.scripts import EndCause, ScriptExit
from ..ports import ScriptLaunch
from . import limits
from .disk_growth import DiskUse, GrowthJudge
from .disk_room import DiskRoom
from .job_log import JobLog
from .lent_view import UnusableFolder, lent_mounts, owners_problem, with_views
from .live_usage import LiveUsage
from .log_thinning import LogThinner
from .mounts import bubblewrap, inside_command, package_folders, script_mounts
from .process import SandboxProcess, memory_file, open_sandbox
from .proxy import Proxy
from .scope import has_run_out_of_memory, scope_command
from .settings import SandboxSettings
from .storage import Storage
from .terminal import Terminal
from .usage import UsageMeter
from .variables import script_variables

_KERNEL_HEADROOM = (
    2  # The kernel's limit on tasks is this multiple of ours, so that polling sees a fork bomb exceed it.
)
_SHUTDOWN = "the node's machine has stopped the script, as it does at a shutdown"


class ScriptRun:
    """Runs a script once. The first cause of its end is the one that is reported."""

    def __init__(
        self,
        launch: ScriptLaunch,
        storage: Storage,
        room: DiskRoom,
        job_log: JobLog,
        settings: Callable[[], SandboxSettings],
    ) -> None:
        self._launch = launch
        self._storage = storage
        self._room = room
        self._log = job_log
        self._output = LogThinner(job_log)
        self._settings = settings
        self._folder = storage.job_folder(launch.job)
        self._cores = sorted({core for slot in launch.slots for core in slot.cores} or os.sched_getaffinity(0))
        self._memory_bytes = settings().memory_bytes or max(1, sum(slot.ram_mb for slot in launch.slots)) * MICRO
        self._tasks_max = max(limits.TASKS_MIN, limits.TASKS_PER_CORE * len(self._cores))
        self._sandbox: SandboxProcess | None = None
        self._has_scope = False
        self._is_suspended = False
        self._ending: tuple[EndCause, str] | None = None
        self._deleted_bytes = 0
        self._growth = GrowthJudge()
        self._first_room_bytes = 0
        self.has_filled_disk = False  # itself, and not because others have taken the space
        self.live_usage: LiveUsage | None = None
        self._lifetime = trio.CancelScope()

    async def run(self, secrets: Mapping[str, str], wait_for_stop: Callable[[], Awaitable[object]]) -> ScriptExit:
        """Run the script until none of its processes is left. Raises OSError if its sandbox cannot be prepared."""
        code = script_limits.KILLED_CODE
        self._first_room_bytes = self._storage.free_bytes()
        with ExitStack() as resources:
            cache = resources.enter_context(self._storage.using_cache(self._launch.home))
            if self._settings().disk_bytes is not None:
                self._growth = GrowthJudge(
                    sum([await self._storage.size_of(path) or 0 for path in (self._folder, cache)])
                )
            seccomp = resources.enter_context(memory_file(script_program()))
            terminal = Terminal(resources)
            resources.callback(self._output.close)
            try:
                command = await trio.to_thread.run_sync(self._command, cache, seccomp, terminal)
            except UnusableFolder as error:
                return ScriptExit(cause="setup", code=1, detail=shortened(str(error)))
            request = resources.enter_context(memory_file(self._request(secrets)))
            async with open_sandbox(command, terminal.script_end, [seccomp]) as sandbox, trio.open_nursery() as nursery:
                sandbox.send("start", [request])
                nursery.start_soon(self._copy_output, terminal)
                nursery.start_soon(self._flush_output)
                nursery.start_soon(_end_waiting_reads, terminal)
                nursery.start_soon(self._stop_on_request, wait_for_stop)
                with self._lifetime:
                    code = await self._supervise(sandbox, resources, nursery)
                nursery.cancel_scope.cancel()
            while output := terminal.read_burst():
                self._output.write(output)
                await trio.lowlevel.checkpoint()
        cause, detail = self._ending or ("exited", "")
        return ScriptExit(cause=cause, code=code, detail=shortened(detail))

    def suspend(self, is_suspended: bool) -> None:
        self._is_suspended = is_suspended and self._ending is None  # A script that is stopping needs its grace period.
        if self._sandbox is not None:
            self._sandbox.send("suspend" if self._is_suspended else "resume")

    def kill(self, cause: EndCause, detail: str) -> None:
        self._ending = self._ending or (cause, detail)
        self._lifetime.cancel()
        if self._sandbox is not None:
            self._sandbox.kill()

    def _terminate(self, cause: EndCause, detail: str) -> None:
        if self._ending is None:
            self._ending = cause, detail
            self._lifetime.deadline = trio.current_time() + script_limits.STOP_GRACE_S
            self._is_suspended = False
            if self._sandbox is not None:
                self._sandbox.send("terminate")

    def _command(self, cache: Path, seccomp: int, terminal: Terminal) -> list[str]:
        gpus = [slot.gpu_id for slot in self._launch.slots if slot.kind == "cuda"]
        devices = gpu_files(",".join(gpus)) if gpus else []
        mounts = ["--seccomp", str(seccomp), *script_mounts(self._folder, cache, self._memory_bytes, devices)]
        mounts += ["--dev-bind", terminal.path, "/dev/tty", *lent_mounts(self._folder, self._launch.order.lent or ())]
        scope = scope_command(self._memory_bytes, _KERNEL_HEADROOM * self._tasks_max)
        self._has_scope = bool(scope)
        command = bubblewrap(self._storage.folder, mounts, inside_command("supervisor"))
        return [*scope, *with_views(self._folder, self._launch.lent_folders, self._settings().cyxnode_home, command)]

    def _request(self, secrets: Mapping[str, str]) -> bytes:
        order = self._launch.order
        request = {
            "runs": order.runs,
            "command": order.command,
            "start": order.start or "",
            "packages": order.packages,
            "environment": order.environment or "",
            "order_variables": dict(order.variables),
            "has_gpu": any(slot.kind == "cuda" for slot in self._launch.slots),
            "package_folders": package_folders(),
            "variables": script_variables(self._launch, self._cores) | dict(secrets),
            "cores": self._cores,
            "niceness": WORKER_NICENESS,
            "tasks_max": _KERNEL_HEADROOM * self._tasks_max,
        }
        return json.dumps(request).encode()

    async def _supervise(self, sandbox: SandboxProcess, resources: ExitStack, nursery: trio.Nursery) -> int:
        """Serve and watch the script until it has exited, and return its exit code."""
        greeting, descriptors = await sandbox.receive(resources)
        if not greeting:
            fix = f"the node's owner can test it with `{cyxnode_command('doctor')} --gpu`"
            self._ending = self._ending or ("setup", f"the sandbox did not start, and the log says why; {fix}")
            return 1
        if "problem" in greeting:
            self._ending = self._ending or ("setup", owners_problem(greeting["folder"], greeting["problem"]))
            return 1
        if self._ending is not None:
            return script_limits.KILLED_CODE
        self._sandbox = sandbox
        listener, proc, shared_memory = descriptors
        meter = UsageMeter(proc, shared_memory, self._folder.stat().st_dev)
        self.live_usage = LiveUsage(meter, self._launch.slots, len(self._cores), self._memory_bytes)
        resources.callback(self.live_usage.close)
        proxy = Proxy(lambda: self._settings().hosts, self._log.note)
        nursery.start_soon(proxy.serve, resources.enter_context(socket.socket(fileno=os.dup(listener))))
        async with trio.open_nursery() as watchers:
            watchers.start_soon(self._watch_time_and_processes, meter)
            watchers.start_soon(self._watch_usage, meter, sandbox)
            watchers.start_soon(self._watch_disk, meter)
            report, _ = await sandbox.receive(resources)
            while report.get("is_interrupted"):
                self._terminate("interrupted", _SHUTDOWN)
                report, _ = await sandbox.receive(resources)
            watchers.cancel_scope.cancel()
        code = int(report.get("code", script_limits.KILLED_CODE))
        with trio.CancelScope(shield=True):
            has_failed = bool(code) and self._ending is None
            self._deleted_bytes = 0
            if has_failed:
                await self._check_usage(meter, sandbox)
            if has_failed or self._settings().disk_bytes is not None:  # Else a quick script would escape the limit.
                await self._check_disk(meter)
        if report.get("was_installing") and self._ending is not None and self._ending[0] == "timeout":
            problem = "the script has not started, because installing its packages reached the time limit after {}"
            self._ending = "timeout", self._timeout_detail(problem)
        if report.get("problem"):
            self._ending = self._ending or ("setup", report["problem"])
        elif not report:
            self._ending = self._ending or ("interrupted", "the sandbox was killed from outside the job")
        return code

    async def _stop_on_request(self, wait_for_stop: Callable[[], Awaitable[object]]) -> None:
        await wait_for_stop()
        self._terminate("stopped", "the script was stopped")

    async def _copy_output(self, terminal: Terminal) -> None:
        while True:
            self._output.write(await terminal.read())

    async def _flush_output(self) -> None:
        while True:
            await trio.sleep(script_limits.LOG_REDRAW_S - time.time() % script_limits.LOG_REDRAW_S)
            self._output.tick()

    async def _watch_time_and_processes(self, meter: UsageMeter) -> None:
        running_s = 0.0
        while True:
            if self._is_suspended:
                self.suspend(True)  # again, because a script can have a timer send it SIGCONT
            polled_at_s = trio.current_time()  # This clock stands still while the machine sleeps.
            await trio.sleep(limits.QUICK_POLL_S)
            running_s += 0 if self._is_suspended else trio.current_time() - polled_at_s
            self._check_tasks(len(meter.processes()))
            if running_s >= self._launch.time_limit_s:
                self._terminate("timeout", self._timeout_detail("the script reached its time limit after {}"))

    def _timeout_detail(self, template: str) -> str:
        fix = f"raise --timeout, up to the owner's `{cyxnode_command('up')} --script-time-limit`"
        return f"{template.format(duration_text(self._launch.time_limit_s))}; {fix}"

    async def _watch_usage(self, meter: UsageMeter, sandbox: SandboxProcess) -> None:
        while True:
            await trio.sleep(limits.USAGE_POLL_S)
            await self._check_usage(meter, sandbox)

    async def _check_usage(self, meter: UsageMeter, sandbox: SandboxProcess) -> None:
        usage = await trio.to_thread.run_sync(meter.measure, self._memory_bytes)
        self._deleted_bytes = usage.deleted_bytes
        self._check_tasks(usage.tasks)
        if usage.memory_bytes > self._memory_bytes or (self._has_scope and has_run_out_of_memory(sandbox.pid)):
            fix = "use a smaller batch or fewer loader processes, or a node with more RAM"
            self.kill("memory", f"the script used more than its {size_text(self._memory_bytes)} of RAM; {fix}")

    def _check_tasks(self, count: int) -> None:
        if count > self._tasks_max:
            self.kill("processes", f"the script had more than {self._tasks_max} processes and threads; start fewer")

    async def _watch_disk(self, meter: UsageMeter) -> None:
        """Measure the folders now and then, and as soon as the disk has lost as much space as the job had left."""
        while True:
            free_bytes = self._storage.free_bytes()
            started_at_s = trio.current_time()
            room_bytes = await self._check_disk(meter)
            interval_s = max(limits.DISK_POLL_S, (trio.current_time() - started_at_s) / limits.DISK_POLL_SHARE)
            with trio.move_on_after(interval_s):
                await trio.sleep(limits.QUICK_POLL_S)
                while free_bytes - self._storage.free_bytes() <= room_bytes:  # noqa: ASYNC110
                    await trio.sleep(limits.QUICK_POLL_S)

    async def _check_disk(self, meter: UsageMeter) -> int:
        """End the job if it grows although there is no room and nothing to evict. Return what it may still write."""
        while True:
            had_free_space = self._storage.free_bytes() >= 0
            written_before_bytes = meter.written_bytes() or 0
            sizes = await self._storage.measure()
            room_bytes = self._storage.free_bytes()
            if had_free_space and room_bytes < 0:
                continue  # The sizes may lack what has filled the disk.
            folder_bytes = sizes.get(self._folder, 0)
            cache_bytes = sizes.get(self._storage.cache(self._launch.home), 0)
            if folder_bytes is None or cache_bytes is None:
                self.kill("disk", "the script keeps a folder unreadable, so that its size cannot be measured")
                return limits.GROWTH_MAX_BYTES
            folder_bytes += self._deleted_bytes
            capacity_bytes = self._first_room_bytes
            reserve = size_text(script_limits.DISK_RESERVE_BYTES)
            problem = f"the node's disk has less than {reserve} free; write less, or ask its owner to free some space"
            if room_bytes >= 0 and (limit_bytes := self._settings().disk_bytes) is not None:
                room_bytes = min(room_bytes, (self._room.share_left(sizes) or 0) - self._deleted_bytes)
                capacity_bytes = limit_bytes
                problem = (
                    f"scripts may use {size_text(limit_bytes)} of this node's disk, less other jobs' files, and this "
                    f"one with its cache took {size_text(folder_bytes + cache_bytes)}; write less, fetch earlier "
                    "results, or ask the owner to raise `--max-disk`"
                )
            if room_bytes < 0 and await self._room.evict():
                continue
            use = DiskUse(folder_bytes, cache_bytes, meter.written_bytes(), room_bytes, written_before_bytes)
            if self._growth.is_to_blame(use):
                self.has_filled_disk = folder_bytes + cache_bytes >= limits.FILLED_SHARE * capacity_bytes > 0
                self.kill("disk", problem)
            return room_bytes if room_bytes >= 0 else limits.GROWTH_MAX_BYTES


async def _end_waiting_reads(terminal: Terminal) -> None:
    while True:
        await trio.sleep(limits.QUICK_POLL_S)
        terminal.end_waiting_read()
