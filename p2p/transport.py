"""Connects a node to its peers with py-libp2p, for gossip, requests and streams.

This implements `protocol/ports/transport.py`, the only view that the scheduler has of the network. Peers are named by
their ed25519 keys, and payloads are opaque bytes. `Libp2pTransport` mostly joins the parts beside it: `host/` for TCP,
Noise and yamux, `gossip/`, `streams/`, `reach/` for NAT traversal, and `admission/` and `members/` for who may connect.

Importing libp2p takes more than a second of CPU, so only code that joins a network imports this module. The library
runs in one task, whose failure `run` raises as a single error instead of an exception group. Leaving `run`
disconnects every peer, so that none considers this node alive.
"""

from __future__ import annotations

from .patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, cast

import structlog
import trio
from libp2p.abc import INetStream
from libp2p.custom_types import TProtocol
from libp2p.network.stream.net_stream import NetStream

from ..protocol.causes import shortened
from ..protocol.envelope.identity import KeyPair
from ..protocol.errors import CyxError, LocalError, PeerUnreachable, TransientError, first_error
from ..protocol.limits.shared import ADDRESSES_MAX, SHUTDOWN_TIMEOUT_S
from ..protocol.ports.members import PUBLIC, Members
from ..protocol.ports.transport import GossipValidator, RequestHandler, Stream, StreamHandler
from ..protocol.units import NodeId, base58
from .addresses import PeerAddress, network_of, parse_address
from .admission.bans import Bans
from .admission.blocked import BlockedPeers
from .admission.deny_list import DenyList
from .admission.gate import Admission
from .admission.trimming import ConnectionTrimmer
from .figures import TransportFigures, counted
from .gossip import switch as fast_path
from .gossip.gossip import Gossip
from .host.host import (
    ALL_INTERFACES,
    build_host,
    libp2p_id,
    listen_address,
    node_of,
    reachable_addresses,
    refuse_peers,
    trim_peer_store,
)
from .limits.transport import DRAIN_TIMEOUT_S, KEEPALIVE_INTERVAL_S
from .members.gate import MemberGate
from .members.libp2p_hooks import close_links, install_gate
from .patches import install as patches
from .reach.dialling import bounded
from .reach.figures import ReachReport
from .reach.reaching import NatTraversal
from .streams import negotiation, requests
from .streams.inbound import Inbound
from .streams.muxed import Confirmation
from .streams.open_streams import OpenStreams
from .upnp import PortForwarding

_log = structlog.get_logger()


class Libp2pTransport:
    """A node's connection to the network, which is active while `run()` is open.

    - `port` 0 chooses any free port.
    - `announce` replaces the advertised addresses (multiaddrs without /p2p), for a node behind a forwarded port.
    - `deny_list` and `bans` block peers in both directions. The `bans` object may outlive the transport.
    - `fast_gossip` selects our gossip path instead of the library's. If it is None, CYXNODE_FAST_GOSSIP decides.
    - `relay` makes this node a circuit relay that always serves dial-backs.
    - `gate` admits only the members of a network. Without it, anybody may connect.
    """

    def __init__(
        self,
        key: KeyPair,
        *,
        host: str = "127.0.0.1",
        port: int = 0,
        announce: Sequence[str] = (),
        deny_list: DenyList | None = None,
        fast_gossip: bool | None = None,
        bans: Bans | None = None,
        relay: bool = False,
        gate: MemberGate | None = None,
    ) -> None:
        patches.apply()
        fast = fast_path.is_enabled(fast_gossip)
        self._node_id = key.node_id
        self._port = port
        self._is_dual_stack = host in ALL_INTERFACES
        self._listen = listen_address("0.0.0.0" if self._is_dual_stack else host, port)
        self._forwarded: tuple[str, ...] = ()
        self._bound_addresses: tuple[str, ...] = ()  # Kept while running, since the library is slow to format them.
        self._host, self._network = build_host(key, announce, fast=fast)
        self._blocked = BlockedPeers(bans if bans is not None else Bans(), deny_list)
        self._trimmer = ConnectionTrimmer(self._connections, self._needed_peers, self.hang_up)
        refuse_peers(
            self._network, self._blocked.__contains__, lambda node: self._trimmer.on_connection(node, self._nursery)
        )
        self._gossip = Gossip(self._host, self.ban, fast=fast)
        self._inbound = Inbound()
        self._admission = Admission(self._network)
        self._streams = OpenStreams()
        self._verdicts: Counter[tuple[str, str]] = Counter()
        self._reaching = NatTraversal(
            self._host, self._node_id, self, self._streams.on, self._direct_addresses, relay=relay
        )
        self._dialler = self._reaching.dialler
        self.parts = self._host, self._network, self._dialler.book, self._streams  # for `discovery/raw_streams.py`
        self._nursery: trio.Nursery | None = None
        self._stop = trio.Event()
        self._gate = gate
        if gate is not None:
            gate.attach(self)
            install_gate(self._host, self._network, gate)

    @property
    def node_id(self) -> NodeId:
        return self._node_id

    @property
    def members(self) -> Members:
        return PUBLIC if self._gate is None else self._gate.roster

    @asynccontextmanager
    async def run(self) -> AsyncIterator[Libp2pTransport]:
        """Listen and serve while the context is open, only once. Raises LocalError if the port is in use."""
        if self._stop.is_set() or self._nursery is not None:
            raise LocalError("the transport has already been run", field="transport", fix="create a new transport")
        failure: Exception | None = None
        try:
            async with trio.open_nursery() as nursery:
                try:
                    await nursery.start(self._serve)
                    yield self
                except Exception as error:
                    failure = error  # raised below: the nursery would wrap it
                finally:
                    self._stop.set()
        except ExceptionGroup as group:
            failure = failure or _unwrap_error(group)
        if failure is not None:
            raise failure

    async def _serve(self, task_status: Any) -> None:
        try:
            async with self._host.run(listen_addrs=[self._listen]):
                if not self._network.listeners:
                    raise LocalError(
                        f"{self._port} is in use", field="port", fix="stop the other program or choose another port"
                    )
                if self._is_dual_stack and not await self._network.listen(listen_address("::", self.port)):
                    _log.info("ipv6_not_available", port=self.port)
                self._bound_addresses = tuple(map(str, self._host.get_addrs()))
                async with self._gossip.run(), trio.open_nursery() as nursery:
                    self._nursery = nursery
                    nursery.start_soon(self._streams.keep_alive)
                    nursery.start_soon(self._blocked.keep_disconnecting, self.linked, self._close_peer)
                    nursery.start_soon(self._trim_peer_store)
                    nursery.start_soon(self._reaching.run)
                    if self._gate is not None:
                        await nursery.start(self._gate.run)
                    task_status.started()
                    await self._stop.wait()
                    self._reaching.stop()
                    if self._gate is not None:
                        self._gate.stop()
                    await self._disconnect_all()
                    nursery.cancel_scope.cancel()
        except Exception as error:
            raise _unwrap_error(error) from None
        finally:
            self._nursery = None
            self._bound_addresses = ()

    @property
    def port(self) -> int:
        """The port on which the running transport listens."""
        return int(str(next(iter(self._network.listeners.values())).get_addrs()[0]).split("/")[4])

    def announce_forwarding(self, forwarding: PortForwarding) -> None:
        """Advertise the router's address ahead of our own while it forwards our port."""
        port = forwarding.ports.get(self.port)
        network = network_of(forwarding.host)
        self._forwarded = (str(PeerAddress(network, forwarding.host, port, self._node_id)),) if port and network else ()

    def addresses(self) -> tuple[str, ...]:
        """Return the addresses at which peers can dial this node, with any relayed ones first."""
        return (*self._reaching.reach.circuit_addresses(), *self._direct_addresses())[:ADDRESSES_MAX]

    @property
    def reach_report(self) -> ReachReport:
        """The current reachability status."""
        return self._reaching.reach.report

    @property
    def reach_changed(self) -> trio.Event:
        """An event that is set when `reach_report` changes, and then replaced by a new one."""
        return self._reaching.reach.changed

    @property
    def lacks_relay(self) -> bool:
        """Whether this node is probably unreachable, and has no reservation at a relay."""
        return self._reaching.reach.lacks_relay

    def _direct_addresses(self) -> tuple[str, ...]:
        bound_addresses = self._bound_addresses or map(str, self._host.get_addrs())
        return tuple(dict.fromkeys((*self._forwarded, *reachable_addresses(bound_addresses))))

    def connected(self) -> frozenset[NodeId]:
        """Return the admitted peers with a live connection."""
        return self.linked() if self._gate is None else frozenset(filter(self._gate.roster.admits, self.linked()))

    def linked(self) -> frozenset[NodeId]:
        """Return all peers with a live connection, including those that are not admitted."""
        return frozenset(self._connections())

    def _connections(self) -> list[NodeId]:
        """Return the peer of each live connection."""
        peers = self._network.connections
        nodes = (node_of(peer) for peer in peers for connection in peers[peer] if not connection.is_closed)
        return [node for node in nodes if node is not None]

    def _needed_peers(self) -> set[NodeId]:
        return self._gossip.mesh_peers() | self._streams.peers() | self._reaching.needed_peers()

    def learn(self, node: NodeId, addresses: Sequence[str]) -> None:
        """Store the addresses of `node`, dropping invalid ones."""
        dropped = self._dialler.book.learn(node, addresses)
        if dropped:
            _log.info("addresses_dropped", peer=base58(node), count=dropped)

    def known_addresses(self, node: NodeId) -> tuple[str, ...]:
        """Return the stored addresses of `node`, newest first."""
        return tuple(map(str, self._dialler.book.of(node)))

    async def connect(self, address: str) -> NodeId:
        """Dial `address`, unless its node is connected already."""
        target = parse_address(address)
        self._check_peer(target.node)
        await self._dialler.connect(target, named=True)
        return target.node

    async def dial(self, node: NodeId) -> None:
        """Connect to `node` at its stored addresses, unless it is connected already."""
        self._check_peer(node)
        await self._dialler.reach(node)

    def figures(self) -> TransportFigures:
        """Return the current metrics."""
        return TransportFigures(
            connected=len(self.connected()),
            addresses_known=len(self._dialler.book),
            inbound_open=self._admission.limits.open,
            inbound_refused=dict(self._admission.limits.refused),
            streams_open=self._inbound.open,
            streams_served=dict(self._inbound.served),
            streams_refused=dict(self._inbound.refused),
            gossip=dict(self._verdicts),
            banned=len(self._blocked.bans.nodes),
            reach=self._reaching.figures(),
        )

    async def drain(self) -> None:
        """Refuse new connections, and wait up to DRAIN_TIMEOUT_S for open streams. Existing connections stay open."""
        self._admission.limits.draining = True
        with trio.move_on_after(DRAIN_TIMEOUT_S):
            while self._inbound.open:  # noqa: ASYNC110 -- it ends once in a process, within seconds
                await trio.sleep(0.02)

    @property
    def draining(self) -> bool:
        """Whether `drain` was called."""
        return self._admission.limits.draining

    async def disconnect(self, node: NodeId) -> None:
        """Close all connections to `node`; streams to it break. A relay through which others reach us is kept."""
        if not self._reaching.reach.is_own_relay(node):
            await self._close_peer(node)

    async def hang_up(self, node: NodeId) -> None:
        """Close all connections to `node`, even if it is our relay or does not cooperate."""
        await close_links(self._network, node)

    async def _close_peer(self, node: NodeId) -> None:
        with trio.move_on_after(SHUTDOWN_TIMEOUT_S):
            await self._network.close_peer(libp2p_id(node))

    def subscribe(self, topic: str, validator: GossipValidator) -> AbstractAsyncContextManager[None]:
        """Subscribe to a topic while the context is open. Raises LocalError if it is already subscribed."""
        if self._gate is not None:
            validator = self._gate.filtered(validator)
        return self._gossip.subscribe(topic, counted(topic, validator, self._verdicts))

    async def publish(self, topic: str, data: bytes) -> None:
        """Publish `data`, and log it if no connected peer subscribes to the topic."""
        await self._gossip.publish(topic, data)

    def serve(self, protocol: str, handler: RequestHandler) -> None:
        """Register the only request handler of `protocol`."""
        self._inbound.serve(protocol, handler)
        self._accept(protocol)

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None:
        """Register the only stream handler of `protocol`."""
        self._inbound.serve_stream(protocol, handler)
        self._accept(protocol)

    async def request(self, node: NodeId, protocol: str, payload: bytes, *, timeout_s: float) -> bytes:
        """Send a request to `node`, dialling it if necessary, and return the response."""
        return await requests.ask(self._open_unconfirmed, node, protocol, payload, timeout_s)

    async def open_stream(self, node: NodeId, protocol: str) -> Stream:
        """Open a stream to `node`, dialling it when needed."""
        return self._streams.track(node, await self.open_raw(node, protocol))

    async def open_raw(self, node: NodeId, protocol: str) -> NetStream:
        """Open an unframed stream, for a libp2p protocol that does its own framing."""
        raw, confirm = await self._propose(node, protocol)
        await confirm()
        return raw

    async def _open_unconfirmed(self, node: NodeId, protocol: str) -> Stream:
        """Open a stream that can be written at once. Its first read fails if the peer has not accepted it."""
        return self._streams.track(node, *await self._propose(node, protocol))

    async def _propose(self, node: NodeId, protocol: str) -> tuple[NetStream, Confirmation]:
        """Return a new stream, and a function that waits until the peer has accepted its protocol."""
        await self.dial(node)
        self._trimmer.record_use(node, protocol)

        async def propose() -> NetStream:
            if self._gate is not None and not await self._gate.allows_stream(node, protocol):
                raise PeerUnreachable("the peer is not a member of this network")
            return await negotiation.propose(self._network, libp2p_id(node), protocol)

        action = f"open {protocol} to"
        raw = await bounded(propose, action, node)
        return raw, partial(bounded, partial(negotiation.confirm, raw, protocol), action, node)

    def accept_raw(self, protocol: str, handler: Callable[[NodeId, NetStream], Awaitable[None]]) -> None:
        """Register a handler for unframed streams. Streams from blocked peers are reset."""

        async def handle_stream(stream: INetStream) -> None:
            peer = node_of(stream.muxed_conn.peer_id)
            if peer is None or peer in self._blocked:
                await stream.reset()
                return
            self._trimmer.record_use(peer, protocol)
            await handler(peer, cast(NetStream, stream))

        self._host.set_stream_handler(TProtocol(protocol), handle_stream)

    def _accept(self, protocol: str) -> None:
        self.accept_raw(protocol, lambda peer, raw: self._inbound.handle(protocol, self._streams.track(peer, raw)))

    def _check_peer(self, node: NodeId) -> None:
        if node == self._node_id:
            raise LocalError("the peer is this node itself", field="node", fix="use another peer")
        if self._nursery is None:
            raise LocalError("the transport is not running", field="transport", fix="enter run() first")
        if cause := self._blocked.cause(node):
            raise PeerUnreachable(f"{base58(node)} {cause}")
        if self._gate is not None:
            self._gate.check_dial(node)

    def ban(self, node: NodeId) -> None:
        """Disconnect a peer, and refuse its connections until the ban expires.

        The library's blacklist is not used, because it never expires and crashes the swarm if the peer disconnects
        first.
        """
        self._blocked.bans.add(node)
        if self._nursery is not None:
            self._nursery.start_soon(self._close_peer, node)

    async def _trim_peer_store(self) -> None:
        """Periodically evict disconnected peers from the peer store."""
        while True:
            await trio.sleep(KEEPALIVE_INTERVAL_S)
            trim_peer_store(self._network)

    async def _disconnect_all(self) -> None:
        """Close all connections, without waiting for the 0.2 s that the library sleeps after each."""
        closed_events = [cast(Any, each.muxed_conn).event_closed for each in self._network.get_connections()]
        async with trio.open_nursery() as nursery:

            async def stop_when_closed() -> None:
                for event in closed_events:
                    await event.wait()
                nursery.cancel_scope.cancel()

            nursery.start_soon(stop_when_closed)
            async with trio.open_nursery() as closers:
                for node in self.linked():
                    closers.start_soon(self._close_peer, node)
            nursery.cancel_scope.cancel()


def _unwrap_error(error: BaseException) -> Exception:
    """Return the first CyxError in nested exception groups, or else a TransientError for the library's error."""
    cause = first_error(error)
    return cause if isinstance(cause, CyxError) else TransientError(shortened(f"the network stopped: {cause!r}", 300))
