"""The slots of a node whose machines are those of a Ray cluster.

If a machine is lost, its job can only move to an equal slot, which computes the same bits and is shared if need be.
There it continues from a checkpoint that the node has copied, or after the claim replays the states that jurors ask
for. If every equal slot is lost, the node waits up to two minutes. Then its own CPU takes over if it is equal;
otherwise the job starts over or is given up, which after a claim risks its deposit.

If the Ray head is lost, the node stops bidding and leaves its juror pools, finishes open verifications on its own CPU,
and reconnects.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, nullcontext, suppress
from dataclasses import replace

from ...executor.slot_set import SlotRunner, SlotSet
from ...protocol.errors import SlotLost
from ...protocol.ports.compute import Finding, JudgingTask, Order, RevealState, WorkSession
from ...protocol.slots import DeviceSlot
from ...protocol.units import Buffer
from .machine_link import MachineLink
from .messages import MachineStatus
from .remote_sessions import judge_remotely, open_remote_work


class RemoteSlot:
    """A `SlotRunner` on another machine. `reported` is its agent's latest report, with the slot's name there."""

    def __init__(self, link: MachineLink, reported: DeviceSlot, description: dict[str, str], outage: str) -> None:
        self.link = link
        self._name = reported.name
        self.description = description
        self.slot = _on_host(replace(reported, failure=reported.failure or outage), link.host)

    def prepare(self, within_s: float = 0.0) -> None:
        if not within_s:  # An agent stays ready only for its usual idle time.
            self.link.prepare()

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        self.link.discard_checkpoints(is_obsolete)

    def suspend(self, suspended: bool) -> None:
        self.link.suspend(self._name, suspended)

    def set_released(self, is_released: bool) -> None:
        self.link.set_released(self._name, is_released)

    def interrupt(self) -> None:
        self.link.interrupt(self._name)

    def work(self, order: Order, others: Sequence[RemoteSlot] = ()) -> AbstractAsyncContextManager[WorkSession]:
        required_fingerprint = order.placement.fingerprint
        placement = replace(order.placement, slots=tuple(slot._name for slot in (self, *others)))
        fingerprint = (
            required_fingerprint
            if required_fingerprint and self.slot.reproduces(required_fingerprint)
            else self.slot.fingerprint
        )
        return open_remote_work(self.link, replace(order, placement=placement), fingerprint)

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        return await judge_remotely(self.link, order, task, result, show)


class ClusterSlots(SlotSet):
    """The slots of all machines in the cluster, with a local fallback.

    `local` is a CPU runner on the node's own machine and takes no new jobs. It verifies claims while no machine can,
    and takes over a contract that no machine can reproduce. Its checkpoint folder holds the copies of remote
    checkpoints.
    """

    def __init__(self, local: SlotRunner) -> None:
        super().__init__((), lambda: nullcontext(local))
        self._local = local
        self._outage = ""
        self._status = dict[MachineLink, MachineStatus]()
        self._excluded = dict[str, str]()

    def update(self, link: MachineLink, status: MachineStatus | None) -> None:
        """Update a machine's slots from its status, or remove them if `status` is None."""
        if status is None:
            self._status.pop(link, None)
        else:
            self._status[link] = status
        for name in [name for name, runner in self.runners.items() if runner.slot.host == link.host and not status]:
            self.remove(name)
        if status is not None:
            for reported in status.slots:
                self.add(RemoteSlot(link, reported, status.description, self._outage))

    def set_outage(self, reason: str) -> None:
        """Keep all slots from taking new jobs, or end the outage if `reason` is empty. Running jobs continue."""
        if reason != self._outage:
            self._outage = reason
            for link, status in self._status.items():
                self.update(link, status)

    def leave_out(self, host: str, reason: str) -> None:
        """Record why a machine has no slots, for the owner to see. An empty reason removes the entry."""
        self._excluded.pop(host, None)
        if reason:
            self._excluded[host] = reason

    @property
    def slots(self) -> tuple[DeviceSlot, ...]:
        """The remote slots, and an entry for each excluded machine.

        If there are no remote slots, the local runner is listed as out of service. It still verifies the claims that
        the node was selected for.
        """
        remote = super().slots
        outage = self._outage or "no machine of the Ray cluster is usable"
        juror = () if remote else (replace(self._local.slot, name="ray", ram_mb=0, failure=outage),)
        excluded = (
            DeviceSlot("cpu", (), 0, 0, precisions=(), name=host, host=host, failure=reason)
            for host, reason in self._excluded.items()
        )
        return (*remote, *juror, *excluded)

    @property
    def description(self) -> dict[str, str]:
        return super().description if self.runners else self._local.description

    def discard_checkpoints(self, is_obsolete: Callable[[bytes], bool]) -> None:
        super().discard_checkpoints(is_obsolete)
        self._local.discard_checkpoints(is_obsolete)

    def suspend(self, slot: str, suspended: bool) -> None:
        super().suspend(slot, suspended)
        self._local.suspend(suspended)

    def interrupt(self, slot: str) -> None:
        super().interrupt(slot)
        self._local.interrupt()

    @asynccontextmanager
    async def work(self, order: Order) -> AsyncIterator[WorkSession]:
        """Open a session on the order's slots. Raises SlotLost if they are gone and `local` cannot take over."""
        names = order.placement.slots
        fingerprint = order.placement.fingerprint
        opening: AbstractAsyncContextManager[WorkSession]
        if self.runners and all(name in self.runners for name in names):
            opening = super().work(order)
        elif fingerprint and self._local.slot.reproduces(fingerprint):
            opening = self._local.work(order)
        else:
            raise SlotLost("no machine of the Ray cluster can run this job at the moment")
        async with opening as session:
            yield session

    async def judge(self, order: Order, task: JudgingTask, result: Buffer, show: RevealState) -> Finding:
        if self.runners:
            with suppress(SlotLost):
                return await super().judge(order, task, result, show)
        return await self._local.judge(order, task, result, show)


def _on_host(slot: DeviceSlot, host: str) -> DeviceSlot:
    return replace(slot, name=f"{host}/{slot.name}", host=host)
