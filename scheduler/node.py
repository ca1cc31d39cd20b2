"""A node on the network: a worker and a juror under one key."""

from __future__ import annotations

from collections import ChainMap
from collections.abc import AsyncIterator, Callable, Collection, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
import trio

from ..protocol.contract.accounts import Contract
from ..protocol.contract.statements import model_pool
from ..protocol.limits.compute import OFFERS_LOOK_S
from ..protocol.limits.deal import LEAVING_S
from ..protocol.order import ConversationOrder, decode_order
from ..protocol.ports.compute import Compute, Models, Order
from ..protocol.ports.ledger import Faucet
from ..protocol.ports.machine import Randomness
from ..protocol.precision import PRECISIONS
from ..protocol.slots import main_slot
from ..protocol.units import JobId, NodeId, base58
from .buyer.bookkeeper import Bookkeeper
from .contract.funding import fill_purse, keep_sol
from .contract.market import MarketTopics
from .contract.ports import Ports, registered_nodes
from .contract.records import ContractStore
from .contract.stake import StakeKeeper
from .contract.watcher import NO_JOB
from .juror.juror import Juror
from .juror.registration import JurorRegistrar
from .peers.known import KnownPeers
from .peers.service import PresenceService
from .wire.supervision import plain_nursery, supervised
from .wire.wire import Wire
from .worker.awards import AwardHandler
from .worker.bidding import Bidder
from .worker.conversation import ConversationWorker, open_worker, stored_conversations
from .worker.offers import NodeSettings, OfferSource
from .worker.session import HeldSession
from .worker.throughput import Throughput
from .worker.worker import Worker

__all__ = ["Duties", "Node", "NodeSettings", "Ports", "open_node", "open_presence"]

DUTIES_POLL_S = 1.0

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Duties:
    """What a node would break off by stopping now: its own open contracts, and verifications for others."""

    claims: int = 0
    juries: int = 0

    def __bool__(self) -> bool:
        return bool(self.claims or self.juries)


class Node:
    """The services of one key that sells, works and judges. `conversations` is there where models are served."""

    def __init__(
        self,
        records: ContractStore,
        compute: Compute,
        settings: NodeSettings,
        conversations: ConversationWorker | None,
        faucet: Faucet | None = None,
    ) -> None:
        chain = records.chain
        data = records.data
        party = records.chain.party
        self.chain = chain
        self.data = data
        self.party = party
        self.records = records
        self.compute = compute
        self.settings = settings
        self.conversations = conversations
        self.juror = Juror(chain, records, compute, settings.rate_micro_per_s)
        keeper = StakeKeeper(party.ledger, settings.stake_grows and faucet is not None, faucet)
        self.registrar = JurorRegistrar(chain, compute, data.store, settings.judges_least)
        self.offers = OfferSource(settings, data, serves_models=conversations is not None)
        pace = Throughput(party.journal, party.wire.clock, settings.mflop_per_s, main_slot(compute.slots).kind)
        self.bidder = self.offers.bidder = Bidder(
            party, compute, self.offers.offer, pace, settings.judges_least, chain.config, self._is_live, keeper.free
        )
        self.worker = Worker(chain, records, compute, self.bidder.leave, self.bidder.leases, self._is_live, keeper.free)
        self.bidder.starts_small = self.worker.starts_small = settings.stake_grows
        self.awards = AwardHandler(self.bidder, MarketTopics(party), data, self._engage)
        kept = KnownPeers(party.journal, party.wire.clock, party.wire.genesis)
        roll = partial(registered_nodes, party.ledger)
        self.presence = PresenceService(
            party.wire, party.randomness, settings.bootstrap, self.offers.capability, roll, kept
        )
        self.presence.activity = self.offers.activity
        self._selling = dict[bytes, trio.CancelScope]()
        for service in (data, records, self.worker, self.juror):
            service.start()

    def attend(self) -> None:
        """Sell and judge in the pools that our slots and models belong to now: models come and go, and a slot joins
        the large pools once it is measured."""
        pools = self.bidder.pools
        for gone in self._selling.keys() - {*pools}:
            self._selling.pop(gone).cancel()
        for pool in pools:
            if pool not in self._selling and self.settings.provider:
                self._selling[pool] = trio.CancelScope()
                self.party.nursery.start_soon(self._sell, pool, self._selling[pool])
        skipped = {model_pool(one.model) for one in self.compute.offers() if not one.judged}
        self.registrar.want([pool for pool in pools if pool not in skipped])

    async def _sell(self, pool: bytes, scope: trio.CancelScope) -> None:
        with scope:
            await self.awards.run(pool)

    def _is_live(self, node: NodeId, disk_mb: int) -> bool:
        """In a large network we hear only our own gossip shard; the others count for as long as they are registered."""
        if (capability := self.presence.alive().get(node)) is not None:
            return capability.disk_mb >= disk_mb
        return not self.presence.in_sight(node, self.compute.pools[0])

    async def _engage(self, contract: Contract, order: Order, session: HeldSession) -> None:
        """Do what we have bound ourselves to."""
        self.party.counts["jobs_started"] += 1
        decoded = decode_order(order.encoded)
        ignored = self.bidder.ignored["converse"]
        began_ms = self.bidder.now_ms()
        if not isinstance(decoded, ConversationOrder):
            return await self.worker.fulfil(contract, order, session)
        assert self.conversations is not None, "a conversation was sold without models"
        if await self.conversations.serve(contract, decoded, self.bidder):
            return ignored.went_well(contract.requester)
        ignored.came_to_nothing(contract.requester, self.bidder.now_ms(), began_ms)

    async def resume_contracts(self) -> None:
        """Continue what our key is bound to on the chain, whenever no other process is at work under it."""
        while True:
            await self.presence.life.alone.wait()
            served = dict.fromkeys(stored_conversations(self.party.journal))
            # A live view: by the time that a slow endpoint answers, we may be starting a contract that it lists.
            await self.worker.resume(but=ChainMap[JobId, Any](self.bidder.holders, served))
            await self.presence.life.disturbed.wait()

    # pausing and leaving --------------------------------------------------------------------------------------------

    async def rest(self, why: str) -> None:
        """Take no more work as long as `offers.away` says why, and hand running jobs over: seconds, as a rule."""
        self.offers.away = why
        self.worker.hand_over(why)
        async with plain_nursery() as nursery:
            if self.conversations is not None:
                nursery.start_soon(self.conversations.leave)
            with trio.move_on_after(LEAVING_S):
                await self.worker.wait_until_idle()

    def pause(self, paused: Mapping[str, str], hand_over: Collection[str]) -> None:
        """Take no work on the slots in `paused`, which says why. The jobs on those in `hand_over` are claimed as far
        as they are; when these are all slots, the node leaves the juries that can do without it. Never waits."""
        self.offers.paused, slots = paused, self.compute.slots
        self.awards.abandon_trials(paused)
        self.worker.hand_over("the worker's owner paused it", hand_over)
        if self.conversations is not None and main_slot(slots).name in paused:
            self.conversations.interrupt("the worker's owner paused it")
        self.registrar.rest(bool(hand_over) and all(slot.failure or slot.name in hand_over for slot in slots))

    async def leave(self, *, drain: bool = False) -> None:
        """Prepare to stop. A node that can stay online for `wait_for_duties` drains: it hands its jobs over. Otherwise
        they stay open and continue after a restart, so stopping never costs more than a power cut."""
        why = self.offers.away = "this node is shutting down"
        async with plain_nursery() as nursery:
            nursery.start_soon(self.registrar.retire)
            if drain:
                return await self.rest(why)
            nursery.start_soon(self.worker.suspend)
            if self.conversations is not None:
                nursery.start_soon(self.conversations.leave)

    def duties(self) -> Duties:
        return Duties(len(self.worker.runs), len(self.juror.verifications))

    async def wait_for_duties(self, report: Callable[[Duties], None]) -> None:
        """Return once nothing is open. `report` hears of each change."""
        reported = Duties()
        while duties := self.duties():
            if duties != reported:
                report(reported := duties)
            await trio.sleep(DUTIES_POLL_S)

    async def tell_of_changes(self) -> None:
        """Gossip our record at once when we can be dialled elsewhere, offer other models or prices, or begin or end
        long work: nobody must wait for CAPABILITY_INTERVAL_MS to reach a node whose relay has just given it a place,
        nor ask for what is gone."""
        told = None
        while True:
            addresses = self.party.wire.transport.addresses()
            pace = self.bidder.pace
            speeds = [(f"{pace.current(precision):.1e}", pace.is_measured(precision)) for precision in PRECISIONS]
            before = told
            told = (addresses, self.compute.offers(), speeds, self.bidder.free_at_ms, self.bidder.pools)
            if before not in (None, told):
                self.attend()
                await self.presence.announce_capability()
                self.presence.connections.hurry.set()
            await trio.sleep(OFFERS_LOOK_S)


@asynccontextmanager
async def open_node(
    ports: Ports,
    compute: Compute,
    settings: NodeSettings,
    models: Models | None = None,
    is_audit: Callable[[bytes], bool] = lambda order: False,
) -> AsyncIterator[Node]:
    """Run a node while the context is open; entered once it hears of jobs. With `models` it has conversations.
    `is_audit` is the Worker's."""
    await fill_purse(ports.ledger, "stake", "the stake is short by", stake=settings.stake, faucet=ports.faucet)
    async with plain_nursery() as nursery:
        records = await ports.open_contracts(nursery)
        conversations = None if models is None else await open_worker(records.chain, models)
        node = Node(records, compute, settings, conversations, ports.faucet)
        node.worker.is_audit = is_audit
        node.attend()
        await nursery.start(node.presence.run)
        nursery.start_soon(node.resume_contracts)
        nursery.start_soon(supervised, NO_JOB, Bookkeeper(ports.ledger, ports.journal, ports.clock).run)
        nursery.start_soon(node.tell_of_changes)
        if ports.faucet is not None:
            nursery.start_soon(keep_sol, ports.faucet)
        me = base58(node.party.me)
        addresses = ports.transport.addresses()
        log.info("node ready", node=me, stake=settings.stake, addresses=addresses)
        yield node
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_presence(wire: Wire, randomness: Randomness, peers: tuple[str, ...]) -> AsyncIterator[PresenceService]:
    """Join the network as one that neither sells nor buys: a bootstrap node, an observer."""
    presence = PresenceService(wire, randomness, peers, None)
    async with plain_nursery() as nursery:
        await nursery.start(presence.run)
        yield presence
        nursery.cancel_scope.cancel()
