"""Coordinates the processes that use one identity concurrently, through files in its folder `run/`.

host.lock           held by the process that runs the libp2p host (`p2p/sharing`), or by a node
program-N.lock      held by the process in slot N
program-N.reserved  the escrow funds that this process needs
sale.lock           held by the process whose job is being auctioned on a network with a member list
job-N.lock          held by the process that follows job N
job-N.cancel        asks that process to cancel the job, which works even if the journal cannot be written
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from ..common.files import replace_file
from ..ledger.locks import PROBE_WAIT_S, FileLock
from ..protocol.errors import LocalError, file_errors
from ..protocol.ports.programs import FundsReservation

RUN_FOLDER = "run"
PROGRAMS_MAX = 64


class ProgramFiles:
    """Implements the `Programs` port with lock files. A command that only reads jobs needs no slot."""

    def __init__(self, identity: Path) -> None:
        self.identity = identity
        self.folder = identity / RUN_FOLDER
        self.slot = 0
        self._followed: dict[int, FileLock] = {}
        self._sale_lock = FileLock(self.folder / "sale.lock")

    @contextmanager
    def joined(self) -> Iterator[ProgramFiles]:
        """Take the lowest free slot while the context is open."""
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.slot = 0
        for slot in range(1, PROGRAMS_MAX + 1):
            lock = self._slot_lock(slot)
            if lock.acquire():
                self.slot = slot
                break
        else:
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
        """Return the folder of a slot's blob store. Each running process has its own store."""
        return self.identity / ("data" if slot == 1 else f"data-{slot}")

    def other_stores(self) -> list[Path]:
        return [path for slot in self._other_slots() if (path := self.store_folder(slot)).is_dir()]

    def collect_stores(self) -> None:
        """Move the blobs of exited processes into this process's store, which eventually evicts them."""
        own_store = self.store_folder(self.slot)
        own_store.mkdir(exist_ok=True)
        for slot in self._other_slots():
            if (old_store := self.store_folder(slot)).is_dir() and (lock := self._slot_lock(slot)).acquire():
                try:
                    for blob in old_store.iterdir():
                        if (own_store / blob.name).exists():
                            blob.unlink()
                        else:
                            blob.replace(own_store / blob.name)
                    old_store.rmdir()
                except OSError:
                    pass  # the remaining blobs are still found in the old store
                finally:
                    lock.release()

    def follow(self, number: int) -> bool:
        if number in self._followed:
            return True
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        lock = self._job_lock(number)
        if lock.acquire(PROBE_WAIT_S):
            self._followed[number] = lock
        return lock.held

    def unfollow(self, number: int) -> None:
        if (lock := self._followed.pop(number, None)) is not None:
            cancel_file(self.identity, number).unlink(missing_ok=True)
            lock.release(remove=True)

    def follows_here(self, number: int) -> bool:
        return number in self._followed

    def follows_elsewhere(self, number: int) -> bool:
        return number not in self._followed and self._job_lock(number).held_by_another()

    def begin_sale(self) -> bool:
        return self._sale_lock.acquire()

    def end_sale(self) -> None:
        self._sale_lock.release()

    def reserve(self, needed: FundsReservation) -> FundsReservation:
        """Record the funds that this process needs, and return the total over all running processes.

        Each process writes before it reads, so if two reserve concurrently, at least one sees the sum of both.
        """
        path = self._reservation(self.slot)
        with file_errors(path, field="data dir", fix="free some disk space"):
            draft = path.with_suffix(".new")
            draft.write_text(" ".join(map(str, needed)))
            replace_file(draft, path)
        reservations = [needed]
        for slot in self._other_slots():
            if self._slot_lock(slot).held_by_another():
                with suppress(FileNotFoundError):
                    micro_cyx, sales = self._reservation(slot).read_text().split()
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


def tell_follower(identity: Path, number: int) -> bool:
    """Ask a job's follower to cancel it, and return whether that worked. An empty file fits on a full disk."""
    with suppress(OSError):
        cancel_file(identity, number).touch()
        return True
    return False


def cancel_file(identity: Path, number: int) -> Path:
    return identity / RUN_FOLDER / f"job-{number}.cancel"
