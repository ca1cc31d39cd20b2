"""Gets the hub files of whole jobs onto the disk, keeps them there, and reports the progress.

A job reserves the space for all of its files at once, so two models that do not fit together never hold half of it
each. Jobs on the same model share the space and the download, so a queue that alternates between two such models
downloads each of them once.

If two models do not fit together, the jobs on the first one run first. Jobs that arrive more than two hours after a
waiting one no longer pass it.

If a verification has waited an hour for space, the node deletes the models of jobs that only wait for their own jurors.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Literal

import structlog
import trio

from ...protocol.errors import LocalError
from ...protocol.hub import HubFile
from ...protocol.limits import data as limits
from ...protocol.limits.shared import MICRO
from ...protocol.ports.hub import HubFailed, HubUnavailable
from ...protocol.ports.machine import Clock, Store
from .hub import HubFetcher, Peer

Obstacle = Literal["", "hub", "disk"]
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class DownloadProgress:
    """How much of a job's hub files has arrived. If the download is interrupted, `cause` explains `waits_for`."""

    done_bytes: int
    total_bytes: int
    bytes_per_s: int = 0
    waits_for: Obstacle = ""
    cause: str = ""

    @property
    def remaining_s(self) -> float | None:
        """The time that the rest takes at the current rate, or None while no bytes arrive."""
        return (self.total_bytes - self.done_bytes) / self.bytes_per_s if self.bytes_per_s else None


@dataclass(slots=True, eq=False)
class Reservation:
    """One job's request for the disk space of its hub files."""

    files: tuple[HubFile, ...]
    requested_at_s: float
    is_urgent: bool = False
    preemption: trio.CancelScope | None = None  # If set, it is cancelled when another job needs the space.
    working_bytes: int = 0
    waits_for_jurors: Callable[[], bool] = lambda: False
    granted: trio.Event = field(default_factory=trio.Event)
    waits_for: Obstacle = ""
    cause: str = ""

    @property
    def total_bytes(self) -> int:
        return sum(file.size for file in self.files)

    @property
    def headroom_bytes(self) -> int:
        """The space that other models must leave free for the states and results of this job."""
        return max(self.working_bytes, self.total_bytes // limits.HEADROOM_DIVISOR)


@dataclass(frozen=True, slots=True)
class JobWeights:
    """The hub files of all jobs of a node. `reservations` is ordered by age, and a contract's key is its job id."""

    store: Store
    clock: Clock
    fetcher: HubFetcher
    reservations: dict[Hashable, Reservation]

    def missing_bytes(self, files: Collection[HubFile]) -> int:
        """Return how many bytes still have to be downloaded. A file that awaits its hash check counts as one."""
        incomplete_files = (file for file in files if not self.fetcher.is_complete(file, self.store))
        return sum(max(1, file.size - self.fetcher.stored_bytes(file, self.store)) for file in incomplete_files)

    @property
    def reserved_bytes(self) -> int:
        """The space that becomes available again when the current jobs end."""
        return sum({file.cid: file.size for file in self.pinned_files()}.values())

    def progress(self, job: Hashable) -> DownloadProgress | None:
        """Return the progress of a job's download, or None if the job does not wait for any."""
        if (reservation := self.reservations.get(job)) is None:
            return None
        total_bytes = reservation.total_bytes
        done_bytes = total_bytes - self.missing_bytes(reservation.files)
        if not reservation.granted.is_set():
            cause = f"the node waits for {-(-total_bytes // MICRO)} MB of disk space for the weights"
            return DownloadProgress(done_bytes, total_bytes, 0, "disk", cause)
        if done_bytes == total_bytes:
            return None
        if bytes_per_s := sum(map(self.fetcher.rate_of, reservation.files)):
            return DownloadProgress(done_bytes, total_bytes, bytes_per_s)
        return DownloadProgress(done_bytes, total_bytes, 0, reservation.waits_for, reservation.cause)

    def reserve(
        self,
        job: Hashable,
        files: Collection[HubFile],
        *,
        is_urgent: bool = False,
        preemption: trio.CancelScope | None = None,
    ) -> None:
        """Request the space for a job's files until `release`. An urgent request does not wait behind older ones."""
        if files and job not in self.reservations:
            self.reservations[job] = Reservation(tuple(files), trio.current_time(), is_urgent, preemption)
            self._grant_space()

    def is_shared(self, job: Hashable) -> bool:
        """Return whether another job has reserved one of this job's files."""
        cids = {file.cid for file in self.reservations[job].files} if job in self.reservations else set()
        others = (reservation for key, reservation in self.reservations.items() if key != job)
        return any(file.cid in cids for reservation in others for file in reservation.files)

    def watch_jury(self, job: Hashable, waits_for_jurors: Callable[[], bool]) -> None:
        """Set the function that says whether a contract computes nothing until its jurors have answered."""
        if job in self.reservations:
            self.reservations[job].waits_for_jurors = waits_for_jurors

    def release(self, job: Hashable) -> None:
        """End a job's reservation. Its files stay cached until their space is needed."""
        if (reservation := self.reservations.pop(job, None)) is None:
            return
        for file in reservation.files:
            if self.store.is_hub_file(file.cid):  # Release 0.4.0 has kept it for a week instead of reserving it.
                self.store.expire(self.store.resolve(file.cid), self.clock.unix_ms())
        self._grant_space()

    @contextmanager
    def reserved(self, files: Collection[HubFile], preemption: trio.CancelScope | None = None) -> Iterator[Hashable]:
        """Request the space for files while the context is open, and yield the key to use in place of a job id."""
        key = object()
        try:
            self.reserve(key, files, is_urgent=preemption is None, preemption=preemption)
            yield key
        finally:
            self.release(key)

    async def fetch(
        self,
        job: Hashable,
        files: Collection[HubFile],
        working_bytes: int = 0,
        *,
        peers: Sequence[Peer] = (),
        wait: bool = True,
    ) -> None:
        """Reserve space for a job's files and download them. Raise HubFailed if that can never succeed.

        A full disk and a hub that is down are waited for. Without `wait` they raise LocalError and HubUnavailable.
        """
        if not files:
            return
        self.reserve(job, files)
        reservation = self.reservations[job]
        reservation.working_bytes = working_bytes
        if self.store.hub_files.exceeds_quota(files):
            total_mb = -(-reservation.total_bytes // MICRO)
            raise HubFailed(f"the weights need {total_mb} MB, which is more than this node's disk limit (--max-disk)")
        delay_s, max_delay_s = limits.DOWNLOAD_BACKOFF_S
        while True:
            await self._wait_for_space(reservation, wait=wait)
            missing_bytes = self.missing_bytes(files)
            try:
                for file in files:
                    await self.fetcher.fetch(file, self.store, peers)
                return
            except (HubUnavailable, LocalError) as error:
                if not wait:
                    raise
                self._record_interruption(reservation, error)
            if self.missing_bytes(files) < missing_bytes:
                delay_s = limits.DOWNLOAD_BACKOFF_S[0]
            await trio.sleep(delay_s)
            delay_s = min(2 * delay_s, max_delay_s)

    def _record_interruption(self, reservation: Reservation, error: HubUnavailable | LocalError) -> None:
        _log.warning("the download of the weights is interrupted and will be resumed", cause=str(error))
        if isinstance(error, HubUnavailable):
            reservation.waits_for = "hub"
            reservation.cause = str(error)
            return
        reservation.waits_for = "disk"
        reservation.cause = "the node cannot write the weights to its disk"
        reservation.granted = trio.Event()  # The running jobs get the space that is left.
        self._grant_space()

    async def _wait_for_space(self, reservation: Reservation, *, wait: bool) -> None:
        while not reservation.granted.is_set():
            if not wait:
                message = f"{-(-reservation.total_bytes // MICRO)} MB of weights do not fit"
                raise LocalError(message, field="disk", fix="free disk space on the node, or raise its --max-disk")
            with trio.move_on_after(limits.DISK_CHECK_S):
                await reservation.granted.wait()
            self._grant_space()

    def _granted(self) -> list[Reservation]:
        return [reservation for reservation in self.reservations.values() if reservation.granted.is_set()]

    def pinned_files(self) -> list[HubFile]:
        return [file for reservation in self._granted() for file in reservation.files]

    def _grant_space(self) -> None:
        """Grant the requests that fit, oldest first. One that does not fit can be overtaken only for a limited time."""
        overtaking_ends_s = float("inf")
        for reservation in sorted(self.reservations.values(), key=lambda entry: not entry.is_urgent):
            is_held_back = reservation.requested_at_s > overtaking_ends_s and not reservation.is_urgent
            if reservation.granted.is_set() or is_held_back:
                continue
            if self._fits(reservation, self._granted()) or self._displace_for(reservation):
                reservation.granted.set()
            elif reservation.preemption is None:
                self._preempt()
                if self._fits(reservation, ()):
                    overtaking_ends_s = min(overtaking_ends_s, reservation.requested_at_s + limits.OVERTAKING_S)
        self.store.hub_files.pin(self.pinned_files())

    def _fits(self, reservation: Reservation, others: Collection[Reservation]) -> bool:
        """Return whether a request fits beside `others`. The caller must restore the store's pins."""
        other_files = [file for other in others for file in other.files]
        if {(file.cid, file.size) for file in reservation.files} <= {(file.cid, file.size) for file in other_files}:
            return True
        needs_headroom = others and not reservation.is_urgent and self.missing_bytes(reservation.files)
        headroom_bytes = max(entry.headroom_bytes for entry in (*others, reservation)) if needs_headroom else 0
        return self.store.hub_files.pin((*other_files, *reservation.files)) >= headroom_bytes

    def _displace_for(self, reservation: Reservation) -> bool:
        """Give a verification the space of the jobs that wait for jurors, and return whether it now fits.

        Two nodes that verify each other, and have room for one model each, would otherwise wait for ever.
        """
        if not reservation.is_urgent or trio.current_time() < reservation.requested_at_s + limits.JUROR_DISK_WAIT_S:
            return False
        active_reservations = [other for other in self._granted() if not other.waits_for_jurors()]
        if not self._fits(reservation, active_reservations):
            return False
        for other in self._granted():
            if other not in active_reservations:
                other.granted = trio.Event()
        return True

    def _preempt(self) -> None:
        for other in self._granted():
            if other.preemption is not None:
                other.preemption.cancel()
