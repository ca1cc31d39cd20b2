"""Holds a contract's compute session. A new session reproduces the same bits from the checkpoints on disk."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TypeVar

import trio

from ....protocol.errors import DeviceFailed, ExecutionFailed
from ....protocol.messages.deal import ClaimFile
from ....protocol.order import AnswerOrder, encode_order
from ....protocol.ports.compute import BatchDone, Compute, ComputeMode, WorkDone, WorkSession
from ....protocol.slots import DeviceSlot, Placement, main_slot
from ...contract.records import StoredClaim
from ...contract.watcher import FollowedContract
from ...data.service import gather_order
from ..queue.queue import JobQueue
from .backlog import Instalment
from .faults import Faults, is_device_error
from .limits import ComputeLimits
from .session import BeginWork, SessionHandle, open_session

T = TypeVar("T")
SAME_HARDWARE = "restart with the GPU, driver, PyTorch, --device, --instructions and --threads of the claim"


class WorkPaused(Exception):
    """A session has stopped for a pause, and its checkpoints are on disk."""


class NotReproduced(DeviceFailed):
    """A replay has given other bits than a stored claim has."""


class InstalmentRunner:
    """Computes and replays instalments, in one session at a time. It retries nothing: a failure ends the session.

    `nursery` owns the sessions. `handle` is the current one, which is initially the trial's.
    """

    def __init__(
        self,
        compute: Compute,
        begin_work: BeginWork,
        nursery: trio.Nursery,
        queue: JobQueue,
        followed: FollowedContract,
        faults: Faults,
        handle: SessionHandle | None,
        compute_limits: ComputeLimits,
        turn_memory_mb: int,
    ) -> None:
        self.compute = compute
        self._begin_work = begin_work
        self._nursery = nursery
        self._queue = queue
        self._records = queue.records
        self._followed = followed
        self._job = followed.contract.job
        self._faults = faults
        self._compute_limits = compute_limits
        self._turn_memory_mb = turn_memory_mb
        self.handle = handle
        self.placement = self.place()  # The latest session's slots.
        self.stopped = False
        self.is_pausing = False  # The session is saving its checkpoint for a pause.
        self.reproducible_roots = set[bytes]()  # What this process has computed since the last device error.
        self.root = b""  # The Merkle root of the states that the session holds.
        self._is_working = False  # The session has work in progress that is not on disk.
        self._session_lock = trio.Lock()

    def slots(self) -> list[DeviceSlot]:
        """Return the current state of the latest session's slots."""
        return [slot for slot in self.compute.slots if slot.name in self.placement.slots]

    def place(self) -> Placement:
        """Choose the slots for the next session. If none reproduces the job's bits, its instalment starts over."""
        record = self._records.of(self._job)
        lease = self._queue.leases.by_job.get(self._job)
        slots = self.compute.slots
        count = max(record.slot_count, len(lease.slots) if lease else 1)
        placement = self._queue.leases.place(self._job, slots, record.fingerprint, count)
        slot = next((slot for slot in slots if slot.name in placement.slots), main_slot(slots))
        is_same_hardware = record.fingerprint and slot.reproduces(record.fingerprint)
        return placement if is_same_hardware else Placement(placement.slots, slot.fingerprint)

    def store_placement(self) -> None:
        """Store the hardware and the mode with which the job must continue after a restart."""
        record = self._records.of(self._job)
        fingerprint = self.placement.fingerprint
        count = max(record.slot_count, len(self.placement.slots))
        if (record.fingerprint, record.slot_count, record.mode) != (fingerprint, count, self._faults.mode):
            self._records.update(self._job, fingerprint=fingerprint, slot_count=count, mode=self._faults.mode)

    @property
    def has_session(self) -> bool:
        """Whether a session is open, or is being opened or closed."""
        return self.handle is not None or self._session_lock.locked()

    @property
    def has_fault(self) -> bool:
        return self._faults.error is not None

    async def wait_for_turn(self, *, is_brief: bool = False) -> None:
        await self._queue.wait_for_turn(self._job, self._turn_memory_mb, is_brief=is_brief)

    def pause(self) -> bool:
        """Make a running `work` save a checkpoint and raise WorkPaused. Return whether one is running."""
        if self._is_working and self.handle is not None and not self.is_pausing:
            self.is_pausing = True
            self.handle.session.stop()
        return self._is_working

    def stop(self) -> None:
        """Stop computing permanently after the current unit."""
        self.stopped = True
        if self._is_working and self.handle is not None:
            self.handle.session.stop()

    async def work(self, instalment: Instalment, emit: Callable[[BatchDone], Awaitable[None]]) -> WorkDone:
        """Continue an instalment from its checkpoints, until it is complete or stopped."""

        async def compute(session: WorkSession) -> WorkDone:
            if self.stopped:
                session.stop()
            self._is_working = True
            try:
                done = await session.work(emit, instalment.units)
                if not self.is_pausing:  # Even a complete instalment may have lost its validation to the pause.
                    return done
            except ExecutionFailed as error:  # Before the machine sleeps, a session that is slow to pause is killed.
                if not self.is_pausing or is_device_error(error):
                    raise
            finally:
                self._is_working = False
                self.is_pausing = False
            raise WorkPaused

        if self.handle is None or self.root:
            await self._open(instalment, self._faults.mode)
        self.store_placement()
        return self._keep_root(await self.ask(compute))

    async def repeat(self, instalment: Instalment, units: int) -> WorkDone:
        """Compute only the first units of an instalment, without evaluations."""
        await self._open(instalment, self._faults.mode)
        return self._keep_root(await self.ask(lambda session: session.repeat(units)))

    async def restore(self, instalment: Instalment, stored_claim: StoredClaim) -> None:
        """Make the session hold a claim's states. Other hardware is tried too, since it may give the same bits."""
        claim = stored_claim.claim
        if self.root != claim.root:
            await self._open(instalment, max(stored_claim.mode, min(self._faults.mode, ComputeMode.NO_GRAPHS)), claim)
            if self._keep_root(await self.ask(lambda session: session.repeat(claim.units))).root != claim.root:
                raise NotReproduced("this machine does not reproduce the claimed checkpoints", fix=SAME_HARDWARE)

    async def ask(self, query: Callable[[WorkSession], Awaitable[T]], root: bytes = b"") -> T:
        """Call `query` with the open session, which must hold the states with `root` if that is given."""
        async with self._session_lock:
            if self.handle is None or root not in (b"", self.root):
                raise ExecutionFailed("the job's process has ended")
            try:
                return await query(self.handle.session)
            except ExecutionFailed:
                await self._close()
                raise

    async def close(self) -> None:
        """Free the device once pending calls have finished. The checkpoints stay on disk."""
        async with self._session_lock:
            await self._close()

    def discard_checkpoints(self, is_obsolete: Callable[[int], bool]) -> None:
        """Delete the checkpoints of some instalments. `is_obsolete` gets the units that lie before each."""
        self.compute.discard_checkpoints(
            lambda name: name[:32] == self._job and is_obsolete(int.from_bytes(name[32:], "big"))
        )

    def _keep_root(self, done: WorkDone) -> WorkDone:
        self.root = done.root
        self.reproducible_roots.add(done.root)
        return done

    async def _open(self, instalment: Instalment, mode: ComputeMode, claim: ClaimFile | None = None) -> None:
        contract = self._followed.contract
        data = self._records.data_of(self._job, contract.requester)
        async with self._session_lock:
            await self._close()
            await self._restore_weights()
            sources = contract.requester, *contract.signers
            order = await gather_order(data, self._job, encode_order(instalment.order), sources)
            if isinstance(instalment.order, AnswerOrder) and claim is not None:
                result = await data.view(claim.result, (), job=self._job, max_bytes=claim.result_bytes)
                order = replace(order, claimed_result=bytes(result))
            self.placement = self.place()
            order = replace(
                order, has_jury=bool(contract.terms.min_jury), limits_speed=self._compute_limits.limits_speed
            )
            order = replace(order, job=instalment.checkpoints, placement=self.placement, mode=mode)
            self.handle = await open_session(self._nursery, self._begin_work, order)

    async def _restore_weights(self) -> None:
        """Download the job's hub files again if they are gone, and leave its slots to others meanwhile."""
        weights = self._records.data.weights
        while weights.progress(self._job) is not None:
            self._queue.leases.release(self._job)
            await weights.fetch(self._job, self._records.of(self._job).hub_files)
            await self.wait_for_turn()

    async def _close(self) -> None:
        handle = self.handle
        self.handle = None
        self.root = b""
        if handle is not None:
            with trio.CancelScope(shield=True):
                await handle.close()
