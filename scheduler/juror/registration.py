"""Keeps a node registered as a juror in the pools that it can judge and afford.

Each registration locks stake, also for days after the node has left the pool. A node therefore keeps the registrations
that it has on the chain, and adds another one only while enough stake stays free for its own deposits. Where the
stake cannot grow, the last one that it covers waits for a model or a job that needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.contract.accounts import JurorRegistry, Registration
from ...protocol.contract.draw import JURORS_MIN, capable_jurors
from ...protocol.contract.instructions import CheckIn
from ...protocol.contract.pools import PROGRAM_POOLS, precision_of
from ...protocol.limits import deal as limits
from ...protocol.limits.trade import INSTALMENT_S
from ...protocol.ports.compute import Compute
from ...protocol.ports.machine import Store
from ...protocol.slots import judging_mb
from ...protocol.units import NodeId, format_cyx
from ..contract.stake import StakeKeeper
from ..contract.watcher import NO_JOB, ContractWatcher, log
from ..wire.supervision import supervised

REGISTRATIONS_MAX = 8  # of one key: the Solana program has room for no more
FIRST_REGISTRATIONS = 2  # that the default stake pays for, whatever the node's price


def affordable(wanted: Sequence[bytes], held: Collection[bytes], elsewhere: int, most: int) -> list[bytes]:
    """The pools to judge in, of those `wanted` in order of priority. The first one and those `held` always count.
    `elsewhere` registrations are locked in other pools, and the stake allows `most` in all."""
    chosen = [pool for pool in wanted if pool == wanted[0] or pool in held]
    room = min(most, REGISTRATIONS_MAX) - elsewhere - len(chosen)
    return chosen + [pool for pool in wanted if pool not in chosen][: max(0, room)]


def is_dispensable(juror: NodeId, roll: JurorRegistry, slot: int, memory_mb: int) -> bool:
    """Whether every job that a juror could judge finds a worker and a jury without it."""
    return len(capable_jurors(roll, slot + 1, memory_mb, juror)) > JURORS_MIN


def most_registrations(stake: int, each: int, reserve: int) -> int:
    """How many a stake allows. The first two leave as much free as one locks; further ones leave the `reserve`."""
    return max(min(FIRST_REGISTRATIONS, stake // each - 1), (stake - reserve) // each)


@dataclass(slots=True)
class JurorRegistrar:
    """`pools` are those in which a registration is kept up. `rate_micro_per_s` is 0 for a node that never bids."""

    chain: ContractWatcher
    compute: Compute
    store: Store
    keeper: StakeKeeper
    rate_micro_per_s: int
    min_jurors: int = JURORS_MIN  # the network's setting
    keeps_spare: bool = False  # one registration is made only on demand
    promised_stake: Callable[[], int] = lambda: 0  # for the deposits of the node's jobs
    pools: dict[bytes, trio.CancelScope] = field(default_factory=dict)
    retired: bool = False  # the node shuts down, and registers no more
    unaffordable: dict[bytes, str] = field(default_factory=dict)  # the names of pools that the stake does not cover
    _wanted: Sequence[bytes] = ()
    _demanded: set[bytes] = field(default_factory=set)  # pools in which a job was announced
    _joined: dict[bytes, trio.Event] = field(default_factory=dict)  # set after the first try to register
    _resting: bool = False
    _changed: trio.Event = field(default_factory=trio.Event)
    _choosing: trio.Lock = field(default_factory=trio.Lock)

    def want(self, pools: Sequence[bytes]) -> None:
        """Judge in these pools, the most important first, as far as the stake allows; and leave all others."""
        self._wanted, nursery = pools, self.chain.party.nursery
        for gone in self.pools.keys() - {*pools}:
            self.pools.pop(gone).cancel()
            nursery.start_soon(supervised, NO_JOB, self._check_out, gone)
        for first in pools[:1]:  # whatever the stake
            self.join(first)
        nursery.start_soon(supervised, NO_JOB, self._choose)

    def join(self, pool: bytes) -> None:
        """Keep a registration in this pool from now on."""
        if pool not in self.pools and not self.retired:
            self.pools[pool], self._joined[pool] = trio.CancelScope(), trio.Event()
            self.chain.party.nursery.start_soon(self._renew, pool, self.pools[pool])

    async def register_for_job(self, pool: bytes) -> bool:
        """Spend the spare registration on the pool of an announced job. Returns whether it did."""
        if not self.keeps_spare or pool in self.pools or pool in self._demanded:
            return False
        self._demanded.add(pool)
        await self._choose()
        if pool in self.pools:
            with trio.move_on_after(limits.REGISTERED_WITHIN_S):
                await self._joined[pool].wait()
        return pool in self.pools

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

    async def watch_stake(self) -> None:
        """Join the pools that were unaffordable, once there is money for them."""
        ledger, before = self.chain.party.ledger, (0, 0)
        while True:
            await trio.sleep(limits.STAKE_AGAIN_S)
            if self.unaffordable:
                purse, wallet = (
                    await self.chain.ask(ledger.purse, ledger.signer),
                    await self.chain.ask(ledger.wallet, ledger.signer),
                )
                owned = (0, 0) if purse is None else (purse.stake, purse.balance + wallet.micro_cyx)
                if owned != before or self.keeper.grows:
                    await self._choose()
                before = owned

    async def _choose(self) -> None:
        async with self._choosing:
            wanted, told, self.unaffordable = self._wanted, self.unaffordable, {}
            if self.pools.keys() >= {*wanted}:
                return
            chosen, has_spare, needed = await self._affordable(wanted)
            for pool in (pool for pool in wanted if pool in self._wanted):
                if pool in chosen:
                    self.join(pool)
                if pool in chosen or has_spare:
                    continue
                name = self.unaffordable[pool] = PROGRAM_POOLS[pool].name if pool in PROGRAM_POOLS else pool.hex()[:16]
                if pool not in told:
                    fix = (
                        f"raise --stake to {format_cyx(needed)} CYX, or add the difference with `cyxnode wallet stake`"
                    )
                    log.warning("not enough stake to register as a juror in another pool", pool=name, fix=fix)

    async def _affordable(self, wanted: Sequence[bytes]) -> tuple[list[bytes], bool, int]:
        """By what the chain shows, after staking more if we can. Also whether a job could still get its pool a
        registration, and the stake that all of `wanted` would need."""
        chain, party, each = self.chain, self.chain.party, self.chain.config.place_stake
        slot, purse = await chain.slot(), await chain.ask(party.ledger.purse, party.me)
        kept_from, on_chain = slot - chain.config.waits.place_kept, set[bytes]()
        for pool in wanted:
            roll = await chain.ask(party.ledger.roll, pool)
            if any(place.key == party.me and place.until >= kept_from for place in roll.places):
                on_chain.add(pool)
        held = {*on_chain, *self.pools}  # some may still be on their way there
        if not each or purse is None:
            return affordable(wanted, held, 0, 0 if each else REGISTRATIONS_MAX), False, 0
        elsewhere = max(0, (purse.stake - purse.at_risk - purse.free_stake) // each - len(on_chain))
        reserve, count = max(each, self.usual_deposits), min(REGISTRATIONS_MAX, elsewhere + len(wanted))
        most = most_registrations(purse.stake, each, reserve)
        for more in range(count, most, -1):
            if await self.keeper.raise_to(more * each + reserve):
                most = more
                break
        needed = count * each + reserve
        if not self.keeps_spare:
            return affordable(wanted, held, elsewhere, most), False, needed
        bids = self.rate_micro_per_s > 0  # else it hears of no jobs, and its reserve for deposits is the spare
        most = min(most + (not bids), (purse.stake - self.promised_stake()) // each, REGISTRATIONS_MAX)
        due = [pool for pool in wanted if pool in {wanted[0], *held, *self._demanded} or pool not in PROGRAM_POOLS]
        chosen = affordable(wanted, affordable(due, held, elsewhere, most), elsewhere, most - 1)
        return chosen, bids and elsewhere + len(chosen) < most, needed

    @property
    def usual_deposits(self) -> int:
        """What a full instalment on each slot would lock."""
        price = self.rate_micro_per_s * INSTALMENT_S * len(self.compute.slots)
        return price * limits.USUAL_DEPOSIT_PERCENT // (100 * self.chain.config.deposit_divisor)

    async def _read(self, pool: bytes) -> tuple[JurorRegistry, int, Registration | None]:
        """The registry, the slot, and our registration if it counts for later claims."""
        roll, slot = await self.chain.ask(self.chain.party.ledger.roll, pool), await self.chain.slot()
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
                able_mb, resting = self.memory_mb(pool), self._resting
                memory_mb = 0 if resting and is_dispensable(self.chain.party.me, roll, slot, able_mb) else able_mb
                slots_left = place.until - slot - half if place is not None and memory_mb else half
                pause_s = slots_left * self.chain.slot_s
                if memory_mb != (place.memory_mb if place is not None else 0) or slots_left <= 0:
                    if not able_mb:
                        log.warning("leaving a juror pool: the disk is full, or no device has memory to verify")
                    has_landed = await self.chain.send(NO_JOB, CheckIn(pool, memory_mb))
                    pause_s = half * self.chain.slot_s if has_landed else limits.CHECK_IN_AGAIN_S
                self._joined[pool].set()
                await self._wait_for_change(pool, able_mb, resting, max(1.0, pause_s))

    async def _wait_for_change(self, pool: bytes, able_mb: int, resting: bool, most_s: float) -> None:
        """The wall clock counts too, since the monotonic one stands still while the machine sleeps."""
        clock = self.chain.party.wire.clock
        until_ms = clock.unix_ms() + round(1_000 * most_s)
        with trio.move_on_after(most_s):
            while (self.memory_mb(pool), self._resting) == (able_mb, resting) and clock.unix_ms() < until_ms:
                with trio.move_on_after(limits.CAPABILITY_CHECK_S):
                    await self._changed.wait()
