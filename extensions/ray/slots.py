"""Implements `--ray ADDRESS`, with which a node sells the slots of a Ray cluster instead of its own."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import replace
from functools import partial

from ...executor.local_slots import SlotPlan, open_local_slots
from ...executor.sandbox.runner import ProcessRunner
from ...executor.slot_set import SlotSet
from ...node.config import ProviderConfig
from ...node.extension import RemoteSlots
from ...protocol.errors import LocalError
from ...protocol.limits.shared import MICRO
from .agent_process import agent_arguments
from .cluster_slots import ClusterSlots
from .ray_cluster import ClusterSettings, open_ray_cluster
from .reservation import MachineLimits, RayReservation


class RaySlots(RemoteSlots):
    def open(
        self, config: ProviderConfig, plan: SlotPlan, notify: Callable[[str], None]
    ) -> AbstractAsyncContextManager[tuple[SlotSet, list[ProcessRunner]]]:
        """Open the cluster of --ray. Raises LocalError for an owner's rule that cannot be enforced remotely."""
        assert config.ray is not None
        for flag, value in (("max-temperature", config.owner.max_temperature), ("max-power", config.owner.max_power)):
            if value is not None:
                fix = f"leave out --{flag}, and limit the GPUs on their machines with `nvidia-smi --power-limit`"
                raise LocalError("the sensors of a Ray cluster's machines are not read", field=flag, fix=fix)
        memory_bytes = config.memory and config.memory * MICRO
        if config.owner.max_memory is not None:
            memory_bytes = config.owner.memory_share(memory_bytes or config.owner.max_memory)
        return open_ray_slots(config.ray, notify, plan, memory_bytes)


@asynccontextmanager
async def open_ray_slots(
    address: str, notify: Callable[[str], None], plan: SlotPlan, memory_bytes: int | None = None
) -> AsyncIterator[tuple[SlotSet, list[ProcessRunner]]]:
    """Open a Ray cluster's slots, as `open_local_slots` does for this machine.

    `plan` and the job memory limit `memory_bytes` apply to each machine. The only runner that is yielded is for the
    node's own CPU (see `ClusterSlots`). Raises LocalError if the cluster is unreachable.
    """
    assert plan.scratch is not None
    limits = MachineLimits(plan.device, plan.cpu_slots, plan.threads or 1, memory_bytes)
    settings = ClusterSettings(address, limits, partial(_arguments, plan), plan.scratch, plan.scratch_bytes)
    async with open_local_slots(replace(plan, device="cpu", cpu_slots=None)) as (_, runners):
        slots = ClusterSlots(runners[0])
        async with open_ray_cluster(settings, slots, notify):
            yield slots, runners


def _arguments(plan: SlotPlan, reservation: RayReservation) -> tuple[str, ...]:
    on_gpus = bool(reservation.resources.gpus)
    machine_plan = replace(
        plan,
        device="cuda" if on_gpus else "cpu",
        cpu_slots=None if on_gpus else reservation.slots,
        pinned=False,
        memory_bytes=reservation.job_memory_bytes,
        # An escaped job could run code on the whole cluster, so `auto` requires bubblewrap here.
        sandbox="none" if plan.sandbox == "none" else "bubblewrap",
    )
    return agent_arguments(machine_plan)
