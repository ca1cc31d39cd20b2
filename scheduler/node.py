"""Assembles a provider node, which acts as both worker and juror under one key."""

from __future__ import annotations

from collections import ChainMap, defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

import structlog
import trio

from ..common.extensions import required_part
from ..common.ticks import next_tick
from ..protocol.contract.accounts import Contract
from ..protocol.contract.pools import is_large
from ..protocol.errors import CyxError
from ..protocol.job_kinds import pool_traits, traits
from ..protocol.limits.compute import IDLE_SLOTS_POLL_S, OFFERS_POLL_S
from ..protocol.limits.deal import RESTORE_CHECK_S, STAKE_RETRY_S
from ..protocol.limits.trade import SLOWEST
from ..protocol.messages.queue import QueueRequest, TurnRequest
from ..protocol.order import decode_order
from ..protocol.ports.compute import Compute, Models, Order
from ..protocol.ports.ledger import Faucet
from ..protocol.ports.machine import Randomness
from ..protocol.precision import PRECISIONS
from ..protocol.slots import main_slot
from ..protocol.units import JobId, NodeId, base58
from .buyer.bookkeeper import Bookkeeper
from .contract.funding import fill_purse, keep_sol
from .contract.ignore_list import NobodyIgnored
from .contract.kept_results import KeptResults
from .contract.market import MarketTopics
from .contract.ports import Ports, registered_nodes
from .contract.record_keys import INTERACTIVE_PREFIX
from .contract.records import ContractStore
from .contract.retention import prune_periodically
from .contract.stake import StakeKeeper
from .contract.watcher import NO_JOB
from .data.preload import Preloader, spare_ram_bytes
from .juror.capacity import JudgingCapacity
from .juror.juror import Juror
from .juror.registration import JurorRegistrar
from .peers.known import KnownPeers
from .peers.service import PresenceService
from .wire.protocols import QUEUE, TURN
from .wire.supervision import plain_nursery, supervised
from .wire.wire import Wire
from .worker.awards.awards import AwardHandler
from .worker.awards.market_jobs import MarketJobs
from .worker.awards.queued_contracts import QueuedContracts
from .worker.bidding.bidding import Bidder
from .worker.bidding.chain_cache import ChainCache
from .worker.bidding.leaser import SlotLeaser
from .worker.bidding.offers import NodeSettings, OfferSource
from .worker.bidding.quoter import Quoter
from .worker.bidding.rule_pricing import RulePricer
from .worker.bidding.throughput import Throughput
from .worker.claims.cooldown import BuyerCooldown
from .worker.claims.policy import WorkerPolicy
from .worker.extension import InteractiveSelling, InteractiveWorker, KindContext, KindHost
from .worker.network_kinds import worker_rules
from .worker.queue.model_turns import ModelTurns
from .worker.queue.queue import JobQueue
from .worker.queue_bids import QueueBidder, suitable_slots
from .worker.queue_listing import QueueListing
from .worker.slot_sharing import SlotSharing
from .worker.training.session import SessionHandle
from .worker.worker import Worker

__all__ = ["Duties", "Node", "NodeSettings", "Ports", "open_node", "open_presence"]

DUTIES_POLL_S = 1.0

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Duties:
    """The work that a shutdown would interrupt: the node's claims and its verifications for other workers."""

    claims: int = 0
    juries: int = 0

    def __bool__(self) -> bool:
        return bool(self.claims or self.juries)


class Node:
    """The bidding, working and verification services of one key. `interactive` is None unless it serves models."""

    def __init__(
        self,
        records: ContractStore,
        compute: Compute,
        settings: NodeSettings,
        interactive: InteractiveWorker | None,
        faucet: Faucet | None = None,
        kind_hosts: Sequence[KindHost] = (),
    ) -> None:
        chain = records.chain
        data = records.data
        party = records.chain.party
        self.chain = chain
        self.data = data
        self.party = party
        self.records = records
        self.kept_results = KeptResults(records)
        self.compute = compute
        self.settings = settings
        self.interactive = interactive
        self.preloader = Preloader(self._spare_ram_bytes)
        rules = worker_rules(party.policy)
        jury_times = rules.claim_limits.jury_times
        self.juror = Juror(
            chain, records, compute, JudgingCapacity(compute), self.preloader, jury_times, settings.rate_micro_per_s
        )
        stake_keeper = StakeKeeper(party.ledger, settings.stake_grows and faucet is not None, faucet)
        self.registrar = JurorRegistrar(
            chain, self.juror.capacity, data.store, settings.judges_least, lambda: self.presence.exchange.is_outdated
        )
        self.offers = OfferSource(settings, data, interactive is not None, lambda: self.worker.shortage())
        throughput = Throughput(party.journal, party.wire.clock, settings.mflop_per_s, main_slot(compute.slots).kind)
        self.leaser = self.offers.leaser = SlotLeaser(party.wire, compute, self.offers.offer, throughput, chain.config)
        chain_cache = ChainCache(party)
        self.quoter = Quoter(
            party,
            self.leaser,
            chain_cache,
            settings.judges_least,
            chain.config,
            self._is_live,
            stake_keeper.free,
            settings.stake_grows,
        )
        self.bidder = Bidder(
            party, self.quoter, chain_cache, self.offers.offer, private_pools=self.offers.private_pools
        )
        if settings.price_rule is not None:
            cost = settings.rate_micro_per_s if settings.cost_micro_per_s is None else settings.cost_micro_per_s
            self.quoter.rule_pricer = RulePricer(settings.price_rule, party.wire, cost, self.leaser.count_slots)
        cooldown = BuyerCooldown(party, settings.allowed_buyers)
        policy = WorkerPolicy(
            cooldown,
            stake_keeper.free,
            self._is_live,
            settings.checkpoints_bytes,
            settings.compute_mode,
            settings.stake_grows,
        )
        self.queue = JobQueue(
            records,
            self.leaser.leases,
            lambda: compute.slots,
            self.offers.pause_reason,
            partial(suitable_slots, self.leaser),
            self.juror.needs_device,
            interactive,
        )
        self.queued = QueuedContracts(
            self.queue,
            party,
            self.leaser,
            settings.compute_mode,
            rules.compute_limits,
            lambda award: queue_bidder.check_award(award),
        )
        self.worker: Worker = Worker(
            chain, records, compute, policy, rules, self.queue, self.queued, self.leaser.observe
        )
        self.model_turns = ModelTurns(self.queue)
        self.listing = QueueListing(party.wire, self.queue, self.queued, self.worker.runs, self.model_turns)
        self.sharing = SlotSharing(self.queue, self.listing)
        self.leaser.sharing_obstacle = self.sharing.obstacle
        queue_bidder = QueueBidder(party.wire, self.quoter, self.offers, self.queue, self.queued, self.listing)
        if party.policy.queues_jobs:
            self.bidder.queue = queue_bidder
            self.sharing.may_slow_jobs = True
        if party.policy.is_group:
            self.quoter.ignored = defaultdict(NobodyIgnored)
            self.leaser.tolerated_slowdown = SLOWEST  # A slot need only be fast enough for a valid bid.
        else:
            self.quoter.cooldown_s = cooldown.remaining_s
        self.offers.queue_ends_at_ms = self.listing.ends_at_ms
        party.wire.serve(QUEUE, QueueRequest, self.listing.serve)
        party.wire.serve(TURN, TurnRequest, self.listing.serve_turn)
        open_jobs = ChainMap[JobId, Any](self.queued.jobs, self.worker.runs)
        self.market_jobs = MarketJobs(party, self.leaser, self.bidder.quote, self.quoter.ignored, data)
        self.awards = AwardHandler(
            self.bidder,
            self.leaser,
            self.quoter,
            MarketTopics(party),
            self.market_jobs,
            self._run_contract,
            self.queued,
            open_jobs,
            settings.compute_mode,
            rules.compute_limits,
        )
        self.listing.downloading_awards = self.market_jobs.downloads.awards
        known_peers = KnownPeers(party.journal, party.wire.clock, party.wire.genesis)
        read_registry = partial(registered_nodes, party.ledger)
        self.presence = PresenceService(
            party.wire, party.randomness, settings.bootstrap, self.offers.capability, read_registry, known_peers
        )
        self.presence.activity = lambda: (self.offers.activity(), len(self.queued.jobs))
        self._selling = dict[bytes, trio.CancelScope]()
        for service in (data, records, self.kept_results, self.worker, self.juror):
            service.start()
        self.kind_context = KindContext(
            party, records, lambda: self.compute.slots, self.worker.end_for_owner, self.worker.stop_request
        )
        self.kind_services = {host.kind: host.start_service(self.kind_context) for host in kind_hosts}
        self.worker.kind_services = self.kind_services
        self.queued.kind_services = self.kind_services
        self.quoter.kind_obstacles = {kind: service.why_declined for kind, service in self.kind_services.items()}
        self.leaser.hosted_kinds = tuple(
            kind for kind in self.kind_services if party.policy.runs_scripts or not traits(kind).runs_buyers_code
        )

    def update_pools(self) -> None:
        """Join the pools that this node's slots and models currently qualify for, and leave all others.

        The set changes when models are added or removed, and when a slot's measured throughput qualifies it for the
        large pools.
        """
        pools = self.leaser.pools
        for old_pool in self._selling.keys() - {*pools}:
            self._selling.pop(old_pool).cancel()
        for pool in pools:
            if pool not in self._selling and self.settings.provider:
                self._selling[pool] = trio.CancelScope()
                self.party.nursery.start_soon(self._sell, pool, self._selling[pool])
        offers = self.compute.offers()
        unverified_pools = {pool for offer in offers for pool in offer.pools if pool != offer.job_pool}
        unverified_pools.update(pool for pool in pools if not pool_traits(pool).is_verifiable)
        slots = [slot for slot in self.compute.slots if not slot.failure]
        unverified_pools |= set(filter(is_large, pools)).difference(*map(self.leaser.juror_pools_of, slots))
        self.registrar.set_pools([pool for pool in pools if pool not in unverified_pools])

    async def _sell(self, pool: bytes, scope: trio.CancelScope) -> None:
        with scope:
            await self.awards.run(pool)

    def _spare_ram_bytes(self) -> int:
        slots = self.compute.slots
        return spare_ram_bytes(slots, lambda slot: self.offers.pause_reason((slot,)), self.leaser.leases.has_job)

    def _is_live(self, node: NodeId, disk_mb: int) -> bool:
        """Return whether a node is presumed online with at least `disk_mb` of free disk.

        Heartbeats arrive only from our own gossip shard, so registered nodes of other shards are assumed to be online.
        """
        if (capability := self.presence.offer_of(node)) is not None:
            return capability.disk_mb >= disk_mb
        return not self.presence.is_tracked(node, self.compute.pools[0])

    async def _run_contract(self, contract: Contract, order: Order, session: SessionHandle | None) -> None:
        """Carry out a contract that this node has started on the chain."""
        self.party.counts["jobs_started"] += 1
        decoded = decode_order(order.encoded)
        began_ms = self.bidder.now_ms()
        if not traits(decoded.kind).is_interactive:
            return await self.worker.fulfil(contract, order, session)
        assert self.interactive is not None, "an interactive job was sold without models"
        ignore_list = self.quoter.ignored[decoded.kind]
        if await self.interactive.serve(contract, decoded, self.leaser):
            return ignore_list.record_success(contract.requester)
        ignore_list.record_failure(contract.requester, self.bidder.now_ms(), began_ms)

    async def resume_contracts(self) -> None:
        """Resume this key's open contracts whenever no other process is running with the key."""
        while True:
            await self.presence.duplicate_guard.alone.wait()
            await self._resume_now()
            await self.presence.duplicate_guard.duplicate_detected.wait()

    async def _resume_now(self) -> None:
        served = {
            JobId(key.removeprefix(INTERACTIVE_PREFIX)): None for key, _ in self.party.journal.items(INTERACTIVE_PREFIX)
        }
        # Pass a live view: before a slow endpoint responds, we may start a new contract that its response lists.
        await self.worker.resume(but=ChainMap[JobId, Any](self.leaser.active_leases, self.queued.jobs, served))
        await supervised(NO_JOB, self.queued.resume, self.awards.serve)

    async def follow_restores(self, faucet: Faucet | None) -> None:
        """After each restore of the chain, stake again and pick up the contracts that are open in the backup."""
        ledger = self.party.ledger
        handled_restores = ledger.restores
        while True:
            await trio.sleep(RESTORE_CHECK_S)
            if (restores := ledger.restores) == handled_restores:
                continue
            for run in self.worker.runs.values():
                run.followed.hint()
            try:
                if faucet is not None:
                    await faucet(0)
                await fill_purse(ledger, "stake", "the stake is short by", stake=self.settings.stake, faucet=faucet)
            except CyxError as error:
                log.warning("could not stake again on the restored chain", cause=str(error))
                await trio.sleep(STAKE_RETRY_S)
            else:
                await self.presence.duplicate_guard.alone.wait()
                await self._resume_now()
                handled_restores = restores

    # pausing and leaving --------------------------------------------------------------------------------------------

    def pause(self, paused: Mapping[str, str], hand_over: Collection[str], needs_owner: Collection[str] = ()) -> None:
        """Stop accepting work on some slots, without blocking.

        `paused` maps each slot's name to the reason. Jobs on the slots in `hand_over` free the device, and the others
        are frozen. If all slots are freed, the node also leaves the juror pools that do not depend on it.
        The slots in `needs_owner` do not resume by themselves.
        """
        self.offers.paused = paused
        self.offers.needs_owner = needs_owner
        slots = self.compute.slots
        self.market_jobs.abandon_trials(paused)
        self.queued.interrupt_trials(paused)
        self.queue.dispatch()
        if not self.offers.is_leaving:
            self.worker.pause({name: paused[name] for name in hand_over}, paused.keys() - hand_over)
        if self.interactive is not None and main_slot(slots).name in paused:
            self.interactive.interrupt("the worker's owner paused it")
        self.juror.capacity.set_paused(hand_over)
        self.registrar.set_paused(bool(hand_over) and all(slot.failure or slot.name in hand_over for slot in slots))

    def finish_begun_jobs(self, reason: str) -> None:
        """Start no new job while there is a `reason`. The jobs that have begun still get their turns."""
        self.offers.finishing = reason
        self.queue.finishing = reason

    async def leave(self, *, drain: bool = False) -> None:
        """Prepare for shutdown.

        Jobs are paused and continue after a restart. With `drain`, the caller should stay online for
        `wait_for_duties`, and a network without a member list gets its running jobs handed over.
        """
        reason = self.offers.away = "this node is shutting down"
        self.market_jobs.abandon_trials([slot.name for slot in self.compute.slots])
        if drain and not self.party.policy.queues_jobs:
            self.worker.hand_over(reason)
        self.offers.is_leaving = True
        self.queued.interrupt_trials([slot.name for slot in self.compute.slots])
        async with plain_nursery() as nursery:
            nursery.start_soon(self.registrar.retire)
            nursery.start_soon(partial(self.worker.suspend, reason, may_claim=drain))
            if self.interactive is not None:
                nursery.start_soon(self.interactive.leave)

    def duties(self) -> Duties:
        return Duties(sum(run.needs_node for run in self.worker.runs.values()), len(self.juror.active_verifications()))

    async def wait_for_duties(self, report: Callable[[Duties], None]) -> None:
        """Wait until no claim or verification needs this node, and call `report` whenever their counts change."""
        reported = Duties()
        while duties := self.duties():
            if duties != reported:
                reported = duties
                report(duties)
            await trio.sleep(DUTIES_POLL_S)

    async def publish_changes(self) -> None:
        """Publish our capability record whenever our addresses, models, prices, pools or availability change.

        Otherwise peers would wait up to CAPABILITY_INTERVAL_MS for a new relay address, or order a model that was
        removed.
        """
        snapshot: object = None
        previous_offers = None
        slots_due_s = trio.current_time()
        while True:
            addresses = self.party.wire.transport.addresses()
            throughput = self.leaser.throughput
            speeds = [
                (f"{throughput.current(precision):.1e}", throughput.is_measured(precision)) for precision in PRECISIONS
            ]
            offers = addresses, self.offers.public_models(), speeds
            previous = snapshot
            if (
                (offers, self.compute.pools) != previous_offers
                or self.leaser.busy
                or trio.current_time() >= slots_due_s
            ):
                slots = [slot for slot in self.compute.slots if not slot.failure]
                pools = self.leaser.pools, set(map(self.leaser.juror_pools_of, slots))
                snapshot = offers, self.leaser.free_at_ms, pools
                previous_offers = offers, self.compute.pools
                slots_due_s = trio.current_time() + (0 if self.leaser.busy else IDLE_SLOTS_POLL_S)
            if previous not in (None, snapshot):
                self.update_pools()
                await self.presence.announce_capability()
                self.presence.connections.wake.set()
            await next_tick(OFFERS_POLL_S)


@asynccontextmanager
async def open_node(
    ports: Ports,
    compute: Compute,
    settings: NodeSettings,
    models: Models | None = None,
    is_audit: Callable[[bytes], bool] = lambda order: False,
    kind_hosts: Sequence[KindHost] = (),
) -> AsyncIterator[Node]:
    """Run a node while the context is open.

    The context is entered once the node is listening for jobs. With `models`, the node also serves conversations,
    and it sells the job kind of each of the `kind_hosts`. `is_audit` is passed to the Worker.
    """
    await fill_purse(ports.ledger, "stake", "the stake is short by", stake=settings.stake, faucet=ports.faucet)
    async with plain_nursery() as nursery:
        records = await ports.open_contracts(nursery)
        interactive = None if models is None else await required_part(InteractiveSelling).start(records.chain, models)
        node = Node(records, compute, settings, interactive, ports.faucet, kind_hosts)
        node.worker.policy.is_audit = is_audit
        node.update_pools()
        await nursery.start(node.presence.run)
        nursery.start_soon(node.resume_contracts)
        nursery.start_soon(supervised, NO_JOB, Bookkeeper(ports.ledger, ports.journal, ports.clock, ports.members).run)
        nursery.start_soon(node.publish_changes)
        nursery.start_soon(node.follow_restores, ports.faucet)
        nursery.start_soon(prune_periodically, records)
        if ports.faucet is not None:
            nursery.start_soon(keep_sol, ports.faucet)
        me = base58(node.party.me)
        addresses = ports.transport.addresses()
        log.info("node ready", node=me, stake=settings.stake, addresses=addresses)
        yield node
        nursery.cancel_scope.cancel()


@asynccontextmanager
async def open_presence(wire: Wire, randomness: Randomness, peers: tuple[str, ...]) -> AsyncIterator[PresenceService]:
    """Join the network without selling or buying, as a bootstrap node or an observer does."""
    presence = PresenceService(wire, randomness, peers, None)
    async with plain_nursery() as nursery:
        await nursery.start(presence.run)
        yield presence
        nursery.cancel_scope.cancel()
