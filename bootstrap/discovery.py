"""Finds peers and advertises this node through the DHT, and mDNS on a LAN.

Discovered peers are only suggested to `scheduler/peers/exchange.py`, which dials within its own budget, applies bans
and the deny list, and trusts only signed records. A failure here is logged and retried; it never stops a node.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

import structlog
import trio

from ..common import links
from ..common.ticks import next_tick
from ..p2p.discovery.names import class_key, lan_service
from ..p2p.discovery.raw_streams import RawStreams, is_loopback
from ..p2p.limits.discovery import DISCOVERY_TICK_S, FOUND_PEERS_MAX, SEARCH_FIRST_S
from ..p2p.transport import Libp2pTransport
from ..protocol.errors import CyxError
from ..protocol.units import NodeId, base58
from ..scheduler.peers.service import PresenceService
from ..scheduler.wire.supervision import plain_nursery
from .discovery_plan import DiscoveryPlan, DiscoveryState, DiscoveryStep
from .relays import advertise_relay, find_relays

if TYPE_CHECKING:
    from ..p2p.discovery.dht import Dht
    from ..p2p.discovery.lan import Lan

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class DiscoveryModes:
    """The discovery roles of a process.

    With `serves`, it answers DHT requests while others can dial it. With `relays`, it advertises itself as a relay.
    While `lan` returns true, it announces itself and listens by mDNS.
    """

    serves: bool = True
    relays: bool = False
    lan: Callable[[], bool] | None = None


@dataclass(slots=True)
class Discovery:
    """The peer discovery service of one node. `execution_class` is its pool's id, or empty if it sells nothing."""

    raw: RawStreams
    presence: PresenceService
    execution_class: bytes
    modes: DiscoveryModes
    dht: Dht
    lan: Lan | None
    plan: DiscoveryPlan
    suggested: dict[str, int] = field(default_factory=dict)
    """The number of peers suggested so far, by discovery method."""

    async def run(self) -> None:
        """Run the discovery steps as they become due, until cancelled."""
        async with trio.open_nursery() as nursery:
            if self.modes.lan is not None:
                nursery.start_soon(self._run_mdns, self.modes.lan)
            while True:
                await self._tick()
                await next_tick(DISCOVERY_TICK_S)

    async def _run_mdns(self, is_wanted: Callable[[], bool]) -> None:
        """Restart mDNS whenever the links change, because it uses only the addresses that it started with."""
        while True:
            link_state = links.link_state()
            async with trio.open_nursery() as nursery:
                if is_wanted():
                    from ..p2p.discovery.lan import Lan

                    service = lan_service(self.presence.wire.genesis)
                    self.lan = self.lan or Lan(service, self.raw.node_id, self.addresses_on_lan, self.heard_on_lan)
                    nursery.start_soon(self.lan.run)
                await links.wait_for_link_change(link_state)
                nursery.cancel_scope.cancel()

    async def _tick(self) -> None:
        serving = self.modes.serves and not self.raw.unreachable
        if serving is not self.dht.serving:
            log.info("serving the DHT" if serving else "not serving the DHT: others cannot dial this node")
            self.dht.serve(serving)
        await self.dht.meet()
        self.dht.tidy()
        for step in self.plan.due(self.facts(), trio.current_time()):
            self.plan.done(step, await self._try_step(step), trio.current_time())

    def facts(self) -> DiscoveryState:
        """Return the current state on which the plan decides."""
        return DiscoveryState(
            self.dht.table.size(),
            bool(self.execution_class),
            self.presence.connections.has_few_peers,
            self.dht.serving,
        )

    async def _try_step(self, step: DiscoveryStep) -> bool:
        """Run a step and return whether it succeeded. Errors are logged, never raised."""
        try:
            return await self._run_step(step)
        except CyxError as error:
            log.warning("discovery failed", step=step.value, cause=str(error))
        except Exception:
            # A bug, perhaps provoked by an untrusted peer, must fail only this step and not the node.
            log.exception("discovery raised", step=step.value)
        return False

    async def _run_step(self, step: DiscoveryStep) -> bool:
        match step:
            case DiscoveryStep.WALK:
                return await self._walk()
            case DiscoveryStep.SEARCH:
                return await self._search()
            case DiscoveryStep.PROVIDE:
                return await self._provide()

    @property
    def _genesis(self) -> bytes:
        return self.presence.wire.genesis

    async def _walk(self) -> bool:
        result = await self.dht.find_closest(self.raw.node_id)
        log.info("DHT lookup finished", answered=len(result.lookup.closest()), table=self.dht.table.size())
        if self.presence.connections.has_few_peers:
            self._suggest("dht", result.contacts, b"")
        return bool(result.lookup.closest())

    async def _search(self) -> bool:
        """Search the DHT for nodes of our pool, and return whether any were found."""
        result = await self.dht.find_providers(class_key(self._genesis, self.execution_class))
        log.info("searched the DHT for nodes of this pool", found=len(result.providers), asked=result.lookup.asked)
        self._suggest("dht", result.providers)
        return bool(result.providers)

    async def _provide(self) -> bool:
        accepted_count = await self.dht.provide(class_key(self._genesis, self.execution_class))
        if accepted_count:
            log.info("provider record published in the DHT", taken=accepted_count)
        else:
            log.warning("no DHT peer accepted this node's provider record", table=self.dht.table.size())
        return accepted_count > 0

    def _suggest(
        self, method: str, peers: Mapping[NodeId, tuple[str, ...]], execution_class: bytes | None = None
    ) -> None:
        pool = self.execution_class if execution_class is None else execution_class
        for node, addresses in list(peers.items())[:FOUND_PEERS_MAX]:
            if self.presence.exchange.suggest(node, addresses, pool):
                self.suggested[method] = self.suggested.get(method, 0) + 1

    def addresses_on_lan(self) -> tuple[str, ...]:
        """Return the addresses to announce on the LAN. Loopback, which other machines cannot use, is a last resort."""
        addresses = self.raw.addresses()
        return tuple(address for address in addresses if not is_loopback(address)) or addresses

    def heard_on_lan(self, node: NodeId, addresses: tuple[str, ...]) -> None:
        """Suggest a peer that announced itself on the LAN."""
        is_loopback_only = all(map(is_loopback, self.raw.addresses()))
        reachable = tuple(address for address in addresses if is_loopback_only or not is_loopback(address))
        if reachable:
            log.info("peer discovered on the LAN", peer=base58(node))
            self._suggest("lan", {node: reachable}, b"")


async def _run_logged(task: Callable[[], Awaitable[None]]) -> None:
    """Restart a task after an exception, which an untrusted peer may have provoked."""
    while True:
        try:
            await task()
        except Exception:
            log.exception("relay discovery raised")
            await trio.sleep(SEARCH_FIRST_S)


@asynccontextmanager
async def open_discovery(
    transport: Libp2pTransport, presence: PresenceService, modes: DiscoveryModes, execution_class: bytes = b""
) -> AsyncIterator[Discovery]:
    """Run peer discovery while the context is open."""
    from ..p2p.discovery.dht import Dht

    raw = RawStreams(transport)
    genesis = presence.wire.genesis
    dht = Dht(raw, genesis, keeps=presence.connections.wants)
    dht.serve(modes.serves)
    discovery = Discovery(raw, presence, execution_class, modes, dht, None, DiscoveryPlan(presence.jittered))
    async with plain_nursery() as nursery:
        nursery.start_soon(discovery.run)
        relay_task = advertise_relay if modes.relays else partial(find_relays, transport)
        nursery.start_soon(_run_logged, partial(relay_task, dht, genesis))
        yield discovery
        nursery.cancel_scope.cancel()
