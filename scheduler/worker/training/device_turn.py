"""Takes a contract's slots, and gives them back.

Without a queue (`DeviceTurn`), a node bids for a new job as soon as it has computed the last one, whose claims then
share the device. With a queue (`QueuedTurn`), each job has the device to itself, and waits for it like any other.
"""

from __future__ import annotations

from collections.abc import Callable

from ....protocol.contract.accounts import Contract, Terms
from ..queue.queue import JobQueue
from .runner import InstalmentRunner


class DeviceTurn:
    """One contract's hold on its slots. `why_paused` returns why the owner has paused a slot, or an empty string."""

    is_exclusive = False  # Whether no other job can begin beside a claim.
    can_hand_over = True  # Whether a pause ends the contract if its buyer is there to sell the rest.

    @staticmethod
    def memory_to_wait_for(terms: Terms) -> int:
        """Return the free memory without which the contract does not get its slots, in MB."""
        return 0

    def __init__(
        self, contract: Contract, runner: InstalmentRunner, queue: JobQueue, why_paused: Callable[[str], str]
    ) -> None:
        self._job = contract.job
        self._runner = runner
        self._queue = queue
        self._leases = queue.leases
        self._why_paused = why_paused
        self.was_interrupted = False  # The job's duration says nothing about the device's throughput.
        self.is_frozen = False  # An owner's rule has suspended the session's processes.
        self.is_handing_over = False  # The contract is ending, and makes its last claim despite a pause.

    @property
    def slots(self) -> tuple[str, ...]:
        """The names of the slots that the contract holds, or held last."""
        lease = self._leases.by_job.get(self._job)
        return lease.slots if lease is not None and lease.slots else self._runner.placement.slots

    @property
    def pause_reason(self) -> str:
        return next(filter(None, map(self._why_paused, self.slots)), "")

    @property
    def is_paused(self) -> bool:
        return bool(self.pause_reason) and not self.is_handing_over

    @property
    def is_waiting(self) -> bool:
        return self._job in self._queue.tickets

    @property
    def holds_device(self) -> bool:
        return self._runner.has_session or self._job in self._leases.by_job

    @property
    def is_wanted(self) -> bool:
        """Whether another job waits, or the session is on a GPU, whose memory a juror or the owner may need."""
        return bool(self._queue.tickets) or any(slot.kind == "cuda" for slot in self._runner.slots())

    @property
    def is_shared(self) -> bool:
        """Whether a conversation is using the contract's slots too."""
        return bool(self._leases.conversations(self.slots))

    async def take(self, *, for_claim: bool, queues_again: bool) -> None:
        """Wait until the contract may use the device. `queues_again` is for a `QueuedTurn`."""
        if self.is_handing_over and self.pause_reason:
            return
        if self.is_paused:
            await self._step_aside()
        if self.is_paused or not (for_claim or self._job in self._leases.by_job):
            await self._wait(for_claim=for_claim)

    def take_out_of_turn(self) -> None:
        """Use the contract's slots even if they are paused."""

    def end_computing(self) -> None:
        """Let the next job begin, whose bid allows for this session's memory."""
        self.release()

    def rest(self, *, has_more_work: bool) -> None:
        """Free the slots, unless a new job would make this one late."""
        if not has_more_work:
            self.release()

    def release(self) -> None:
        self.was_interrupted = True
        self._leases.release(self._job)

    async def _step_aside(self) -> None:
        await self._runner.close()
        self._leases.by_job.pop(self._job, None)  # Releasing it would let a new job pass this one.

    async def _wait(self, *, for_claim: bool) -> None:
        self.was_interrupted = True
        await self._runner.wait_for_turn(is_brief=for_claim or self.is_handing_over)


class QueuedTurn(DeviceTurn):
    """A contract's hold on its slots at a node that queues jobs."""

    is_exclusive = True
    can_hand_over = False

    @staticmethod
    def memory_to_wait_for(terms: Terms) -> int:
        return terms.memory_mb

    async def take(self, *, for_claim: bool, queues_again: bool) -> None:
        """Wait until the contract holds the device.

        With `queues_again`, slots that it holds go to jurors and earlier jobs first, and their memory is checked anew.
        """
        if self.is_handing_over and self.pause_reason:
            return self.take_out_of_turn()
        if self.is_paused or queues_again:
            await self._step_aside()
        if self.is_paused or self._job not in self._leases.by_job:
            await self._wait(for_claim=for_claim)

    def take_out_of_turn(self) -> None:
        """Lease the contract's slots even if they are paused, so that no other job starts beside its session."""
        names = self._runner.place().slots
        if not any(self._leases.has_job(slot) for slot in self._queue.slots() if slot.name in names):
            self._queue.take_now(self._job)

    def end_computing(self) -> None:
        """Keep the slots for the claim."""

    def rest(self, *, has_more_work: bool) -> None:
        self.release()
