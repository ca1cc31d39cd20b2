"""The programs that use one identity at the same time, as files in its folder `run/`.

host.lock           held by the process that runs the libp2p host (`p2p/sharing`), or by a node
program-N.lock      held by the program in slot N
program-N.reserved  what that program needs in the escrow balance
job-N.lock          held by the program that follows job N
job-N.cancel        asks that program to cancel the job
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..common.files import replace_file
from ..ledger.locks import FileLock
from ..protocol.errors import LocalError
from ..protocol.ports.programs import FundsReservation

RUN_FOLDER = "run"
PROGRAMS_MAX = 64
LOCK_TRIES, LOCK_RETRY_S = 5, 0.002  # another program's probe holds a lock for an instant


class ProgramFiles:
    """The port Programs. A command that only looks at jobs needs no slot."""

    def __init__(self, identity: Path) -> None:
        self.identity = identity
        self.folder = identity / RUN_FOLDER
        self.slot = 0
        self._followed: dict[int, FileLock] = {}

    @contextmanager
    def joined(self) -> Iterator[ProgramFiles]:
        """Take the lowest free slot while the context is open."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.slot = next((slot for slot in range(1, PROGRAMS_MAX + 1) if (lock := self._slot_lock(slot)).acquire()), 0)
        if not self.slot:
            raise LocalError(
                f"{PROGRAMS_MAX} processes use this identity already", field="name", fix="stop one of them"
            )
        try:
            self._reservation(self.slot).unlink(missing_ok=True)
            yield self
        finally:
            for number in list(self._followed):
                self.unfollow(number)
            lock.release()

    @property
    def host_lock(self) -> FileLock:
        """A new handle of the lock whose holder runs the identity's libp2p host."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        return FileLock(self.folder / "host.lock")

    def store_folder(self, slot: int) -> Path:
        """Each running program has a blob store of its own."""
        return self.identity / ("data" if slot == 1 else f"data-{slot}")

    def other_stores(self) -> list[Path]:
        return [path for slot in self._other_slots() if (path := self.store_folder(slot)).is_dir()]

    def collect_stores(self) -> None:
        """Move the blobs that ended programs have left into this program's store, which removes them in time."""
        own = self.store_folder(self.slot)
        own.mkdir(exist_ok=True)
        for slot in self._other_slots():
            if (left := self.store_folder(slot)).is_dir() and (lock := self._slot_lock(slot)).acquire():
                try:
                    for blob in left.iterdir():
                        blob.unlink() if (own / blob.name).exists() else blob.replace(own / blob.name)
                    left.rmdir()
                except OSError:
                    pass  # they stay where they are, and are still found there
                finally:
                    lock.release()

    def follow(self, number: int) -> bool:
        if number in self._followed:
            return True
        lock = self._job_lock(number)
        for _ in range(LOCK_TRIES):
            if lock.acquire():
                self._followed[number] = lock
                return True
            time.sleep(LOCK_RETRY_S)
        return False

    def unfollow(self, number: int) -> None:
        if (lock := self._followed.pop(number, None)) is not None:
            self._cancel_request(number).unlink(missing_ok=True)
            lock.release(remove=True)

    def follows_elsewhere(self, number: int) -> bool:
        return number not in self._followed and self._job_lock(number).held_by_another()

    def request_cancel(self, number: int) -> None:
        self._cancel_request(number).touch()

    def cancel_requested(self, number: int) -> bool:
        return self._cancel_request(number).exists()

    def reserve(self, needed: FundsReservation) -> FundsReservation:
        """Each program writes before it reads, so of two that reserve at once at least one sees the sum of both."""
        own = self._reservation(self.slot)
        try:
            (draft := own.with_suffix(".new")).write_text(" ".join(map(str, needed)))
            replace_file(draft, own)
        except OSError as error:
            raise LocalError(f"{own}: {error.strerror}", field="data dir", fix="free some disk space") from error
        reservations = [needed]
        for slot in self._other_slots():
            if self._slot_lock(slot).held_by_another():
                with suppress(FileNotFoundError):
                    micro_cyx, sales, *_ = self._reservation(slot).read_text().split()  # release 0.3.0 wrote three
                    reservations.append(FundsReservation(int(micro_cyx), int(sales)))
        return FundsReservation(*map(sum, zip(*reservations, strict=True)))

    def _other_slots(self) -> list[int]:
        return [slot for slot in range(1, PROGRAMS_MAX + 1) if slot != self.slot]

    def _slot_lock(self, slot: int) -> FileLock:
        return FileLock(self.folder / f"program-{slot}.lock")

    def _reservation(self, slot: int) -> Path:
        return self.folder / f"program-{slot}.reserved"

    def _job_lock(self, number: int) -> FileLock:
        return FileLock(self.folder / f"job-{number}.lock")

    def _cancel_request(self, number: int) -> Path:
        return self.folder / f"job-{number}.cancel"
