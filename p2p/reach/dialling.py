"""Making connections: straight to a socket, or through a relay. To one node there is one race at a time: its addresses
are dialled one after another in the order of `dial_order.py`, DIAL_STAGGER_S apart, and the first that answers wins."""

from __future__ import annotations

import ipaddress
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
from ...protocol.callers import is_loopback
from ...protocol.causes import ID_SHOWN_CHARS, shortened
from ...protocol.errors import CyxError, PeerUnreachable
from ...protocol.units import NodeId, base58
from ..addresses import AddressBook, PeerAddress
from ..host.host import libp2p_id
from ..host.links import has_direct, links
from ..limits.reach import DIAL_STAGGER_S, DIAL_TIMEOUT_S, NAMED_PEERS_MAX
from ..relay.circuits import Circuits
from .dial_order import likeliest_first, own_networks, patience_s
from .sourced_dial import SourceTaken, dial_from, free_port, upgrade

_T = TypeVar("_T")
_log = structlog.get_logger()


class Dialler:
    """The outbound connections of one network. `named` are the nodes whose addresses a person gave, `from_source` those
    of them that were dialled from `source_port`, so that what they see of it can be compared."""

    def __init__(self, network: Swarm, circuits: Circuits, me: NodeId) -> None:
        self._network = network
        self._circuits = circuits
        self.me = me
        self.book = AddressBook()
        self.named: OrderedDict[NodeId, PeerAddress] = OrderedDict()
        self.source_port = free_port()
        self.from_source: set[NodeId] = set()
        self._under_way: dict[NodeId, trio.Lock] = {}
        self._given = AddressBook()  # every address that a person gave
        self._raced_at_s = BoundedDict[NodeId, float](NAMED_PEERS_MAX)

    async def connect(self, target: PeerAddress, *, named: bool = False) -> None:
        """Dial an address, unless its node is connected already. PeerUnreachable when nobody answers.

        A node for which a person gave other addresses, as an invite does, is reached at whichever of them answers.
        """
        node = target.node
        began_s = trio.current_time()
        if named:
            self._given.learn(node, [str(target)])
        async with self._turn(node):
            if not set(self._given.of(node)) - {target}:
                if not links(self._network, node):
                    await self._dial(target, from_source=named)
            elif links(self._network, node):
                target = self.named.get(node, target)
            else:
                target = await self._race_given(node, began_s)
        if named:
            self.named[target.node] = target
            while len(self.named) > NAMED_PEERS_MAX:
                self.from_source.discard(self.named.popitem(last=False)[0])

    def joins_networks(self, node: NodeId) -> bool:
        """Whether a person gave several addresses of `node`, such as one in a LAN and one in a VPN."""
        return len(self._given.of(node)) > 1

    async def _race_given(self, node: NodeId, asked_at_s: float) -> PeerAddress:
        """Returns the address that answered. Callers that waited during a race share its failure."""
        if self._raced_at_s.get(node, -math.inf) > asked_at_s:
            raise PeerUnreachable(f"{base58(node)} cannot be reached at any of its addresses")
        self.book.learn(node, map(str, self._given.of(node)))
        try:
            await self._race(node, from_source=True)
        except PeerUnreachable:
            self._raced_at_s[node] = trio.current_time()
            raise
        return self.book.of(node)[0]

    async def reach(self, node: NodeId) -> None:
        """Connect with a node at any of the addresses that are known of it."""
        async with self._turn(node):
            if links(self._network, node):
                return
            await self._race(node)

    async def _race(self, node: NodeId, *, from_source: bool = False) -> None:
        """The next address begins when one has failed, or DIAL_STAGGER_S after the last. What is learnt of the node
        meanwhile takes part."""
        networks = own_networks()
        causes = dict[PeerAddress, str]()
        tried = set[PeerAddress]()
        turn = trio.Event()
        won = False

        async def attempt(address: PeerAddress) -> None:
            nonlocal won
            try:
                await self._dial(address, from_source=from_source, within_s=patience_s(address, networks))
            except PeerUnreachable as error:
                causes[address] = str(error).removeprefix(f"could not dial {base58(node)}: ")
                turn.set()
            else:
                won = True
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            while not self._was_called_by(node):
                left = [one for one in likeliest_first(self.book.of(node), networks) if one not in tried]
                left.sort(key=lambda one: not (is_loopback(one.host) and one in self._given.of(node)))  # our own node
                if left:
                    tried.add(left[0])
                    nursery.start_soon(attempt, left[0])
                elif len(causes) == len(tried):
                    break
                turn = trio.Event()
                with trio.move_on_after(DIAL_STAGGER_S):
                    await turn.wait()
            nursery.cancel_scope.cancel()
        if not (won or links(self._network, node)):
            # The last to fail is a private address as a rule, which never had a chance.
            ways = {address.relay is None: causes[address] for address in reversed(likeliest_first(causes, networks))}
            said = "; ".join(ways[direct] for direct in sorted(ways)) or "no address is known"
            raise PeerUnreachable(f"{base58(node)[:ID_SHOWN_CHARS]} cannot be reached: {said}")

    def _was_called_by(self, node: NodeId) -> bool:
        """Whether `node` has connected with us. Our own connections do not count before their attempts say so: the
        library lists them while they are being made, and whoever ended an attempt then would break its connection."""
        return any(link.direction is Direction.INBOUND for link in links(self._network, node))

    async def _dial(self, address: PeerAddress, *, from_source: bool = False, within_s: float = DIAL_TIMEOUT_S) -> None:
        if address.relay is not None:
            await self._dial_through(address, address.relay)
        elif not (from_source and await self._dialled_from_source(address)):
            await bounded(lambda: self._dial_socket(address), "dial", address.node, within_s)
        self.book.worked(address)

    async def _dial_socket(self, address: PeerAddress, source_port: int = 0) -> None:
        """The library resolves names; but what is cancelled within its handshake leaves a socket open."""
        if _is_ip(address.host):
            await upgrade(self._network, await dial_from(source_port, address.host, address.port), address.node)
        else:
            await self._network.dial_addr(Multiaddr(str(address)), libp2p_id(address.node))

    async def _dial_through(self, address: PeerAddress, relay: NodeId) -> None:
        if self.me in (relay, address.node):
            raise PeerUnreachable("the address leads through this node itself")
        if not has_direct(self._network, relay):
            await self._connect_relay(address.first_hop())
        await bounded(lambda: self._circuits.dial(relay, address.node), "dial", address.node)

    async def _connect_relay(self, told: PeerAddress) -> None:
        """Our own address of the relay comes second: the peer may reach it by IPv6 or in its LAN, and we may not."""
        own = self.named.get(told.node, told)
        for address in dict.fromkeys((told, own if own.relay is None else told)):
            try:
                return await self.connect(address)
            except PeerUnreachable as error:
                failure = error
        raise PeerUnreachable(f"its relay is unreachable ({failure})") from failure

    async def _dialled_from_source(self, address: PeerAddress) -> bool:
        """Whether the node could be dialled from the one port; a host with a name is left to the library."""
        self.from_source.discard(address.node)
        if not self.source_port or not _is_ip(address.host):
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
    async def _turn(self, node: NodeId) -> AsyncIterator[None]:
        lock = self._under_way.setdefault(node, trio.Lock())
        try:
            async with lock:
                yield
        finally:
            if not lock.statistics().tasks_waiting and not lock.locked():
                self._under_way.pop(node, None)


async def bounded(
    attempt: Callable[[], Awaitable[_T]], what: str, node: NodeId, within_s: float = DIAL_TIMEOUT_S
) -> _T:
    """Run one dialling step of the library within `within_s`; whatever it raises becomes PeerUnreachable."""
    cause: Exception
    try:
        with trio.fail_after(within_s):
            return await attempt()
    except Exception as error:
        # The library raises a dozen types here, and groups of them.
        cause = error
    said = str(cause) if isinstance(cause, CyxError) else repr(cause)
    if isinstance(cause, trio.TooSlowError):
        said = f"no answer within {within_s:g} s"
    raise PeerUnreachable(shortened(f"could not {what} {base58(node)}: {said}", 300)) from cause


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
