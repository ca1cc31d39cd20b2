"""Decides which open contract holds a slot. A contract's task waits for its turn, and releases the slot afterwards."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from ....protocol.causes import shortened
from ....protocol.contract.footprint import disk_mb
from ....protocol.errors import LocalError
from ....protocol.limits import trade as limits
from ....protocol.limits.conversation import RESPONSE_GRACE_S
from ....protocol.messages.queue import QueueEnding
from ....protocol.messages.trade import Announce
from ....protocol.slots import DeviceSlot, main_slot
from ....protocol.units import JobId, NodeId, base58
from ...contract.records import ContractStore
from ...contract.watcher import NO_JOB
from ...wire.supervision import supervised
from ..bidding.leases import Group, Lease, Leases, slots_needed
from ..extension import InteractiveWorker
from .queue_store import QueueStore
from .turn_order import Ticket, TurnOrder, WorkingPeriod, always_working

SlotFilter = Callable[[Announce, int, Sequence[DeviceSlot]], Sequence[DeviceSlot]]
"""Returns the slots that could run a job in about the time of its bid once they are free, the best first."""


@dataclass(slots=True)
class JobQueue:
    """The jobs that wait for this node's slots.

    A job that cannot have its slots yet reserves them, so that smaller jobs and buyers without a queue do not pass it.
    """

    records: ContractStore
    leases: Leases
    slots: Callable[[], Sequence[DeviceSlot]]
    pause_reason: Callable[[Group], str]
    suitable_slots: SlotFilter
    is_juror_waiting: Callable[[], bool]  # Whether a verification needs the device.
    interactive: InteractiveWorker | None
    resumes_at_ms: Callable[[str], int | None] = lambda slot: None  # When a slot's pause ends, if that is known.
    working_period: WorkingPeriod = always_working
    is_waiting_for_memory: bool = False  # Whether a ready job only lacks free memory.
    finishing: str = ""  # A pause with this reason holds back only the jobs that have not begun.
    is_restoring: bool = False  # After a restart, new jobs wait until the interrupted ones are back.
    tickets: dict[JobId, Ticket] = field(default_factory=dict)
    store: QueueStore = field(init=False)
    _waiters: dict[JobId, trio.Event] = field(default_factory=dict)
    _jurors_first_until_s: float = math.inf
    _grace_until_s: dict[JobId, float] = field(default_factory=dict)  # By conversation that holds up a job.
    _recheck: trio.CancelScope | None = None

    def __post_init__(self) -> None:
        party = self.records.chain.party
        self.store = QueueStore(party.journal, party.wire.clock)
        self.leases.on_release = self.dispatch

    def is_wanted(self, names: Sequence[str]) -> bool:
        """Return whether a claim or a verification waits for these slots, which takes minutes and not hours."""
        slots = [slot for slot in self.slots() if slot.name in names]
        has_claim = any(ticket.is_brief and self.candidates(ticket, slots)[0] for ticket in self.tickets.values())
        return has_claim or (any(slot.kind == "cuda" for slot in slots) and self.is_juror_waiting())

    def why_paused(self, slots: Sequence[DeviceSlot] = ()) -> str:
        """Return why none of these slots (by default, of all) takes a job, or an empty string if one does."""
        slots = sorted(slots or self.slots(), key=lambda slot: bool(slot.failure))
        reasons = [slot.failure or self.pause_reason((slot,)) for slot in slots]
        return shortened(reasons[0]) if reasons and all(reasons) else ""

    def obstacle(self, ticket: Ticket) -> str:
        """Return what a job waits for besides its turn, or an empty string."""
        if self.is_short_of_memory(ticket):
            return f"other programs leave less than the {ticket.memory_mb} MB of memory that it needs"
        return self.why_paused(self.candidates(ticket, self.slots())[0])

    def is_short_of_memory(self, ticket: Ticket) -> bool:
        return self.lacks_memory(ticket, self.candidates(ticket, self.slots())[0])

    def home_of(self, buyer: NodeId) -> str:
        """Return the name under which a buyer takes turns. A key that the member list lacks is a home of its own."""
        return self.records.chain.party.wire.members.home_of(buyer) or base58(buyer)

    def new_ticket(self, job: JobId, buyer: NodeId, announce: Announce | None, work_ms: int = 0) -> Ticket:
        """Return a ticket behind all present ones, without adding it."""
        arrival = 1 + max((ticket.arrival for ticket in self.tickets.values()), default=0)
        memory_mb = 0 if announce is None else announce.memory_mb
        return Ticket(job, buyer, self.home_of(buyer), arrival, announce, work_ms, announce is None, memory_mb)

    async def wait_for_turn(self, job: JobId, memory_mb: int = 0, *, is_brief: bool = False) -> None:
        """Return when a job holds its slots. A job without a ticket has begun earlier, and goes before all others."""
        while job not in self.leases.by_job:
            if job not in self.tickets:
                self.tickets[job] = self.new_ticket(job, NodeId(self.records.of(job).requester), None)
                self.tickets[job].memory_mb = memory_mb
                self.tickets[job].is_brief = is_brief
            event = self._waiters.setdefault(job, trio.Event())
            try:
                self.dispatch()
                await event.wait()
            finally:
                if not event.is_set():
                    self._stop_waiting(job)
                    self.dispatch()

    def take_now(self, job: JobId) -> None:
        """Lease slots to a job even if they are taken or paused, because its open claim cannot wait."""
        if job not in self.leases.by_job:
            record = self.records.of(job)
            placement = self.leases.place(job, self.slots(), record.fingerprint, record.slot_count)
            self.leases.by_job[job] = Lease(placement.slots, granted_at_ms=self.store.clock.unix_ms())
            self._stop_waiting(job)

    def record_ending(
        self, job: JobId, buyer: NodeId, ending: QueueEnding, reason: str, validation_micro: int | None = None
    ) -> None:
        """Store why this node closes a contract, for a restart and for a buyer that asks later. The first stays."""
        if self.store.ending(job) is not None:
            return
        record = self.records.get(job)
        with suppress(LocalError):  # A full disk must not keep the contract open.
            self.store.save_ending(job, buyer, record.order if record else b"", ending, reason, validation_micro)

    def candidates(self, ticket: Ticket, slots: Sequence[DeviceSlot]) -> tuple[Sequence[DeviceSlot], int]:
        """Return the slots that a job could use, and how many of them it needs."""
        working_slots = [slot for slot in slots if not slot.failure]
        if ticket.is_for_models:
            return [slot for slot in working_slots if slot.name == main_slot(self.slots()).name], 1
        if ticket.announce is not None:
            return self.suitable_slots(ticket.announce, ticket.work_ms, working_slots), slots_needed(ticket.announce)
        record = self.records.of(ticket.job)
        usable_slots = [slot for slot in working_slots if slot.reproduces(record.fingerprint)] or working_slots
        return usable_slots, record.slot_count if self.leases.groups(usable_slots, record.slot_count) else 1

    def dispatch(self) -> None:
        """Give the free slots to the jobs whose turn it is. Call this whenever a slot may have become available."""
        self.leases.reserved.clear()
        self.is_waiting_for_memory = False
        earlier_grace = self._grace_until_s
        self._grace_until_s = {}
        if not self.tickets:
            self._jurors_first_until_s = math.inf
            return
        slots = self.slots()
        open_slots = {slot.name for slot in slots if self.pause_reason((slot,)) in ("", self.finishing)}
        order = TurnOrder(self.tickets.values(), self.store.last_turns)
        while open_slots and (ticket := order.pop(self._is_ready)) is not None:
            if (group := self._best_group(ticket, slots, open_slots)) is None:
                self.is_waiting_for_memory |= self.lacks_memory(ticket, self.candidates(ticket, slots)[0])
                continue
            names = {slot.name for slot in group}
            open_slots -= names
            order.count_turn(ticket)
            if ticket.job in self._waiters and not any(map(self.leases.has_job, group)):
                self._displace_conversations(names, earlier_grace)
            if self._can_start(ticket, group):
                self._grant(ticket, group)
            else:
                self.leases.reserved |= names
        if self._waiters or self.leases.reserved or any(ticket.is_for_models for ticket in self.tickets.values()):
            is_busy = bool(slots) and all(self.leases.has_job(slot) or self.pause_reason((slot,)) for slot in slots)
            self._dispatch_within(limits.TURN_BUSY_RECHECK_S if is_busy else limits.TURN_RECHECK_S)

    def _displace_conversations(self, slots: set[str], earlier_grace: Mapping[JobId, float]) -> None:
        """End the leases of idle conversations at once, and those of responding ones after RESPONSE_GRACE_S."""
        now_s = trio.current_time()
        for job in self.leases.conversations(slots):
            self._grace_until_s[job] = earlier_grace.get(job, now_s + RESPONSE_GRACE_S)
            if self.interactive is not None and self.interactive.give_way(job, now_s >= self._grace_until_s[job]):
                del self.leases.by_job[job]

    def _is_ready(self, ticket: Ticket) -> bool:
        job = ticket.job
        if self.finishing and (ticket.announce is not None or ticket.is_for_models):
            return False
        is_waiting = job in self._waiters or ticket.is_for_models
        return job not in self.leases.by_job and (is_waiting or ticket.is_almost_ready())

    def _best_group(self, ticket: Ticket, slots: Sequence[DeviceSlot], open_slots: set[str]) -> Group | None:
        """Return the slots that a job should take or wait for, or None if later jobs may pass it."""
        candidates, count = self.candidates(ticket, slots)
        candidates = [slot for slot in candidates if slot.name in open_slots]
        fitting_slots = [slot for slot in candidates if self._has_memory(ticket, slot) or self._is_in_use(slot)]
        groups = self.leases.groups(fitting_slots, count)

        def rank(group: Group) -> tuple[int, int, bool, int]:
            job_count = sum(map(self.leases.has_job, group))
            taken_count = sum(bool(self.leases.on(slot)) for slot in group)
            lacks_memory = not all(self._has_memory(ticket, slot) for slot in group)
            return job_count, taken_count, lacks_memory, candidates.index(group[0])

        return min(groups, key=rank, default=None)

    def lacks_memory(self, ticket: Ticket, slots: Sequence[DeviceSlot]) -> bool:
        """Return whether a job could use none of these slots only because other programs hold their memory."""
        return bool(slots) and not any(
            self._has_memory(ticket, slot) or self._is_in_use(slot) or self.pause_reason((slot,)) for slot in slots
        )

    def _has_memory(self, ticket: Ticket, slot: DeviceSlot) -> bool:
        """Return whether a job need not wait for a slot's memory. One that has begun may hold some of it itself."""
        if ticket.announce is not None:
            return ticket.announce.memory_mb <= slot.memory_mb
        return not slot.unshared_memory_mb < ticket.memory_mb <= slot.idle_memory_mb

    def _is_in_use(self, slot: DeviceSlot) -> bool:
        """Return whether this node's own work holds some of a slot's memory."""
        return bool(self.leases.on(slot)) or slot.memory_mb < slot.unshared_memory_mb or self.is_juror_waiting()

    def _can_start(self, ticket: Ticket, group: Group) -> bool:
        if ticket.is_for_models:  # Its conversations run beside those that are there.
            return not (self.is_restoring or self.leases.has_job(group[0]))
        if ticket.job not in self._waiters or not self.leases.is_free(group):
            return False
        # The previous job keeps its memory until the states of its claim are saved.
        if (ticket.announce and self.is_restoring) or not all(self._has_memory(ticket, slot) for slot in group):
            return False
        if group[0].kind == "cuda" and self.is_juror_waiting():  # On a CPU, jurors have memory of their own.
            self._jurors_first_until_s = min(self._jurors_first_until_s, trio.current_time() + limits.JURORS_FIRST_S)
            return trio.current_time() >= self._jurors_first_until_s
        return True

    def _grant(self, ticket: Ticket, group: Group) -> None:
        lease = Lease(tuple(slot.name for slot in group), granted_at_ms=self.store.clock.unix_ms())
        lease.is_for_models = ticket.is_for_models
        if (announce := ticket.announce) is not None:
            lease.memory_mb = announce.memory_mb
            lease.disk_mb = working_disk_mb(announce)
        self.leases.by_job[ticket.job] = lease
        self._jurors_first_until_s = math.inf
        if not ticket.had_turn:
            ticket.had_turn = True
            self.store.count_turn(ticket.home, ticket.job)
        self._stop_waiting(ticket.job)

    def _stop_waiting(self, job: JobId) -> None:
        if (event := self._waiters.pop(job, None)) is not None:
            event.set()
        if job in self.tickets and self.tickets[job].announce is None:
            del self.tickets[job]

    def _dispatch_within(self, delay_s: float) -> None:
        if self._recheck is None:
            self._recheck = trio.CancelScope()
            self.records.chain.party.nursery.start_soon(supervised, NO_JOB, self._dispatch_later, self._recheck)
        self._recheck.deadline = min(self._recheck.deadline, trio.current_time() + delay_s)

    async def _dispatch_later(self, timer: trio.CancelScope) -> None:
        with timer:
            await trio.sleep_forever()
        self._recheck = None
        self.dispatch()


def working_disk_mb(announce: Announce) -> int:
    """Return the disk space that a job needs during its turn, in addition to its data."""
    return disk_mb(announce.kind, 0, announce.state_mb, announce.units, announce.saved_mb or 0)
