"""The `Transport` port in memory: for simulations and tests, on virtual time, without sockets and libp2p.

Its errors, limits, validators and bans behave like those of the libp2p transport, and one test suite checks both.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

import structlog
import trio

from ...protocol.errors import LocalError, PeerUnreachable
from ...protocol.ports.transport import (
    GossipMessage,
    GossipValidator,
    GossipVerdict,
    RequestHandler,
    Stream,
    StreamHandler,
)
from ...protocol.units import NodeId, base58
from ..addresses import AddressBook, PeerAddress, parse_address
from ..admission.bans import Bans
from ..admission.connection_limits import ConnectionLimits
from ..admission.trimming import ConnectionTrimmer
from ..gossip.subscriptions import Misbehaviour, TopicSubscriptions, check_message
from ..limits.transport import PEERS_CONNECTED_MAX
from ..members.gate import MemberGate
from ..streams import requests
from ..streams.inbound import Inbound
from .gossip import MemoryRouter
from .network import Link, MemoryNetwork

_log = structlog.get_logger()


class MemoryTransport:
    """A node on a MemoryNetwork while `run()` is open. With a `gate`, it admits only the members of a network."""

    def __init__(
        self, network: MemoryNetwork[MemoryTransport], node_id: NodeId, *, gate: MemberGate | None = None
    ) -> None:
        self._network = network
        self._node_id = node_id
        self.address: PeerAddress = network.address_of(node_id)
        self._book = AddressBook()
        self._inbound = Inbound()
        self._subscriptions = TopicSubscriptions()
        self._misbehaviour = Misbehaviour()
        self._connection_limits = ConnectionLimits()
        self._bans = Bans(now_ms=lambda: round(1000 * trio.current_time()))
        self._links: dict[NodeId, Link[MemoryTransport]] = {}
        self._trimmer = ConnectionTrimmer(self._links.keys, self._needed_peers, self.disconnect)
        self._router = MemoryRouter(network, node_id, self._deliver, None if gate is None else gate.serves)
        self._handlers: trio.Nursery | None = None
        self._ran = False
        self._gate = gate
        if gate is not None:
            gate.attach(self)

    @property
    def node_id(self) -> NodeId:
        return self._node_id

    @asynccontextmanager
    async def run(self) -> AsyncIterator[MemoryTransport]:
        """Serve while the context is open. A transport can be run only once."""
        if self._ran:
            raise LocalError("the transport has already been run", field="transport", fix="create a new transport")
        self._ran = True
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            await nursery.start(self._serve)
            try:
                yield self
            except Exception as error:
                failure = error  # raised below: the nursery would wrap it
            finally:
                self.die()
        if failure is not None:
            raise failure

    async def _serve(self, task_status: Any) -> None:
        async with trio.open_nursery() as self._handlers:
            self._network.enter(self)
            if self._gate is not None:
                await self._handlers.start(self._gate.run)
            task_status.started()
            task_status = trio.TASK_STATUS_IGNORED
            await trio.sleep_forever()
        task_status.started()  # in case the node was killed while its gate started

    def die(self) -> None:
        """Stop at once: handlers are cancelled, connections break."""
        self._network.leave(self)
        if self._handlers is not None:
            self._handlers.cancel_scope.cancel()
            self._handlers = None

    def addresses(self) -> tuple[str, ...]:
        """Return the addresses at which peers can dial this node."""
        return (str(self.address),)

    def connected(self) -> frozenset[NodeId]:
        """Return the admitted peers with a live connection."""
        return self.linked() if self._gate is None else frozenset(filter(self._gate.roster.admits, self.linked()))

    def linked(self) -> frozenset[NodeId]:
        """Return all peers with a live connection, including those that are not admitted."""
        return frozenset(self._links)

    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        """Store the addresses of `node`, dropping invalid ones."""
        dropped = self._book.learn(node, addresses)
        if dropped:
            _log.info("addresses_dropped", peer=base58(node), count=dropped)

    async def connect(self, address: str) -> NodeId:
        """Dial `address`, unless its node is connected already."""
        target = parse_address(address)
        self._check_peer(target.node)
        if target.node not in self._links:
            await self._network.dial(self, target)
            self._book.worked(target)
        return target.node

    async def disconnect(self, node: NodeId) -> None:
        """Close the connection to `node`; streams on it break."""
        await trio.lowlevel.checkpoint()
        if node in self._links:
            self._links[node].cut()

    hang_up = disconnect

    def subscribe(self, topic: str, validator: GossipValidator) -> AbstractAsyncContextManager[None]:
        """Join a topic while the context is open; LocalError when it is joined already."""
        if self._gate is not None:
            validator = self._gate.filtered(validator)
        return self._subscribe(topic, validator)

    @asynccontextmanager
    async def _subscribe(self, topic: str, validator: GossipValidator) -> AsyncIterator[None]:
        with self._subscriptions.open(topic, validator):
            self._router.join(topic)
            try:
                await trio.lowlevel.checkpoint()
                yield
            finally:
                self._router.leave(topic)

    async def publish(self, topic: str, data: bytes) -> None:
        """Publish `data`, and log it if no connected peer subscribes to the topic."""
        check_message(topic, data)
        await trio.lowlevel.checkpoint()
        if not self._router.publish(topic, bytes(data)):
            _log.debug("gossip_unheard", topic=topic, peers=len(self._links))

    def serve(self, protocol: str, handler: RequestHandler) -> None:
        """Register the only request handler of `protocol`."""
        self._inbound.serve(protocol, handler)

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None:
        """Register the only stream handler of `protocol`."""
        self._inbound.serve_stream(protocol, handler)

    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a request to `node`, dialling it if necessary, and return the response."""
        return await requests.ask(partial(self._open, is_request=True), node, protocol, payload, timeout_s)

    async def open_stream(self, node: NodeId, protocol: str) -> Stream:
        """Open a stream to `node`, dialling it when needed."""
        return await self._open(node, protocol, is_request=False)

    async def _open(self, node: NodeId, protocol: str, *, is_request: bool) -> Stream:
        """Open a stream in one round trip. A request is sent without waiting for it (`streams/negotiation.py`)."""
        self._check_peer(node)
        link = self._links.get(node) or await self._dial(node)
        self._trimmer.record_use(node, protocol)
        if self._gate is not None and not await self._gate.allows_stream(node, protocol):
            raise PeerUnreachable(f"{base58(node)} is not a member of this network")
        network = self._network
        remote = link.other(self._node_id)
        is_immediate = is_request and link.alive and protocol in remote._inbound.protocols
        negotiation_s = 0.0 if is_immediate else 2 * network.delay_s(self._node_id, node)
        await trio.sleep(negotiation_s + network.stalled_s(self._node_id, node))
        if not link.alive or protocol not in remote._inbound.protocols or remote._handlers is None:
            raise PeerUnreachable(f"could not open {protocol} to {base58(node)}")
        local_end, remote_end = link.open_stream(self._node_id)
        remote._handlers.start_soon(remote._handle_stream, protocol, remote_end)
        return local_end

    async def _handle_stream(self, protocol: str, stream: Stream) -> None:
        self._trimmer.record_use(stream.peer, protocol)
        if self._gate is None or await self._gate.allows_stream(stream.peer, protocol):
            await self._inbound.handle(protocol, stream)
        else:
            await stream.reset()

    async def _dial(self, node: NodeId) -> Link[MemoryTransport]:
        cause = "no address is known"
        for address in self._book.of(node):
            try:
                return await self._network.dial(self, address)
            except PeerUnreachable as error:
                cause = str(error)
        raise PeerUnreachable(f"{base58(node)} cannot be reached: {cause}")

    def links(self) -> tuple[Link[MemoryTransport], ...]:
        """Return our connections, the oldest first."""
        return tuple(self._links.values())

    def link_to(self, node: NodeId) -> Link[MemoryTransport] | None:
        """Return the connection to `node`, if there is one."""
        return self._links.get(node)

    def accepts(self, node: NodeId) -> bool:
        """Return whether another connection with `node` is allowed, in either direction."""
        return node not in self._bans and len(self._links) < 2 * PEERS_CONNECTED_MAX

    def admit_inbound(self, host: str) -> bool:
        """Count an inbound connection against the limits of `host`, and return whether it is admitted."""
        return not self._connection_limits.enter(host, trio.current_time())

    def remember_link(self, node: NodeId, link: Link[MemoryTransport]) -> None:
        """Record a new connection with `node`."""
        self._links[node] = link
        self._trimmer.on_connection(node, self._handlers)
        if self._gate is not None:
            self._gate.on_connection(node, is_outbound=link.dialled_by == self._node_id)
        self._router.add_peer(link.other(self._node_id)._router, link)

    def forget_link(self, node: NodeId, link: Link[MemoryTransport]) -> None:
        """Record that a connection with `node` has ended."""
        if self._links.get(node) is link:
            del self._links[node]
            if link.dialled_by != self._node_id:
                self._connection_limits.leave(link.other(self._node_id).address.host)
            self._router.remove_peer(node)

    def _needed_peers(self) -> set[NodeId]:
        """Return the peers that this node has grafted, or that have an open stream."""
        return self._router.grafted_peers() | {node for node, link in self._links.items() if link.has_streams}

    def _check_peer(self, node: NodeId) -> None:
        if node == self._node_id:
            raise LocalError("the peer is this node itself", field="node", fix="use another peer")
        if self._handlers is None:
            raise LocalError("the transport is not running", field="transport", fix="enter run() first")
        if node in self._bans:
            raise PeerUnreachable(f"{base58(node)} is banned here")
        if self._gate is not None:
            self._gate.check_dial(node)

    def _deliver(self, message: GossipMessage) -> bool:
        """Pass a gossip message to its validator, and return whether it may be forwarded."""
        verdict = self._subscriptions.judge(message)
        if verdict is GossipVerdict.REJECT and self._misbehaviour.count(message.forwarder):
            self._bans.add(message.forwarder)
            self._links[message.forwarder].cut()
        return verdict is GossipVerdict.ACCEPT
