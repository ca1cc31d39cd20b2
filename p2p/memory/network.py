"""A simulated network with latency, loss and partitions, for in-memory transports.

Every delivery is a timed action in one queue, which a single task runs in order. There are no sockets, no wall clock
and no iteration over unordered collections, so the seed determines a run. Time is trio's, and therefore virtual under a
MockClock.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import asynccontextmanager
from itertools import count
from math import ceil, inf
from random import Random
from typing import Any, Generic, Protocol, TypeVar

import structlog
import trio

from ...protocol.errors import PeerUnreachable
from ...protocol.units import NodeId, base58
from ..addresses import PeerAddress
from ..limits.reach import DIAL_TIMEOUT_S
from .stream import MemoryStream

_log = structlog.get_logger()
Latency = Callable[[NodeId, NodeId, Random], float]  # One-way delay in seconds between two nodes, at least 0
Traffic = Callable[[str, NodeId, NodeId, str, bytes], None]
"""Called for each frame with its kind, sender, receiver, gossip topic and data.

The kind is 'stream', 'gossip', 'duplicate' (a copy that is not delivered) or 'control'. All but streams are padded with
zeros to their size on a real connection.
"""
_PORT = 4001
_RESEND_S = 0.2
_BATCH = 256


class AttachedNode(Protocol):
    """The part of a transport that the network uses."""

    address: PeerAddress

    @property
    def node_id(self) -> NodeId: ...
    def accepts(self, node: NodeId) -> bool: ...
    def admit_inbound(self, host: str) -> bool: ...
    def links(self) -> Sequence[Link[Any]]: ...
    def link_to(self, node: NodeId) -> Link[Any] | None: ...
    def remember_link(self, node: NodeId, link: Link[Any]) -> None: ...
    def forget_link(self, node: NodeId, link: Link[Any]) -> None: ...
    def die(self) -> None: ...


N = TypeVar("N", bound=AttachedNode)


def constant_latency(seconds: float) -> Latency:
    """Return a latency model in which every link has the same one-way delay."""
    return lambda _from, _to, _rng: seconds


class Link(Generic[N]):
    """A connection between two nodes, with the streams on it."""

    def __init__(self, network: MemoryNetwork[N], first: N, second: N) -> None:
        self._network = network
        self.ends = {first.node_id: first, second.node_id: second}
        self._opposite_ends = {first.node_id: second, second.node_id: first}
        self.dialled_by = first.node_id
        self.alive = True
        self._streams: list[MemoryStream] = []
        self._last_arrival = dict.fromkeys(self.ends, 0.0)

    @property
    def has_streams(self) -> bool:
        return not all(stream.over for stream in self._streams)

    def other(self, node: NodeId) -> N:
        """Return the transport at the opposite end from `node`."""
        return self._opposite_ends[node]

    def post(self, sender: NodeId, receiver: NodeId, action: Callable[[], None]) -> None:
        """Run `action` at `receiver` after the delay and in order, if the link is still alive then."""
        delay_s = self._network.delay_s(sender, receiver) + self._network.stalled_s(sender, receiver)
        due_s = max(self._network.sent_at(sender) + delay_s, self._last_arrival[receiver])
        self._last_arrival[receiver] = due_s
        self._network.post(due_s, lambda: action() if self.alive else None)

    def open_stream(self, opener: NodeId) -> tuple[MemoryStream, MemoryStream]:
        """Create a stream and return both ends, the opener's first."""
        remote = self.other(opener).node_id
        pair = MemoryStream.pair(
            opener,
            remote,
            lambda action: self.post(remote, opener, action),
            lambda action: self.post(opener, remote, action),
            self._network.transmit,
        )
        self._streams = [stream for stream in self._streams if not stream.over]
        self._streams.extend(pair)
        return pair

    def cut(self) -> None:
        """End the connection: every stream on it breaks at both ends."""
        if self.alive:
            self.alive = False
            for node, end in self.ends.items():
                end.forget_link(self.other(node).node_id, self)
            for stream in self._streams:
                stream.break_off()


def _ignore_traffic(kind: str, sender: NodeId, receiver: NodeId, topic: str, data: bytes) -> None:
    """Ignore a transmission. This is the default `Traffic` callback."""


class MemoryNetwork(Generic[N]):
    """Connects in-memory nodes and delivers their traffic.

    `loss` is the fraction of gossip messages lost per link. Lost stream data is retransmitted instead, and arrives
    late. If `grain_s` is set, arrival times are rounded up to its multiples, so that close arrivals share one wake-up.
    """

    def __init__(self, rng: Random, *, latency: Latency | None = None, loss: float = 0.0, grain_s: float = 0.0) -> None:
        self.loss = loss
        self._grain_s = grain_s
        self.traffic: Traffic = _ignore_traffic
        self.uplinks: dict[NodeId, int] = {}
        """The upload bandwidth that a node's streams share, in bytes per second. Unlisted nodes have no limit."""
        self._sent_at: dict[NodeId, float] = {}
        self._rng = rng
        self._latency = latency or constant_latency(0.001)
        self._actions: dict[float, deque[Callable[[], None]]] = {}  # by the time at which they are due
        self._due_times: list[float] = []  # a heap of those times
        self._wake_at_s = -inf  # When the delivering task wakes up, if it is asleep.
        self._early_wake = trio.CancelScope()  # Its deadline ends that sleep for an action that is posted later.
        self._numbers: dict[NodeId, int] = {}
        self._nodes: dict[NodeId, N] = {}
        self._groups: dict[NodeId, int] = {}
        self._stalled: dict[NodeId, float] = {}

    @asynccontextmanager
    async def run(self) -> AsyncIterator[MemoryNetwork[N]]:
        """Deliver while the context is open."""
        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._deliver)
            try:
                yield self
            except Exception as error:
                failure = error  # raised below: the nursery would wrap it
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure

    def partition(self, groups: Sequence[Collection[NodeId]]) -> None:
        """Partition the network, and break the connections between groups. Unlisted nodes form one more group."""
        self._groups = {node: number for number, group in enumerate(groups, 1) for node in group}
        for node in list(self._nodes):
            for link in self._nodes[node].links():
                if not self.reachable(node, link.other(node).node_id):
                    link.cut()
        _log.info("network_partitioned", groups=len(groups))

    def heal(self) -> None:
        """End all partitions. Connections are not restored by themselves."""
        self._groups = {}

    def kill(self, node: NodeId) -> None:
        """Crash a node: its handlers stop and its connections break. It can be restarted with a new transport."""
        if node in self._nodes:
            self._nodes[node].die()
            _log.info("node_killed", node=base58(node))

    def stall(self, node: NodeId, seconds: float) -> None:
        """Delay all traffic to and from `node` for `seconds`, without breaking its connections.

        Traffic that is already in flight still arrives.
        """
        self._stalled[node] = max(trio.current_time() + seconds, self._stalled.get(node, 0.0))
        _log.info("node_stalled", node=base58(node), seconds=seconds)

    def stalled_s(self, node: NodeId, other: NodeId) -> float:
        """Return the time until neither of two nodes is stalled."""
        if not self._stalled:
            return 0.0
        until_s = max(self._stalled.get(node, 0.0), self._stalled.get(other, 0.0))
        return max(0.0, until_s - trio.current_time())

    def transmit(self, sender: NodeId, receiver: NodeId, frame: bytes) -> None:
        """Report a stream frame, and charge it to its sender's uplink."""
        self.traffic("stream", sender, receiver, "", frame)
        if sender in self.uplinks:
            self._sent_at[sender] = self.sent_at(sender) + len(frame) / self.uplinks[sender]

    def sent_at(self, sender: NodeId) -> float:
        """Return the time at which the sender's uplink will have sent everything that is queued."""
        return max(trio.current_time(), self._sent_at.get(sender, 0.0))

    def reachable(self, node: NodeId, other: NodeId) -> bool:
        """Return whether both nodes are running and in the same partition."""
        same_partition = self._groups.get(node, 0) == self._groups.get(other, 0)
        return same_partition and node in self._nodes and other in self._nodes

    def delay_s(self, sender: NodeId, receiver: NodeId) -> float:
        """Draw the one-way delay of stream data, including a retransmission if it is lost."""
        delay = self._latency(sender, receiver, self._rng)
        return delay + _RESEND_S if self.lost() else delay

    def gossip_delay_s(self, sender: NodeId, receiver: NodeId) -> float:
        """Draw the one-way delay of a gossip message."""
        delay_s = self._latency(sender, receiver, self._rng)
        return delay_s + self.stalled_s(sender, receiver) if self._stalled else delay_s

    def lost(self) -> bool:
        """Draw whether the next transmission is lost."""
        return self.loss > 0 and self._rng.random() < self.loss

    def address_of(self, node: NodeId) -> PeerAddress:
        """Return a node's address, which stays the same after a restart."""
        number = self._numbers.setdefault(node, len(self._numbers) + 1)
        return PeerAddress("ip4", f"10.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}", _PORT, node)

    async def dial(self, local: N, address: PeerAddress) -> Link[N]:
        """Connect `local` to `address`. Raises PeerUnreachable unless the named node answers there."""
        remote = self._nodes.get(address.node)
        if remote is None or (remote.address.host, remote.address.port) != (address.host, address.port):
            await trio.sleep(2 * self.delay_s(local.node_id, address.node))
            raise PeerUnreachable(f"{base58(address.node)} does not answer at {address.host}")
        stalled_s = self.stalled_s(local.node_id, address.node)
        if not self.reachable(local.node_id, address.node) or stalled_s > DIAL_TIMEOUT_S:
            await trio.sleep(DIAL_TIMEOUT_S)
            raise PeerUnreachable(f"{base58(address.node)} did not answer in time")
        await trio.sleep(2 * self.delay_s(local.node_id, address.node) + stalled_s)
        if not self.reachable(local.node_id, address.node):
            raise PeerUnreachable(f"{base58(address.node)} disconnected")
        return local.link_to(address.node) or self._connect(local, self._nodes[address.node])

    def _connect(self, local: N, remote: N) -> Link[N]:
        if not (local.accepts(remote.node_id) and remote.accepts(local.node_id)):
            raise PeerUnreachable(f"{base58(remote.node_id)} accepts no more connections")
        if not remote.admit_inbound(local.address.host):
            raise PeerUnreachable(f"{base58(remote.node_id)} is refusing all connections")
        link = Link(self, local, remote)
        local.remember_link(remote.node_id, link)
        remote.remember_link(local.node_id, link)
        return link

    def enter(self, transport: N) -> None:
        """Attach a node that has started."""
        self._nodes[transport.node_id] = transport

    def leave(self, transport: N) -> None:
        """Detach a node that has stopped, and break its connections."""
        if self._nodes.get(transport.node_id) is transport:
            del self._nodes[transport.node_id]
            self._stalled.pop(transport.node_id, None)
        for link in transport.links():
            link.cut()

    def post(self, due_s: float, action: Callable[[], None]) -> None:
        """Run `action` at trio time `due_s`; actions of one moment run in the order in which they were posted."""
        if self._grain_s:
            due_s = ceil(due_s / self._grain_s) * self._grain_s
        actions = self._actions.get(due_s)
        if actions is None:
            actions = self._actions[due_s] = deque()
            heapq.heappush(self._due_times, due_s)
            if due_s < self._wake_at_s:
                self._wake_at_s = self._early_wake.deadline = due_s
        actions.append(action)

    async def _deliver(self) -> None:
        due_times = self._due_times
        turns = count()
        now = trio.current_time()
        while True:
            with trio.CancelScope() as self._early_wake:  # Most sleeps run to their end, and so share one scope.
                for turn in turns:
                    if turn % _BATCH == 0:
                        await trio.lowlevel.checkpoint()
                    if due_times and due_times[0] <= now:
                        self._take_next_action()()
                        continue
                    now = trio.current_time()
                    if not due_times or due_times[0] > now:
                        await self._sleep_until(due_times[0] if due_times else inf)

    def _take_next_action(self) -> Callable[[], None]:
        actions = self._actions[self._due_times[0]]
        if len(actions) == 1:
            del self._actions[heapq.heappop(self._due_times)]
        return actions.popleft()

    async def _sleep_until(self, wake_at_s: float) -> None:
        self._wake_at_s = wake_at_s
        try:
            await trio.sleep_until(wake_at_s)
        finally:
            self._wake_at_s = -inf
