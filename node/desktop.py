"""Gives a provider's GPUs back to their owner at a pause and before sleep, and blocks sleep while there is work."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import trio

from ..executor.sandbox.runner import ProcessRunner
from ..executor.slot_set import SlotSet
from ..protocol.ports.compute import Models
from ..protocol.slots import main_slot
from ..scheduler.node import Node
from ..scheduler.wire.supervision import plain_nursery
from .extension import ServedModels
from .owner.enforcer import RuleEnforcer
from .sleep.inhibitor import SleepInhibitor
from .sleep.watcher import follow_sleep

SLEEP_REASON = "the machine is going to sleep"
# By default, logind waits 5 s for both steps together.
CHECKPOINT_TIMEOUT_S = 3.5
EXIT_TIMEOUT_S = 1.2


@dataclass(frozen=True, slots=True)
class Devices:
    """All that may have a GPU open. `runners` are the slots on this machine."""

    slots: SlotSet
    runners: Sequence[ProcessRunner] = ()
    served: ServedModels | None = None

    @property
    def models(self) -> Models | None:
        return None if self.served is None else self.served.models

    def used_servers(self) -> set[str]:
        """See `ServedModels.used_servers`."""
        return set() if self.served is None else self.served.used_servers()

    def share_with(self, node: Node) -> None:
        """Let the models and the node's jobs take each other's memory into account."""
        if self.served is not None:
            self.served.share_with(node)
        node.kind_context.make_room = self._unload_models

    async def _unload_models(self, slot_names: Sequence[str]) -> None:
        for runner in self.runners:
            if runner.slot.name in slot_names and runner.capacity.models is not None:
                await runner.capacity.models.make_room_for_job()


@dataclass(frozen=True, slots=True)
class Desktop:
    """Connects a running node to its owner's pauses and to the machine's power management."""

    node: Node
    enforcer: RuleEnforcer
    devices: Devices

    async def start(self, nursery: trio.Nursery, *, allow_sleep: bool) -> str:
        """Start the background tasks, and return a warning if the system does not let the node block sleep."""
        nursery.start_soon(self._follow_pauses)
        nursery.start_soon(follow_sleep, self.prepare_for_sleep, self.resume)
        if allow_sleep:
            return ""
        inhibitor = SleepInhibitor("Computing or verifying a job", self.has_work)
        warning = await inhibitor.check_permission()
        nursery.start_soon(inhibitor.run)
        return warning

    async def has_work(self) -> bool:
        """Return whether sleep would hold up a job that could go on now."""
        await trio.lowlevel.checkpoint()
        node = self.node
        if node.worker.has_work or node.juror.active_verifications():
            return True
        weights = node.data.weights
        is_downloading = any(map(weights.progress, weights.reservations))
        if not (is_downloading or node.leaser.active_leases or node.worker.runs or node.queued.jobs):
            return False
        paused_slots = node.juror.capacity.paused_slots
        return any(not slot.failure and slot.name not in paused_slots for slot in node.compute.slots)

    async def prepare_for_sleep(self) -> None:
        """Pause all jobs. One that cannot save its checkpoint in time is killed, and later resumes from its last."""
        self.node.worker.is_sleeping = True
        with trio.move_on_after(CHECKPOINT_TIMEOUT_S):
            await self.enforcer.release_device(SLEEP_REASON)
        self._apply_pauses()
        with trio.move_on_after(EXIT_TIMEOUT_S):
            async with plain_nursery() as nursery:
                for runner in self.devices.runners:
                    nursery.start_soon(runner.block_gpu)
                if self.devices.served is not None:
                    nursery.start_soon(self.devices.served.unload_idle)

    def resume(self) -> None:
        for runner in self.devices.runners:
            runner.unblock_gpu()
        self.enforcer.reclaim_device(SLEEP_REASON)
        self.node.worker.is_sleeping = False

    async def _follow_pauses(self) -> None:
        while True:
            self._apply_pauses()
            await self.node.juror.capacity.changed.wait()

    def _apply_pauses(self) -> None:
        paused_slots = self.node.juror.capacity.paused_slots
        self.devices.slots.set_released(paused_slots)
        if self.devices.served is not None:
            self.devices.served.set_paused(main_slot(self.node.compute.slots).name in paused_slots)
