"""The interfaces through which a worker asks for its owner's consent to a script, and runs it in a sandbox."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol

from ...protocol.messages.members import Voucher
from ...protocol.messages.scripts import ListedFile, UsageFigures
from ...protocol.messages.trade import Decline
from ...protocol.order import ScriptOrder
from ...protocol.ports.machine import Blobs
from ...protocol.scripts import FileEntry, Manifest, ScriptExit, ScriptResult
from ...protocol.slots import DeviceSlot
from ...protocol.units import JobId, NodeId


class ScriptConsent(Protocol):
    """Whose scripts the owner allows. The answers change while the node runs, so do not cache them."""

    @property
    def time_limit_s(self) -> int:
        """The owner's cap on a script's running time."""

    def why_refused(self, buyer: NodeId) -> Decline | None:
        """Return why this node runs no script of `buyer`, by the member list, or None.

        The buyer reads the hint, so it says what the owner can do.
        """

    def is_vouched(self, buyer: NodeId, voucher: Voucher | None) -> bool:
        """Return whether a home that the owner allows has itself signed that `buyer` belongs to it."""

    def lent_folders(self, buyer: NodeId, voucher: Voucher | None) -> Mapping[str, Path]:
        """Return the folders that the scripts of `buyer` may read, by name. There are none unless it `is_vouched`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ScriptLaunch:
    """One start of a script."""

    job: JobId
    home: bytes  # The key of the buyer's home, whose jobs share a cache.
    order: ScriptOrder
    slots: tuple[DeviceSlot, ...]  # Its GPUs and cores. Their free RAM is its limit.
    time_limit_s: float  # What remains of the job's running time.
    restarts: int  # How often it was started before.
    lent_folders: Mapping[str, Path] = field(default_factory=dict)  # The owner's folder for each of `order.lent_names`.


@dataclass(frozen=True, slots=True)
class CollectedFiles:
    """The files of an ended script. The fields are those of `ScriptResult`."""

    files: tuple[FileEntry, ...]
    left_out: tuple[str, ...] = ()
    lacking: str = ""  # The first line of `left_out` that is about data, and not about a link or an environment.
    archive: str = ""
    links: dict[str, str] = field(default_factory=dict)


class ScriptSandbox(Protocol):
    """Keeps each script job's folder, secrets and log on disk until `discard`, and runs its script.

    All of them survive a restart of the node. A full disk raises DiskFull.
    """

    @property
    def obstacle(self) -> str:
        """Why this machine cannot run scripts, with the fix, or an empty string. It is cheap to read."""

    def keep_secrets(self, job: JobId, secrets: Mapping[str, str]) -> None:
        """Store a job's secrets for all its starts, readable only by this account."""

    async def unpack(
        self,
        job: JobId,
        manifest: Manifest,
        blobs: Blobs,
        earlier: ScriptResult | None = None,
        edited_paths: Collection[str] = (),
    ) -> None:
        """Create a job's folder, unless an earlier call has completed. Raises RemoteError if it never can be.

        The files of an `earlier` job are added where the manifest has none, and count as written by the script. Those
        in its archive also replace uploaded files, except for `edited_paths`.
        """

    def crowding_folders(self, jobs: Collection[JobId], needed_bytes: int) -> dict[JobId, int]:
        """Return the sizes of these jobs' folders if they keep one of `needed_bytes` out, or else nothing.

        It is cheap, because it uses the last measurement.
        """

    async def run(self, launch: ScriptLaunch, wait_for_stop: Callable[[], Awaitable[object]]) -> ScriptExit:
        """Run a script to its end, and return when none of its processes is left. A failure is returned, not raised.

        When `wait_for_stop` returns, the script gets SIGTERM, and SIGKILL after STOP_GRACE_S; the cause is then
        "stopped". Cancelling kills it at once. Time during which it is suspended, or the machine sleeps, does not
        count towards its limit.
        """

    def suspend(self, job: JobId, is_suspended: bool) -> None:
        """Freeze or thaw all processes of a running script."""

    async def snapshot(self, job: JobId, blobs: Blobs, *, until_ms: int) -> tuple[FileEntry, ...]:
        """Copy each file that differs from the upload into a blob, while the script may still be running."""

    async def collect(self, job: JobId, blobs: Blobs, *, until_ms: int) -> CollectedFiles:
        """Turn each file of an ended script that differs from the upload into a blob, which takes no further space.

        It can be repeated after any error, and deletes the job's secrets. Errors of the machine raise ExecutionFailed.
        """

    async def list_files(self, job: JobId, regex: str, count_max: int) -> list[ListedFile]:
        """List the files that differ from the upload and that a `path_regex` selects, the last modified first."""

    async def read_file(self, job: JobId, path: str, offset: int, count: int) -> bytes | None:
        """Read a range of a listed file. Returns None if it is gone."""

    def environment(self, job: JobId) -> str:
        """Return the record of a job's packages, which is empty until they are installed. The script can alter it."""

    def note(self, job: JobId, line: str) -> None:
        """Append a line of the node's own to a job's log."""

    def log_bytes(self, job: JobId) -> int:
        """Return the length of a job's log, which is 0 if there is none."""

    def read_log(self, job: JobId, offset: int, count: int) -> bytes: ...

    def read_log_times(self, job: JobId, offset: int, count: int) -> bytes:
        """Read a range of the times of a job's log. They cover all that `read_log` has returned before."""

    async def usage(self, job: JobId) -> UsageFigures | None:
        """Measure a script's use of the machine, which takes a moment. Returns None unless it is running."""

    async def wait_for_output(self, job: JobId, offset: int) -> None:
        """Return when a job's log is longer than `offset`."""

    def jobs(self) -> list[JobId]:
        """Return the jobs that have a folder."""

    def discard(self, is_obsolete: Callable[[JobId], bool]) -> None:
        """Delete the secrets of these jobs at once, and their folders and logs without blocking the caller."""
