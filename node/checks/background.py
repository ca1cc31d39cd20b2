"""Runs `cyxnode doctor` for a server, one run at a time, and stores the last result.

The checks run in a child process, because they load GPU drivers, open journals and may leave hanging threads behind.
"""

from __future__ import annotations

import sys
from functools import cached_property
from pathlib import Path
from typing import Literal

import msgspec
import structlog
import trio
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from ...client.world import SystemClock
from ...common.command_failure import logged_failure
from ...common.files import write_atomically
from ...common.records import read_json, reporting_damage
from ...executor.limits import WORKER_START_TIMEOUT_S
from ...protocol.causes import shortened
from ...protocol.errors import CyxError
from .checkup import Level
from .limits import CHECK_TIMEOUT_S

DOCTOR_TIMEOUT_S = WORKER_START_TIMEOUT_S + 2 * CHECK_TIMEOUT_S  # Each check's own timeout ends earlier.
log = structlog.get_logger()


class Finding(msgspec.Struct, frozen=True):
    """A row of `cyxnode doctor --json`."""

    check: str
    level: Level
    text: str
    fix: str


class CheckRun(msgspec.Struct, frozen=True, kw_only=True):
    """One run of all checks for the identity `node`. It has "failed" only if there are no findings to show."""

    state: Literal["none", "running", "done", "failed"] = "none"
    node: str | None = None
    started_at_ms: int | None = None
    ended_at_ms: int | None = None
    error: str | None = None
    fix: str | UnsetType = UNSET
    findings: tuple[Finding, ...] = ()


class BackgroundChecks:
    """Checks the nodes of `home` in `nursery`, and keeps the last finished run in the file `result_path`."""

    def __init__(self, home: Path, result_path: Path, nursery: trio.Nursery) -> None:
        self._home = home
        self._result_path = result_path
        self._nursery = nursery

    @cached_property
    def latest(self) -> CheckRun:
        """The run in progress or the last one, which is read from the file on first use."""
        with reporting_damage():
            return read_json(self._result_path, CheckRun, "run the checks again") or CheckRun()
        return CheckRun()

    def start(self, name: str) -> CheckRun:
        """Start checking an identity unless a run is in progress, and return the run in progress."""
        if self.latest.state != "running":
            self.latest = CheckRun(state="running", node=name, started_at_ms=SystemClock().unix_ms())
            self._nursery.start_soon(self._run, name)
        return self.latest

    async def _run(self, name: str) -> None:
        try:
            result = replace(self.latest, state="done", findings=await _run_doctor(self._home, name))
        except (CyxError, OSError) as error:
            result = replace(self.latest, state="failed", error=str(error), fix=getattr(error, "fix", "") or UNSET)
        result = replace(result, ended_at_ms=SystemClock().unix_ms())
        await trio.to_thread.run_sync(self._store, result)
        self.latest = result

    def _store(self, result: CheckRun) -> None:
        try:
            write_atomically(self._result_path, msgspec.json.encode(result), mode=0o600)
        except OSError as error:
            log.warning("the result of the checks was not stored", cause=str(error))


async def _run_doctor(home: Path, name: str) -> tuple[Finding, ...]:
    arguments = ["--log-format=json", "doctor", "--json", f"--home={home}", f"--name={name}"]
    command = [sys.executable, "-P", "-m", "cyxnode.cli.main", *arguments]
    try:
        with trio.fail_after(DOCTOR_TIMEOUT_S):
            process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    except trio.TooSlowError:
        raise CyxError(f"`cyxnode doctor` did not finish within {DOCTOR_TIMEOUT_S:g} s") from None
    try:
        return msgspec.json.decode(process.stdout, type=tuple[Finding, ...])
    except (msgspec.DecodeError, UnicodeError):
        if (failure := logged_failure(process.stderr)) is not None:
            raise failure.as_error(CyxError) from None
        last_line = process.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise CyxError(shortened(last_line, 500) or f"`cyxnode doctor` ended with code {process.returncode}") from None
