"""A node on the network: its ports, and its services joined. It sells, works, and judges under one key."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import structlog
import trio

from .. import __version__
from ..protocol.contract.accounts import Contract
from ..protocol.contract.pools import PROGRAM_POOLS, ProgramPool, precision_of
from ..protocol.contract.statements import model_pool
from ..protocol.envelope.envelope import Opener, open_any
from ..protocol.envelope.identity import KeyPair
from ..protocol.limits.compute import MODELS_OFFERED_MAX, OFFERS_LOOK_S
from ..protocol.limits.presence import CELL_LINGER_S
from ..protocol.limits.shared import MICRO
from ..protocol.limits.trade import REFERENCE_MFLOP_PER_S, ROLL_LEAST, UPLINK_DEFAULT_BYTES_PER_S
from ..protocol.messages.fields import COUNT_MAX
from ..protocol.messages.presence import Capability
from ..protocol.order import ConversationOrder, decode_order
from ..protocol.ports.compute import Compute, Models, Order, WorkSession
from ..protocol.ports.hub import WeightHub
from ..protocol.ports.ledger import Ledger
from ..protocol.ports.machine import Clock, Journal, Randomness, Store
from ..protocol.ports.programs import Programs, SingleProgram
from ..protocol.ports.transport import Transport
from ..protocol.precision import PRECISIONS
from ..protocol.slots import SlotStatus, device_text, judging_mb, main_slot
from ..protocol.units import JobId, NodeId, base58
from .conversation.worker import ConversationWorker, kept_talks, open_worker
from .data.hub import HubFetcher
from .data.service import DataService
from .deal.cases import Cases
from .deal.juror import Juror
from .deal.office import NO_JOB, Office, Tell, open_office, write_down
from .deal.registration import choose_pools
from .job.bookkeeper import Bookkeeper
from .job.purse import fill_purse
from .peers.known import KnownPeers
from .peers.service import PresenceService
from .sale.floor import Floor
from .sale.leases import Group
from .sale.pace import Pace
from .sale.quoting import Offer
from .sale.selling import Selling
from .sale.shop import Shop
from .wire.party import Party
from .wire.supervision import plain_nursery, supervised
from .wire.wire import Wire
from .workshop.worker import Worker

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Ports:
    """The world as one party sees it."""

    key: KeyPair
    transport: Transport
    ledger: Ledger
    store: Store
    journal: Journal
    clock: Clock
    randomness: Randomness
    opener: Opener = open_any  # opens envelopes; simulated nodes share the work
    hubs: tuple[WeightHub, ...] = ()  # from which frozen weights may be downloaded, in this order
    programs: Programs = field(default_factory=SingleProgram)

    async def office(self, nursery: trio.Nursery, tell: Tell = write_down) -> Office:
        """On the network whose chain this is."""
        await self.ledger.resume(self.journal)
        wire = Wire(self.transport, self.key, (await self.ledger.config()).genesis, self.clock, self.opener)
        party = Party(wire, self.ledger, self.journal, self.randomness, nursery, programs=self.programs)
        return await open_office(party, DataService(wire, self.store, HubFetcher(self.hubs)), tell)


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """What the operator chose. Money in micro-CYX."""

    bootstrap: tuple[str, ...] = ()
    region: str = ""
    rate_micro_per_s: int = 20_000
    mflop_per_s: int = REFERENCE_MFLOP_PER_S  # at trainings, until the machine has measured itself
    stake: int = 300 * MICRO  # a place on a Roll binds 100 CYX; the rest covers what the node works for at a time
    provider: bool = True  # it works for others, and does not only judge
    judges_least: int = ROLL_LEAST
    uplink_bytes_per_s: int = 0  # 0: the operator has not said
    checkpoints_bytes: int = 0  # of disk, for all slots together; 0: no limit


@dataclass(slots=True)
class _Attended:
    """A pool that a node sells in. `judges` is set once it is to be a juror there, too."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    judges: trio.Event = field(default_factory=trio.Event)
    warned: bool = False


class Node:
    """The services of one key that sells, works and judges. `talker` is there where models are served."""

    def __init__(
        self, office: Office, compute: Compute, settings: NodeSettings, talker: ConversationWorker | None
    ) -> None:
        party, cases = office.party, Cases(office)
        self.party, self.compute, self.settings, self.talker = party, compute, settings, talker
        self.away = ""  # why it takes no work; empty while it does
        self.paused: Mapping[str, str] = {}  # the same for single slots, by name
        self.juror = Juror(office, cases, compute, settings.rate_micro_per_s, settings.judges_least)
        pace = Pace(party.journal, party.wire.clock, settings.mflop_per_s, main_slot(compute.slots).kind)
        self.shop = Shop(party, compute, self._offer, pace, settings.judges_least)
        self.worker = Worker(office, cases, compute, self.shop.leave, self.shop.leases)
        self.selling = Selling(self.shop, Floor(party), office.data, self._engage)
        kept, roll = KnownPeers(party.journal, party.wire.clock), partial(growth, party.ledger)
        self.presence = PresenceService(party.wire, party.randomness, settings.bootstrap, self._capability, roll, kept)
        self._attended, self._registering = dict[bytes, _Attended](), trio.Lock()
        for service in (office.data, cases, self.worker, self.juror):
            service.start()

    @property
    def uplink_bytes_per_s(self) -> int:
        """What bids go by: the operator's word, else the slot's measurement, else a cautious default."""
        measured = main_slot(self.compute.slots).uplink_bytes_per_s
        return self.settings.uplink_bytes_per_s or measured or UPLINK_DEFAULT_BYTES_PER_S

    def slot_status(self) -> tuple[SlotStatus, ...]:
        """Each slot as it is right now, for the node's owner."""
        return tuple(
            SlotStatus(
                name=slot.name, kind=slot.kind, device=device_text(slot), gpu_id=slot.gpu_id, cores=slot.cores,
                host=slot.host, ram_free_mb=slot.ram_mb, ram_reserved_mb=slot.reserved_ram_mb,
                vram_free_mb=slot.vram_mb, vram_reserved_mb=slot.reserved_vram_mb,
                mflop_per_s=0 if slot.failure else self.shop.pace_of(slot).mflop_per_s,
                jobs=tuple(map(base58, self.shop.leases.on(slot))), utilization=slot.utilization,
                paused=slot.failure or self._why_away((slot,)),
            )
            for slot in self.compute.slots
        )  # fmt: skip

    def attend(self) -> None:
        """Sell and judge in the pools that our slot and models belong to now: models come and go, and a slot joins
        the large pools once it is measured."""
        pools, nursery = self.shop.pools, self.party.nursery
        for gone in self._attended.keys() - {*pools}:
            self._attended.pop(gone).scope.cancel()
            if gone in PROGRAM_POOLS:
                nursery.start_soon(self.juror.leave, gone)
        for pool in pools:
            if pool not in self._attended:
                self._attended[pool] = _Attended()
                nursery.start_soon(self._serve, pool, self._attended[pool])
        for first in self._judgeable()[:1]:  # whatever the stake
            self._attended[first].judges.set()
        nursery.start_soon(supervised, NO_JOB, self._register)

    async def _register(self) -> None:
        """Become a juror in as many further pools as the stake allows."""
        async with self._registering:
            wanted = self._judgeable()
            standing = [pool for pool in wanted if self._attended[pool].judges.is_set()]
            if standing == wanted:
                return
            chosen = await choose_pools(self.juror.office, wanted, standing, self.settings.stake)
            for pool in wanted:
                attended = self._attended.get(pool)
                if attended is not None and pool in chosen:
                    attended.judges.set()
                elif attended is not None and not attended.warned:
                    attended.warned, name = True, PROGRAM_POOLS[pool].name if pool in PROGRAM_POOLS else pool.hex()[:16]
                    needed = (len(wanted) + 1) * self.juror.office.config.place_stake
                    log.warning("not enough stake to register as a juror in another pool", pool=name, needed=needed)

    def _judgeable(self) -> list[bytes]:
        """The pools in which we could judge, the most important first."""
        skipped = {model_pool(one.model) for one in self.compute.offers() if not one.judged}
        if self.shop.pace.device == "cuda" and not self.shop.pace.is_measured("bf16"):
            skipped.add(ProgramPool("bf16").id)  # it would lock stake that the large pools need in a moment
        return [pool for pool in self.shop.pools if pool in self._attended and pool not in skipped]

    async def _serve(self, pool: bytes, attended: _Attended) -> None:
        with attended.scope:
            async with plain_nursery() as nursery:
                if self.settings.provider:
                    nursery.start_soon(self.selling.run, pool)
                await attended.judges.wait()
                await self.juror.stand(pool)

    async def _engage(self, contract: Contract, order: Order, session: WorkSession) -> None:
        """Do what we have bound ourselves to."""
        self.party.counts["jobs_started"] += 1
        talk, ignored = decode_order(order.encoded), self.shop.ignored["converse"]
        if isinstance(talk, ConversationOrder):
            assert self.talker is not None, "a conversation was sold without models"
            if await self.talker.serve(contract, talk, self.shop):
                return ignored.went_well(contract.requester)
            return ignored.came_to_nothing(contract.requester, self.shop.now_ms())
        await self.worker.fulfil(contract, order, session)

    async def go_on(self) -> None:
        """With what our key is bound to on the chain, whenever nobody else is at work under it."""
        while True:
            await self.presence.life.alone.wait()
            talks = dict.fromkeys(kept_talks(self.party.journal))
            # A live view: by the time that a slow endpoint answers, we may be starting a contract that it lists.
            await self.worker.resume(but=ChainMap[JobId, Any](self.shop.holders, talks))
            await self.presence.life.disturbed.wait()

    async def rest(self, why: str) -> None:
        """Take no more work as long as `away` says why, and claim what is done: seconds, as a rule."""
        self.away = why
        async with plain_nursery() as nursery:
            nursery.start_soon(self.worker.leave)
            if self.talker is not None:
                nursery.start_soon(self.talker.leave)

    def pause(self, paused: Mapping[str, str], hand_over: Collection[str]) -> None:
        """Take no work on the slots in `paused`, which says why. The jobs on those in `hand_over` are claimed as far
        as they are; when these are all slots, the node is drawn for no new jury. Never waits."""
        self.paused, slots = paused, self.compute.slots
        self.selling.abandon_trials(paused)
        self.worker.hand_over(hand_over)
        if self.talker is not None and main_slot(slots).name in paused:
            self.talker.interrupt("the worker's owner paused it")
        self.juror.rest(bool(hand_over) and all(slot.failure or slot.name in hand_over for slot in slots))

    def _why_away(self, group: Group) -> str:
        return self.away or next((self.paused[slot.name] for slot in group if slot.name in self.paused), "")

    async def leave(self) -> None:
        """Rest for good, and be drawn no more."""
        self.juror.retired = True
        async with plain_nursery() as nursery:
            nursery.start_soon(self.rest, "this node is shutting down")
            nursery.start_soon(self.juror.leave, *self.shop.pools)

    def _offer(self, pool: bytes, group: Group) -> Offer:
        slot, precision = group[0], precision_of(pool)
        offers = self.compute.offers() if self.talker is not None else ()
        model = next((one for one in offers if model_pool(one.model) == pool), None)
        return Offer(
            kinds=frozenset(("train", "predict") if precision else ("infer", *(("converse",) if model else ()))),
            memory_mb=min(one.memory_mb for one in group) if precision else slot.judging_mb,
            disk_mb=self._disk_for(group), away=self._why_away(group),
            mflop_per_s=self.shop.pace_of(slot).current(precision) if precision else REFERENCE_MFLOP_PER_S,
            rate_micro_per_s=self.settings.rate_micro_per_s, region=self.settings.region, model=model,
            host_memory_mb=slot.ram_mb, device=slot.kind, uplink_bytes_per_s=self.uplink_bytes_per_s,
            uses_hub=bool(self.juror.office.data.hub.hubs),
            has_hub_token=any(hub.has_token for hub in self.juror.office.data.hub.hubs),
        )  # fmt: skip

    @property
    def _disk_mb(self) -> int:
        return min(COUNT_MAX, self.juror.office.data.store.room() // MICRO)

    def _disk_for(self, group: Group) -> int:
        """The bidder subtracts what other jobs have reserved, and that does not come out of these slots' share."""
        if not self.settings.checkpoints_bytes:
            return self._disk_mb
        share_mb = self.settings.checkpoints_bytes * len(group) // max(1, len(self.compute.slots)) // MICRO
        others = (lease for lease in self.shop.holders.values() if group[0].name not in lease.slots)
        return min(self._disk_mb, share_mb + sum(lease.disk_mb for lease in others))

    def _capability(self, sequence: int, now_ms: int) -> Capability:
        about, slots = self.compute.description, self.compute.slots
        working = (slot for slot in slots if not slot.failure)
        slot = max(working, key=lambda slot: self.shop.pace_of(slot).mflop_per_s, default=main_slot(slots))
        pace = self.shop.pace_of(slot)
        return Capability(
            sequence=sequence, sent_at_ms=now_ms, execution_class=self.compute.pools[0], version=__version__,
            device=slot.kind, free_at_ms=self.shop.free_at_ms,
            sandbox=about.get("sandbox", "none")[:64], memory_mb=judging_mb(slots), region=self.settings.region,
            rate_micro_per_s=self.settings.rate_micro_per_s, mflop_per_s=pace.mflop_per_s,
            bf16_mflop_per_s=pace.current("bf16") if "bf16" in slot.precisions else 0,
            disk_mb=self._disk_mb, uplink_kb_per_s=self.uplink_bytes_per_s // 1_000,
            addresses=self.party.wire.transport.addresses(), models=self.compute.offers()[:MODELS_OFFERED_MAX],
        )  # fmt: skip

    async def tell_of_changes(self) -> None:
        """Gossip our record at once when we can be dialled elsewhere, offer other models or prices, or begin or end
        long work: nobody must wait for CAPABILITY_INTERVAL_MS to reach a node whose relay has just given it a place,
        nor ask for what is gone."""
        told = None
        while True:
            addresses, pace = self.party.wire.transport.addresses(), self.shop.pace
            speeds = [(f"{pace.current(precision):.1e}", pace.is_measured(precision)) for precision in PRECISIONS]
            before, told = told, (addresses, self.compute.offers(), speeds, self.shop.free_at_ms, self.shop.pools)
            if before not in (None, told):
                self.attend()
                await self.presence.announce_capability()
                self.presence.connections.hurry.set()
            await trio.sleep(OFFERS_LOOK_S)


@asynccontextmanager
async def open_node(
    ports: Ports, compute: Compute, settings: NodeSettings, models: Models | None = None
) -> AsyncIterator[Node]:
    """Run a node while the context is open; entered once it hears of jobs. With `models` it has conversations."""
    await fill_purse(ports.ledger, "stake", "the stake is short by", stake=settings.stake)
    async with plain_nursery() as nursery:
        office = await ports.office(nursery)
        node = Node(office, compute, settings, await open_worker(office, models) if models is not None else None)
        node.attend()
        await nursery.start(node.presence.run)
        nursery.start_soon(node.go_on)
        nursery.start_soon(supervised, NO_JOB, Bookkeeper(ports.ledger, ports.journal, ports.clock).run)
        nursery.start_soon(node.tell_of_changes)
        me, addresses = base58(office.party.me), ports.transport.addresses()
        log.info("node ready", node=me, stake=settings.stake, addresses=addresses)
        yield node
        nursery.cancel_scope.cancel()


async def growth(ledger: Ledger, pool: bytes) -> tuple[frozenset[NodeId], int]:
    """Which nodes of a pool are on its Roll, and how many of them for CELL_LINGER_S at least."""
    roll, slot = await ledger.roll(pool), await ledger.slot()
    present = [place for place in roll.places if place.until >= slot]
    settled = slot - round(1_000 * CELL_LINGER_S / ledger.slot_ms)
    return frozenset(place.key for place in present), sum(place.since <= settled for place in present)


@asynccontextmanager
async def open_presence(wire: Wire, randomness: Randomness, peers: tuple[str, ...]) -> AsyncIterator[PresenceService]:
    """Join the network as one that neither sells nor buys: a bootstrap node, an observer."""
    presence = PresenceService(wire, randomness, peers, None)
    async with plain_nursery() as nursery:
        await nursery.start(presence.run)
        yield presence
        nursery.cancel_scope.cancel()
