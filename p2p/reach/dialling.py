"""Opens direct and relayed connections.

Only one dial to a node runs at a time. Its addresses are raced in the order of `dial_order.py`, starting DIAL_STAGGER_S
apart, and the first to answer wins.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TypeVar

import structlog
import trio
from libp2p.network.swarm import Swarm
from libp2p.rcmgr import Direction
from multiaddr import Multiaddr

from ...protocol.bounded_dict import BoundedDict
from ...protocol.causes import ID_SHOWN_CHARS, cause_of, shortened
from ...protocol.errors import PeerUnreachable, first_error
from ...protocol.hosts import is_loopback, parse_ip
from ...protocol.units import NodeId, base58
from ..addresses import AddressBook, PeerAddress
from ..host.host import libp2p_id
from ..host.links import has_direct, links
from ..limits.reach import DIAL_STAGGER_S, DIAL_TIMEOUT_S, NAMED_PEERS_MAX
from ..relay.circuits import Circuits
from .dial_order import dial_timeout_s, likeliest_first, own_networks
from .sourced_dial import SourceTaken, dial_from, free_port, upgrade

_T = TypeVar("_T")
_log = structlog.get_logger()


class Dialler:
    """Opens a swarm's outbound connections.

    `named` holds the nodes whose addresses the user configured. `from_source` holds those of them that were dialled
    from `source_port`, so that the ports which they observe can be compared.
    """

    def __init__(self, network: Swarm, circuits: Circuits, me: NodeId) -> None:
        self._network = network
        self._circuits = circuits
        self.me = me
        self.book = AddressBook()
        self.named: OrderedDict[NodeId, PeerAddress] = OrderedDict()
        self.source_port = free_port()
        self.from_source: set[NodeId] = set()
        self._locks: dict[NodeId, trio.Lock] = {}
        self._configured = AddressBook()  # every address that the user configured
        self._raced_at_s = BoundedDict[NodeId, float](NAMED_PEERS_MAX)

    async def connect(self, target: PeerAddress, *, named: bool = False) -> None:
        """Dial an address unless its node is already connected. Raises PeerUnreachable.

        If the user configured further addresses of the node, as an invite does, any of them may be used.
        """
        node = target.node
        start_s = trio.current_time()
        if named:
            self._configured.learn(node, [str(target)])
        async with self._dial_lock(node):
            if not set(self._configured.of(node)) - {target}:
                if not links(self._network, node):
                    await self._dial(target, from_source=named)
            elif links(self._network, node):
                target = self.named.get(node, target)
            else:
                target = await self._race_configured(node, start_s)
        if named:
            self.named[target.node] = target
            while len(self.named) > NAMED_PEERS_MAX:
                self.from_source.discard(self.named.popitem(last=False)[0])

    def joins_networks(self, node: NodeId) -> bool:
        """Return whether the user configured several addresses of `node`, such as one in a LAN and one in a VPN."""
        return len(self._configured.of(node)) > 1

    async def _race_configured(self, node: NodeId, requested_at_s: float) -> PeerAddress:
        """Race a node's configured addresses and return the winner.

        Callers that waited for a race share its failure.
        """
        if self._raced_at_s.get(node, -math.inf) > requested_at_s:
            raise PeerUnreachable(f"{base58(node)} cannot be reached at any of its addresses")
        self.book.learn(node, map(str, self._configured.of(node)))
        try:
            await self._race(node, from_source=True)
        except PeerUnreachable:
            self._raced_at_s[node] = trio.current_time()
            raise
        return self.book.of(node)[0]

    async def reach(self, node: NodeId) -> None:
        """Connect to a node at any of its known addresses."""
        async with self._dial_lock(node):
            if links(self._network, node):
                return
            await self._race(node)

    async def _race(self, node: NodeId, *, from_source: bool = False) -> None:
        """Dial a node's addresses until one answers, including those that are learned meanwhile.

        Each attempt starts when another has failed, or DIAL_STAGGER_S after the previous one.
        """
        networks = own_networks()
        causes = dict[PeerAddress, str]()
        tried_addresses = set[PeerAddress]()
        attempt_failed = trio.Event()
        is_connected = False

        async def attempt(address: PeerAddress) -> None:
            nonlocal is_connected
            try:
                await self._dial(address, from_source=from_source, within_s=dial_timeout_s(address, networks))
            except PeerUnreachable as error:
                causes[address] = error.cause if isinstance(error, _ActionFailed) else str(error)
                attempt_failed.set()
            else:
                is_connected = True
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            while not self._has_inbound(node):
                candidates = [
                    candidate
                    for candidate in likeliest_first(self.book.of(node), networks)
                    if candidate not in tried_addresses
                ]
                # A configured loopback address is the user's own node, so it comes first.
                candidates.sort(
                    key=lambda candidate: not (is_loopback(candidate.host) and candidate in self._configured.of(node))
                )
                if candidates:
                    tried_addresses.add(candidates[0])
                    nursery.start_soon(attempt, candidates[0])
                elif len(causes) == len(tried_addresses):
                    break
                attempt_failed = trio.Event()
                with trio.move_on_after(DIAL_STAGGER_S):
                    await attempt_failed.wait()
            nursery.cancel_scope.cancel()
        if not (is_connected or links(self._network, node)):
            # Report the best-ranked direct and relayed failures. The last one is usually a hopeless private address.
            best_causes = {
                address.relay is None: causes[address] for address in reversed(likeliest_first(causes, networks))
            }
            message = "; ".join(best_causes[direct] for direct in sorted(best_causes)) or "no address is known"
            raise PeerUnreachable(f"{base58(node)[:ID_SHOWN_CHARS]} cannot be reached: {message}")

    def _has_inbound(self, node: NodeId) -> bool:
        """Return whether `node` has an inbound connection to us.

        Outbound connections are ignored, because the library lists them before they are complete, and cancelling their
        attempt at that point would break them.
        """
        return any(link.direction is Direction.INBOUND for link in links(self._network, node))

    async def _dial(self, address: PeerAddress, *, from_source: bool = False, within_s: float = DIAL_TIMEOUT_S) -> None:
        if address.relay is not None:
            await self._dial_through(address, address.relay)
        elif not (from_source and await self._try_dial_from_source(address)):
            # A short timeout only tests the route. Once a host answers, its handshake gets the usual time.
            total_s = max(within_s, DIAL_TIMEOUT_S)
            await bounded(lambda: self._dial_socket(address, connect_s=within_s), "dial", address.node, total_s)
        self.book.worked(address)

    async def _dial_socket(self, address: PeerAddress, source_port: int = 0, connect_s: float = math.inf) -> None:
        """Dial an address directly. `connect_s` limits the wait for the TCP connection to an IP address.

        Only host names go through the library's dialler, which leaks a socket if it is cancelled during the handshake.
        """
        if parse_ip(address.host) is not None:
            try:
                with trio.fail_after(connect_s):
                    connection = await dial_from(source_port, address.host, address.port)
            except trio.TooSlowError:
                raise PeerUnreachable(f"no answer within {connect_s:g} s") from None
            await upgrade(self._network, connection, address.node)
        else:
            await self._network.dial_addr(Multiaddr(str(address)), libp2p_id(address.node))

    async def _dial_through(self, address: PeerAddress, relay: NodeId) -> None:
        if self.me in (relay, address.node):
            raise PeerUnreachable("the address leads through this node itself")
        if not has_direct(self._network, relay):
            await self._connect_relay(address.first_hop())
        await bounded(lambda: self._circuits.dial(relay, address.node), "dial", address.node)

    async def _connect_relay(self, advertised_address: PeerAddress) -> None:
        """Connect to a relay at the peer's address for it, or else at ours. We may lack the peer's IPv6 or LAN."""
        configured_address = self.named.get(advertised_address.node, advertised_address)
        for address in dict.fromkeys(
            (advertised_address, configured_address if configured_address.relay is None else advertised_address)
        ):
            try:
                return await self.connect(address)
            except PeerUnreachable as error:
                failure = error
        raise PeerUnreachable(f"its relay is unreachable ({failure})") from failure

    async def _try_dial_from_source(self, address: PeerAddress) -> bool:
        """Try to dial from `source_port`. Returns False if that port is unavailable, or for a host name."""
        self.from_source.discard(address.node)
        if not self.source_port or parse_ip(address.host) is None:
            return False
        try:
            await bounded(lambda: self._dial_socket(address, self.source_port), "dial", address.node)
        except PeerUnreachable as error:
            if not isinstance(error.__cause__, SourceTaken):
                raise
            _log.debug("not_dialled_from_source", peer=base58(address.node), cause=str(error))
            return False
        self.from_source.add(address.node)
        return True

    @asynccontextmanager
    async def _dial_lock(self, node: NodeId) -> AsyncIterator[None]:
        lock = self._locks.setdefault(node, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.statistics().tasks_waiting and not lock.locked():
                self._locks.pop(node, None)


async def bounded(
    attempt: Callable[[], Awaitable[_T]], action: str, node: NodeId, within_s: float = DIAL_TIMEOUT_S
) -> _T:
    """Run one dialling step of the library within `within_s`; whatever it raises becomes PeerUnreachable."""
    cause: Exception
    try:
        with trio.fail_after(within_s):
            return await attempt()
    except Exception as error:
        # The library raises many exception types here, and groups of them.
        cause = error
    message = cause_of(first_error(cause))
    if isinstance(cause, trio.TooSlowError):
        message = f"no answer within {within_s:g} s"
    raise _ActionFailed(action, node, message) from cause


class _ActionFailed(PeerUnreachable):
    """A call to a peer failed. `cause` names neither the call nor the peer."""

    def __init__(self, action: str, node: NodeId, cause: str) -> None:
        headline = f"could not {action} {base58(node)}: "
        self.cause = shortened(cause, 300 - len(headline))
        super().__init__(headline + self.cause)
