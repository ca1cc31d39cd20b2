"""A node on the network: its ports, and its services joined. It sells, works, and judges under one key."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Literal

import structlog
import trio

from .. import __version__
from ..protocol.contract.accounts import Contract
from ..protocol.contract.statements import model_pool
from ..protocol.envelope.envelope import Opener, open_any
from ..protocol.envelope.identity import KeyPair
from ..protocol.limits.compute import MODELS_OFFERED_MAX, OFFERS_LOOK_S
from ..protocol.limits.presence import CELL_LINGER_S
from ..protocol.limits.shared import MICRO, SLOT_MS
from ..protocol.limits.trade import REFERENCE_MFLOP_PER_S, ROLL_LEAST
from ..protocol.messages.presence import Capability
from ..protocol.order import ConversationOrder, decode_order
from ..protocol.ports.compute import Compute, Models, Order, WorkSession
from ..protocol.ports.ledger import Ledger
from ..protocol.ports.machine import Clock, Journal, Randomness, Store
from ..protocol.ports.transport import Transport
from ..protocol.units import NodeId, base58
from .conversation.worker import ConversationWorker, kept_talks, open_worker
from .data.service import DataService
from .deal.cases import Cases
from .deal.juror import Juror
from .deal.office import Office, Tell, open_office, write_down
from .job.purse import fill_purse
from .peers.known import KnownPeers
from .peers.service import PresenceService
from .sale.floor import Floor
from .sale.quoting import Offer
from .sale.selling import Selling
from .sale.shop import Pace, Shop
from .wire.party import Party
from .wire.supervision import plain_nursery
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

    async def office(self, nursery: trio.Nursery, tell: Tell = write_down) -> Office:
        """On the network whose chain this is."""
        wire = Wire(self.transport, self.key, (await self.ledger.config()).genesis, self.clock, self.opener)
        party = Party(wire, self.ledger, self.journal, self.randomness, nursery)
        return await open_office(party, DataService(wire, self.store), tell)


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


class Node:
    """The services of one key that sells, works and judges. `talker` is there where models are served."""

    def __init__(
        self, office: Office, compute: Compute, settings: NodeSettings, talker: ConversationWorker | None
    ) -> None:
        party, cases = office.party, Cases(office)
        self.party, self.compute, self.settings, self.talker = party, compute, settings, talker
        self.away = ""  # why it takes no work; empty while it does
        self.juror = Juror(office, cases, compute)
        pace = Pace(party.journal, party.wire.clock, settings.mflop_per_s)
        self.shop = Shop(party, compute, self._offer, pace, settings.judges_least)
        self.worker = Worker(office, cases, compute, self.shop.leave)
        self.selling = Selling(self.shop, Floor(party), office.data, self._engage)
        kept, roll = KnownPeers(party.journal, party.wire.clock), partial(growth, party.ledger)
        self.presence = PresenceService(party.wire, party.randomness, settings.bootstrap, self._capability, roll, kept)
        self._attended = dict[bytes, trio.CancelScope]()
        for service in (office.data, cases, self.worker, self.juror):
            service.start()

    def attend(self) -> None:
        """Sell and judge in the pools that our processors and models belong to now: models come and go."""
        pools, place_stake = self.compute.pools, self.juror.office.config.place_stake
        unjudged = {model_pool(one.model) for one in self.compute.offers() if not one.judged}
        for gone in self._attended.keys() - {*pools}:
            self._attended.pop(gone).cancel()
        for pool in pools:
            if pool not in self._attended:
                # places must leave stake to work for, or a node with many models could sell none of them
                bound = (len(self._attended) + 2) * place_stake
                judges = not self._attended or bound <= self.settings.stake
                if not judges and pool not in unjudged:
                    log.warning("too little stake to judge in another pool", pool=pool.hex()[:16], needed=bound)
                scope = self._attended[pool] = trio.CancelScope()
                self.party.nursery.start_soon(self._serve, pool, judges and pool not in unjudged, scope)

    async def _serve(self, pool: bytes, judges: bool, scope: trio.CancelScope) -> None:
        with scope:
            async with plain_nursery() as nursery:
                if self.settings.provider:
                    nursery.start_soon(self.selling.run, pool)
                if judges:
                    nursery.start_soon(self.juror.stand, pool)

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
            await self.worker.resume(but=kept_talks(self.party.journal))
            await self.presence.life.disturbed.wait()

    async def rest(self, why: str) -> None:
        """Take no more work as long as `away` says why, and claim what is done: seconds, as a rule."""
        self.away = why
        async with plain_nursery() as nursery:
            nursery.start_soon(self.worker.leave)
            if self.talker is not None:
                nursery.start_soon(self.talker.leave)

    async def leave(self) -> None:
        """Rest for good, and be drawn no more."""
        async with plain_nursery() as nursery:
            nursery.start_soon(self.rest, "this node is about to stop")
            nursery.start_soon(self.juror.leave, *self.compute.pools)

    def _offer(self, pool: bytes) -> Offer:
        trains = pool == self.compute.pools[0]
        offers = self.compute.offers() if self.talker is not None else ()
        model = next((one for one in offers if model_pool(one.model) == pool), None)
        return Offer(
            kinds=frozenset(("train", "predict", "infer", *(("converse",) if model else ()))),
            memory_mb=self.juror.memory_mb, disk_mb=self.juror.office.data.store.room() // MICRO,
            mflop_per_s=self.shop.pace.mflop_per_s if trains else REFERENCE_MFLOP_PER_S,
            rate_micro_per_s=self.settings.rate_micro_per_s, region=self.settings.region, model=model,
            away=self.away, device=self._device,
        )  # fmt: skip

    @property
    def _device(self) -> Literal["cpu", "cuda"]:
        return "cuda" if self.compute.description.get("device", "cpu").startswith("cuda") else "cpu"

    def _capability(self, sequence: int, now_ms: int) -> Capability:
        about = self.compute.description
        return Capability(
            sequence=sequence, sent_at_ms=now_ms, execution_class=self.compute.pools[0], version=__version__,
            device=self._device, free_at_ms=self.shop.free_at_ms,
            sandbox=about.get("sandbox", "none")[:64], memory_mb=self.juror.memory_mb, region=self.settings.region,
            rate_micro_per_s=self.settings.rate_micro_per_s, mflop_per_s=self.shop.pace.mflop_per_s,
            addresses=self.party.wire.transport.addresses(), models=self.compute.offers()[:MODELS_OFFERED_MAX],
        )  # fmt: skip

    async def tell_of_changes(self) -> None:
        """Gossip our record at once when we can be dialled elsewhere, offer other models or prices, or begin or end
        long work: nobody must wait for CAPABILITY_INTERVAL_MS to reach a node whose relay has just given it a place,
        nor ask for what is gone."""
        told = None
        while True:
            addresses, pace = self.party.wire.transport.addresses(), f"{self.shop.pace.mflop_per_s:.1e}"
            before, told = told, (addresses, self.compute.offers(), pace, self.shop.free_at_ms)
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
    await fill_purse(ports.ledger, "stake", "the stake lacks", stake=settings.stake)
    async with plain_nursery() as nursery:
        office = await ports.office(nursery)
        node = Node(office, compute, settings, await open_worker(office, models) if models is not None else None)
        node.attend()
        await nursery.start(node.presence.run)
        nursery.start_soon(node.go_on)
        nursery.start_soon(node.tell_of_changes)
        me, addresses = base58(office.party.me), ports.transport.addresses()
        log.info("node ready", node=me, stake=settings.stake, addresses=addresses)
        yield node
        nursery.cancel_scope.cancel()


async def growth(ledger: Ledger, pool: bytes) -> tuple[frozenset[NodeId], int]:
    """Which nodes of a pool are on its Roll, and how many of them for CELL_LINGER_S at least."""
    roll, slot = await ledger.roll(pool), await ledger.slot()
    present = [place for place in roll.places if place.until >= slot]
    settled = slot - round(1_000 * CELL_LINGER_S / SLOT_MS)
    return frozenset(place.key for place in present), sum(place.since <= settled for place in present)


@asynccontextmanager
async def open_presence(wire: Wire, randomness: Randomness, peers: tuple[str, ...]) -> AsyncIterator[PresenceService]:
    """Join the network as one that neither sells nor buys: a bootstrap node, an observer."""
    presence = PresenceService(wire, randomness, peers, None)
    async with plain_nursery() as nursery:
        await nursery.start(presence.run)
        yield presence
        nursery.cancel_scope.cancel()
