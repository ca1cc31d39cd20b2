"""Keeps a node connected to a Ray cluster, with an agent on each machine that has free resources."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio

from ...protocol.errors import LocalError, SlotLost, TransientError
from ...scheduler.wire.supervision import plain_nursery
from .cluster_slots import ClusterSlots
from .control import AgentFailed, MachineList, OpenAgentStream, StartAgent
from .driver_process import DriverProcess, open_driver
from .limits import CONNECT_MAX_S, HEARTBEAT_S, ORPHANED_S, RECONNECT_S, RETRY_S, SILENCE_MAX_S, STRAGGLERS_S
from .machine_link import MachineLink
from .messages import MachineStatus
from .reservation import ClusterMachine, MachineLimits, RayReservation, offers_compute, reserve


@dataclass(frozen=True, slots=True)
class ClusterSettings:
    address: str
    limits: MachineLimits
    agent_arguments: Callable[[RayReservation], tuple[str, ...]]  # for Python on a machine
    scratch: Path  # the node's folder for checkpoints
    scratch_bytes: int | None = None


@dataclass(slots=True)
class _Member:
    """The node's state for one machine, kept for as long as Ray lists it."""

    host: str
    machine: ClusterMachine
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    is_working: bool = False
    reason: str = ""  # why it has no slots, as last reported to the owner
    agent_failure: str = ""  # the driver's explanation, which says more than a closed stream


class RayCluster:
    """Starts and supervises the agents of a cluster. `on_message` receives a line for the owner at each change."""

    def __init__(self, settings: ClusterSettings, slots: ClusterSlots, on_message: Callable[[str], None]) -> None:
        self._settings = settings
        self._slots = slots
        self._on_message = on_message
        self._members = dict[str, _Member]()
        self._outage = ""
        self._connected = trio.Event()

    async def run(self) -> None:
        """Stay connected until cancelled. Raises LocalError if the first connection fails; later ones are retried."""
        address = self._settings.address
        while True:
            try:
                async with open_driver(address) as driver, plain_nursery() as nursery:
                    await self._follow(driver, nursery)
            except TransientError as error:
                if not self._connected.is_set():
                    head = "HEAD:6379" if address == "auto" else address
                    fix = f"check `ray status`; join this machine with `ray start --address {head} --num-cpus 0`"
                    raise LocalError(f"cannot connect to {address}: {error}", field="ray", fix=fix) from None
                self._set_outage(str(error))
            await trio.sleep(RECONNECT_S)

    async def wait_for_machines(self) -> None:
        """Wait until each machine has slots or is excluded, but at most STRAGGLERS_S once the first has slots."""
        await self._connected.wait()
        with trio.CancelScope() as timeout:
            while not all(member.is_working or member.reason for member in self._members.values()):
                if self._slots.runners:
                    timeout.deadline = min(timeout.deadline, trio.current_time() + STRAGGLERS_S)
                await trio.sleep(0.1)

    async def _follow(self, driver: DriverProcess, nursery: trio.Nursery) -> None:
        """Handle the driver's events. Raises TransientError when the driver has to be replaced."""
        self._members = {}
        deadline = trio.current_time() + CONNECT_MAX_S
        while trio.current_time() < deadline:
            with trio.move_on_after(SILENCE_MAX_S) as timeout:
                match await driver.next_event():
                    case MachineList(machines):
                        deadline = trio.current_time() + ORPHANED_S
                        self._set_outage("")
                        self._update_members(machines, driver, nursery)
                        self._connected.set()
                    case AgentFailed(machine, reason) if machine in self._members:
                        self._members[machine].agent_failure = reason
            if timeout.cancelled_caught and self._connected.is_set():
                self._set_outage("the Ray head does not answer")
        raise TransientError("Ray does not answer, or no raylet of this cluster runs on this machine")

    def _set_outage(self, cause: str) -> None:
        address = self._settings.address
        if cause and not self._outage:
            self._on_message(f"lost the Ray cluster at {address}: {cause}; no bids until it has reconnected")
        elif self._outage and not cause:
            self._on_message(f"reconnected to the Ray cluster at {address}")
        self._outage = cause
        self._slots.set_outage(cause and f"the Ray cluster at {address} is unreachable")

    def _update_members(
        self, machines: tuple[ClusterMachine, ...], driver: DriverProcess, nursery: trio.Nursery
    ) -> None:
        live = {machine.id: machine for machine in machines if offers_compute(machine, self._settings.limits)}
        for machine_id in self._members.keys() - live.keys():
            member = self._members.pop(machine_id)
            member.scope.cancel()
            self._on_message(f"machine {member.host} has left the Ray cluster")
        hosts = [machine.hostname for machine in live.values()]
        for machine in live.values():
            if machine.id not in self._members:
                host = machine.hostname + (f"-{machine.id[:6]}" if hosts.count(machine.hostname) > 1 else "")
                self._members[machine.id] = _Member(host, machine)
                nursery.start_soon(self._supervise_agent, self._members[machine.id], driver)
            self._members[machine.id].machine = machine

    async def _supervise_agent(self, member: _Member, driver: DriverProcess) -> None:
        backoff_s = RETRY_S[0]
        try:
            with member.scope:
                while True:
                    reservation = reserve(member.machine, self._settings.limits)
                    if isinstance(reservation, str):
                        self._leave_out(member, reservation)
                        await trio.sleep(HEARTBEAT_S)
                        continue
                    began_s = trio.current_time()
                    self._leave_out(member, await self._run_agent(member, reservation, driver))
                    backoff_s = RETRY_S[0] if trio.current_time() - began_s > RETRY_S[1] else backoff_s
                    await trio.sleep(backoff_s)
                    backoff_s = min(2 * backoff_s, RETRY_S[1])
        finally:
            self._slots.leave_out(member.host, "")

    async def _run_agent(self, member: _Member, reservation: RayReservation, driver: DriverProcess) -> str:
        """Run an agent on a machine, and return the reason why it ended or did not start."""
        settings = self._settings
        machine = member.machine.id

        def on_status(link: MachineLink, status: MachineStatus | None) -> None:
            self._slots.update(link, status)
            if status is not None and not member.is_working:
                self._leave_out(member, "")
                self._on_message(f"machine {member.host} adds {', '.join(slot.name for slot in status.slots)}")
            member.is_working = status is not None

        connect = partial(driver.connect, OpenAgentStream(machine))
        member.agent_failure = ""
        link = MachineLink(member.host, connect, on_status, settings.scratch, settings.scratch_bytes)
        start = StartAgent(machine, reservation.resources, settings.agent_arguments(reservation))
        try:
            await link.run(await driver.connect(start))
        except SlotLost as error:
            return str(error)
        await trio.sleep(HEARTBEAT_S / 4)  # the driver's reason may still be on its way
        return member.agent_failure or link.lost

    def _leave_out(self, member: _Member, reason: str) -> None:
        if reason and reason != member.reason:
            self._on_message(f"machine {member.host} is left out: {reason}")
        member.reason = reason
        self._slots.leave_out(member.host, reason)


@asynccontextmanager
async def open_ray_cluster(
    settings: ClusterSettings, slots: ClusterSlots, on_message: Callable[[str], None]
) -> AsyncIterator[None]:
    """Fill `slots` while the context is open. Raises LocalError when the cluster cannot be reached."""
    cluster = RayCluster(settings, slots, on_message)
    async with plain_nursery() as nursery:
        nursery.start_soon(cluster.run)
        await cluster.wait_for_machines()
        yield
        nursery.cancel_scope.cancel()
