"""Keeps a node registered as a juror in the pools that it can judge. One lock of stake covers them all."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import JurorRegistry, Registration
from ...protocol.contract.draw import JURORS_MIN, capable_jurors
from ...protocol.contract.instructions import CheckIn
from ...protocol.contract.pools import precision_of
from ...protocol.limits import deal as limits
from ...protocol.ports.compute import Compute
from ...protocol.ports.machine import Store
from ...protocol.slots import judging_mb
from ...protocol.units import NodeId
from ..contract.watcher import NO_JOB, ContractWatcher, log
from ..wire.supervision import supervised


def is_dispensable(juror: NodeId, roll: JurorRegistry, slot: int, memory_mb: int) -> bool:
    """Whether every job that a juror could judge finds a worker and a jury without it."""
    return len(capable_jurors(roll, slot + 1, memory_mb, juror)) > JURORS_MIN


@dataclass(slots=True)
class JurorRegistrar:
    """`pools` are those in which a registration is kept up."""

    chain: ContractWatcher
    compute: Compute
    store: Store
    min_jurors: int = JURORS_MIN  # the network's setting
    pools: dict[bytes, trio.CancelScope] = field(default_factory=dict)
    retired: bool = False  # the node shuts down, and registers no more
    _resting: bool = False
    _changed: trio.Event = field(default_factory=trio.Event)

    def want(self, pools: Sequence[bytes]) -> None:
        """Judge in these pools, and leave all others."""
        for gone in self.pools.keys() - {*pools}:
            self.pools.pop(gone).cancel()
            self.chain.party.nursery.start_soon(supervised, NO_JOB, self._check_out, gone)
        for pool in pools:
            self.join(pool)

    def join(self, pool: bytes) -> None:
        """Keep a registration in this pool from now on."""
        if pool not in self.pools and not self.retired:
            self.pools[pool] = trio.CancelScope()
            self.chain.party.nursery.start_soon(self._renew, pool, self.pools[pool])

    def rest(self, resting: bool) -> None:
        """Leave the pools that can do without us while the node is paused, and come back afterwards."""
        if resting != self._resting:
            self._resting = resting
            self._changed.set()
            self._changed = trio.Event()

    async def retire(self) -> None:
        """Register no more. A pool that needs us to seat a jury keeps us until the registration expires, as it would
        after a power cut: the other jurors can still form a majority. Where smaller juries are allowed, an absent
        juror only hinders them."""
        self.retired, pools, self.pools = True, self.pools, {}
        for scope in pools.values():
            scope.cancel()
        with trio.move_on_after(limits.CHECKING_OUT_S):
            for pool in pools:
                await self._check_out(pool, if_dispensable=self.min_jurors >= JURORS_MIN)

    def memory_mb(self, pool: bytes) -> int:
        """Of the largest job that we can judge in a pool right now; 0 if there is none."""
        has_disk = self.store.room() >= limits.JUROR_DISK_LEAST_BYTES
        return judging_mb(self.compute.slots, precision_of(pool)) if has_disk else 0

    async def _read(self, pool: bytes) -> tuple[JurorRegistry, int, Registration | None]:
        """The registry, the slot, and our registration if it counts for later claims."""
        roll = await self.chain.ask(self.chain.party.ledger.roll, pool)
        slot = await self.chain.slot()
        return (
            roll,
            slot,
            next((one for one in roll.places if one.key == self.chain.party.me and one.until > slot), None),
        )

    async def _check_out(self, pool: bytes, *, if_dispensable: bool = False) -> None:
        roll, slot, place = await self._read(pool)
        if place is not None and (not if_dispensable or is_dispensable(place.key, roll, slot, place.memory_mb)):
            await self.chain.send(NO_JOB, CheckIn(pool, 0))

    async def _renew(self, pool: bytes, scope: trio.CancelScope) -> None:
        """The chain is read when the registration is half over, or when what the node can judge has changed."""
        half = self.chain.config.waits.check_in // 2
        with scope:
            while True:
                roll, slot, place = await self._read(pool)
                able_mb = self.memory_mb(pool)
                resting = self._resting
                memory_mb = 0 if resting and is_dispensable(self.chain.party.me, roll, slot, able_mb) else able_mb
                slots_left = place.until - slot - half if place is not None and memory_mb else half
                pause_s = slots_left * self.chain.slot_s
                if memory_mb != (place.memory_mb if place is not None else 0) or slots_left <= 0:
                    if not able_mb:
                        log.warning("leaving a juror pool: the disk is full, or no device has memory to verify")
                    has_landed = await self.chain.send(NO_JOB, CheckIn(pool, memory_mb))
                    pause_s = half * self.chain.slot_s if has_landed else limits.CHECK_IN_AGAIN_S
                await self._wait_for_change(pool, able_mb, resting, max(1.0, pause_s))

    async def _wait_for_change(self, pool: bytes, able_mb: int, resting: bool, most_s: float) -> None:
        """The wall clock counts too, since the monotonic one stands still while the machine sleeps."""
        clock = self.chain.party.wire.clock
        until_ms = clock.unix_ms() + round(1_000 * most_s)
        with trio.move_on_after(most_s):
            while (self.memory_mb(pool), self._resting) == (able_mb, resting) and clock.unix_ms() < until_ms:
                with trio.move_on_after(limits.CAPABILITY_CHECK_S):
                    await self._changed.wait()
