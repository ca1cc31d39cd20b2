"""Keeps a node registered as a juror in every pool that it can verify. A single stake lock covers all pools."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

import trio

from ...protocol.contract.accounts import JurorRegistry, Registration
from ...protocol.contract.draw import JURORS_MIN, capable_jurors
from ...protocol.contract.instructions import CheckIn
from ...protocol.errors import ChainRejected
from ...protocol.limits import deal as limits
from ...protocol.ports.machine import Store
from ...protocol.units import NodeId
from ..contract.watcher import NO_JOB, ContractWatcher, log
from ..wire.supervision import supervised
from .capacity import JudgingCapacity


def is_dispensable(juror: NodeId, registry: JurorRegistry, slot: int, memory_mb: int) -> bool:
    """Return whether every job that this juror could verify would find a worker and a jury without it."""
    return len(capable_jurors(registry, slot + 1, memory_mb, juror)) > JURORS_MIN


def renewal_plan(lifetime_slots: int) -> tuple[int, float]:
    """Return the slots between two renewals of a registration, and the seconds until a failed one is retried."""
    if lifetime_slots <= limits.SHORT_REGISTRATION_SLOTS:
        return lifetime_slots // 3, limits.SHORT_CHECK_IN_RETRY_S
    return lifetime_slots // 2, limits.CHECK_IN_RETRY_S


def is_worth_updating(registered_mb: int, memory_mb: int) -> bool:
    """Return whether a change of memory is worth a transaction. Any loss is, or claims would wait for this juror."""
    return not registered_mb <= memory_mb <= limits.MEMORY_RISE_MIN * registered_mb


@dataclass(slots=True)
class JurorRegistrar:
    """Creates, renews and withdraws a node's juror registrations. `pools` holds each pool's renewal task."""

    chain: ContractWatcher
    capacity: JudgingCapacity
    store: Store
    min_jurors: int = JURORS_MIN  # the network's setting
    needs_update: Callable[[], bool] = lambda: False  # whether the network speaks a newer protocol than this node
    pools: dict[bytes, trio.CancelScope] = field(default_factory=dict)
    retired: bool = False  # the node shuts down, and registers no more
    refusals: dict[bytes, str] = field(default_factory=dict)  # why the chain has rejected a registration, by pool
    _routine: dict[bytes, tuple[int, float]] = field(default_factory=dict)
    """The short registrations that are renewed together, each with its memory and the time of its last renewal."""
    _routine_lock: trio.Lock = field(default_factory=trio.Lock)
    _is_paused: bool = False
    _changed: trio.Event = field(default_factory=trio.Event)

    def set_pools(self, pools: Sequence[bytes]) -> None:
        """Register in these pools, and leave all others."""
        for old_pool in self.pools.keys() - {*pools}:
            self.pools.pop(old_pool).cancel()
            self.refusals.pop(old_pool, None)
            self.chain.party.nursery.start_soon(supervised, NO_JOB, self._deregister, old_pool)
        for pool in pools:
            self.join(pool)

    def join(self, pool: bytes) -> None:
        """Keep a registration in this pool from now on."""
        if pool not in self.pools and not self.retired:
            self.pools[pool] = trio.CancelScope()
            self.chain.party.nursery.start_soon(self._renew, pool, self.pools[pool])

    def set_paused(self, is_paused: bool) -> None:
        """Leave the pools that can do without us while the node is paused, and come back afterwards."""
        if is_paused != self._is_paused:
            self._is_paused = is_paused
            self._changed.set()
            self._changed = trio.Event()

    async def retire(self) -> None:
        """Stop renewing registrations, and withdraw them where possible.

        If a pool needs this node to fill a jury, the registration is left to expire as after a power cut, since the
        other jurors can still form a majority. Where smaller juries are allowed, an absent juror is only a hindrance,
        so the node always withdraws.
        """
        self.retired = True
        pools = self.pools
        self.pools = {}
        for scope in pools.values():
            scope.cancel()
        with trio.move_on_after(limits.CHECKING_OUT_S):
            for pool in pools:
                await self._deregister(pool, if_dispensable=self.min_jurors >= JURORS_MIN)

    def memory_mb(self, pool: bytes) -> int:
        """Return the memory of the largest job that this node can verify in a pool now, or 0 if there is none."""
        has_disk = self.store.room() >= limits.JUROR_DISK_MIN_BYTES
        return self.capacity.memory_mb(pool) if has_disk and not self.needs_update() else 0

    async def _read(self, pool: bytes) -> tuple[JurorRegistry, int, Registration | None]:
        """Return the registry, the current slot, and our registration if it is valid beyond that slot."""
        registry = await self.chain.ask(self.chain.party.ledger.roll, pool)
        slot = await self.chain.slot()
        return (
            registry,
            slot,
            next((entry for entry in registry.places if entry.key == self.chain.party.me and entry.until > slot), None),
        )

    async def _deregister(self, pool: bytes, *, if_dispensable: bool = False) -> None:
        async with self._routine_lock:  # A renewal that is under way may still include this pool.
            registry, slot, registration = await self._read(pool)
        if registration is not None and (
            not if_dispensable or is_dispensable(registration.key, registry, slot, registration.memory_mb)
        ):
            await self.chain.send(NO_JOB, CheckIn(pool, 0))

    async def _renew(self, pool: bytes, scope: trio.CancelScope) -> None:
        """Renew a registration well before it expires, and when the node's capacity changes."""
        lifetime_slots = self.chain.config.waits.check_in
        with scope:
            while True:
                registry, slot, registration = await self._read(pool)
                capacity_mb = self.memory_mb(pool)
                is_paused = self._is_paused
                memory_mb = (
                    0 if is_paused and is_dispensable(self.chain.party.me, registry, slot, capacity_mb) else capacity_mb
                )
                renewal_slots, retry_s = renewal_plan(lifetime_slots)
                slots_left = renewal_slots
                if registration is not None and memory_mb:
                    slots_left += registration.until - lifetime_slots - slot
                delay_s = slots_left * self.chain.slot_s
                if (
                    is_worth_updating(registration.memory_mb if registration is not None else 0, memory_mb)
                    or slots_left <= 0
                ):
                    if not capacity_mb and not is_paused:
                        cause = "the disk is full, or no device has memory to verify"
                        log.warning(
                            f"leaving a juror pool: {'cyxnode needs an update' if self.needs_update() else cause}"
                        )
                    delay_s = retry_s
                    if await self.chain.send(
                        NO_JOB, CheckIn(pool, memory_mb), on_rejected=partial(self._note_refusal, pool)
                    ):
                        self.refusals.pop(pool, None)
                        lifetime_slots = await self._lifetime_slots(pool, registration) or lifetime_slots
                        delay_s = renewal_plan(lifetime_slots)[0] * self.chain.slot_s
                        if memory_mb and not is_paused and lifetime_slots <= limits.SHORT_REGISTRATION_SLOTS:
                            await self._renew_routinely(pool, memory_mb, max(1.0, delay_s))
                            delay_s = renewal_plan(lifetime_slots)[1]
                await self._wait_for_change(partial(self.memory_mb, pool), capacity_mb, is_paused, max(1.0, delay_s))

    def _note_refusal(self, pool: bytes, error: ChainRejected) -> None:
        if str(error) not in self.refusals.values():
            log.warning("the chain refuses this node as a juror", cause=str(error))
        self.refusals[pool] = str(error)

    async def _renew_routinely(self, pool: bytes, memory_mb: int, interval_s: float) -> None:
        """Renew a short registration until the node can no longer verify, it pauses, or a transaction fails.

        These renewals are much of an idle node's traffic. So the pool that is due first takes the others along, and a
        change of memory only brings the next renewal forward.
        """
        self._routine[pool] = memory_mb, trio.current_time()
        try:
            while True:
                _, renewed_at_s = self._routine[pool]
                remaining_s = max(0.0, renewed_at_s + interval_s - trio.current_time())
                await self._wait_for_change(
                    partial(self._memory_to_renew, pool), self._routine[pool][0], False, remaining_s
                )
                async with self._routine_lock:
                    if self._is_paused or not self.memory_mb(pool):
                        return
                    if self._routine[pool][1] == renewed_at_s and not await self._renew_oldest():
                        return
        finally:
            del self._routine[pool]

    async def _renew_oldest(self) -> bool:
        pools = sorted(self._routine, key=lambda pool: self._routine[pool][1])[: limits.CHECK_INS_MAX]
        memory_mb = {pool: self._memory_to_renew(pool) for pool in pools}
        if not await self.chain.send(NO_JOB, *(CheckIn(pool, memory_mb[pool]) for pool in pools)):
            return False
        for pool in self._routine.keys() & pools:
            self._routine[pool] = memory_mb[pool], trio.current_time()
        return True

    def _memory_to_renew(self, pool: bytes) -> int:
        registered_mb, _ = self._routine[pool]
        memory_mb = self.memory_mb(pool)
        return memory_mb if is_worth_updating(registered_mb, memory_mb) else registered_mb

    async def _lifetime_slots(self, pool: bytes, previous: Registration | None) -> int:
        """Return how long the registration that replaced `previous` lasts, or 0 if the chain shows none.

        An upgrade of a private chain shortens registrations while its nodes keep running with the earlier settings.
        """
        _, slot, registration = await self._read(pool)
        return 0 if registration is None or registration == previous else registration.until - slot

    async def _wait_for_change(
        self, read_mb: Callable[[], int], capacity_mb: int, is_paused: bool, timeout_s: float
    ) -> None:
        """Wait until the node's capacity or paused state changes, for at most `timeout_s`.

        The wall clock is checked too, because the monotonic clock stops while the machine is suspended.
        """
        clock = self.chain.party.wire.clock
        until_ms = clock.unix_ms() + round(1_000 * timeout_s)
        with trio.move_on_after(timeout_s):
            while (read_mb(), self._is_paused) == (capacity_mb, is_paused) and clock.unix_ms() < until_ms:
                with trio.move_on_after(limits.CAPABILITY_CHECK_S):
                    await self._changed.wait()
