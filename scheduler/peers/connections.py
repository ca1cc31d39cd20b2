"""Keeps a node connected by choosing which peers to query and dial.

Peers come from the bootstrap list, the disk (`known.py`) and peer exchange (`exchange.py`). A node with too few
connections (see `presence/cells.py`) queries often, and any other once per EXCHANGE_INTERVAL_S. To spare the bootstrap
nodes, a node of an open network disconnects from them as soon as it has another peer.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits import presence as limits
from ...protocol.limits.shared import PEERS_KNOWN_MAX
from ...protocol.units import NodeId
from ..presence.cells import missing, shard_of
from ..wire.supervision import plain_nursery
from .exchange import PeerExchange
from .sight import PeerView

BOOTSTRAP_WAIT_S = 1.0
MIN_EXCHANGE_INTERVAL_S = 1.0
"""The interval between exchanges while no peer is known, and the initial value of the backoff."""


@dataclass(slots=True)
class Connections:
    """Maintains one node's connections, and looks up the addresses of specific peers."""

    presence: PeerView
    exchange: PeerExchange
    wake: trio.Event = field(default_factory=trio.Event)
    """Set this to start the next round immediately, for example after this node's addresses have changed."""
    is_waiting_for_nodes: Callable[[], bool] = lambda: False
    """Returns whether a buyer is waiting for a node.

    Peers are then queried often, since a node may just have joined.
    """
    _last_lookup_s: BoundedDict[NodeId, float] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))

    async def keep_connected(self) -> None:
        """Run rounds of peer exchange and dialling until cancelled."""
        self._load_stored_peers()
        delay_s = MIN_EXCHANGE_INTERVAL_S
        last_round_s = -math.inf
        alone_since_s = math.inf
        while True:
            now_s = trio.current_time()
            alone_since_s = min(alone_since_s, now_s) if self._is_only_provider() else math.inf
            pause_s = min(limits.EXCHANGE_ALONE_S, limits.EXCHANGE_ALONE_SHARE * (now_s - alone_since_s))
            interval_s = limits.SPLIT_HEAL_S if self.presence.split.is_suspected else limits.EXCHANGE_INTERVAL_S
            due = trio.current_time() - last_round_s >= self.presence.jittered(interval_s)
            if (
                due
                or (now_s - last_round_s >= pause_s and self._needs_peers())
                or self.is_waiting_for_nodes()
                or (not self.presence.known_peers and self._unstored_peers())
            ):
                last_round_s = trio.current_time()
                await self._run_round(due)
            # Newly found peers may report more addresses, so query again soon and then back off.
            delay_s = min(limits.EXCHANGE_SHORT_S, 2 * delay_s) if self._knows_pool_peer() else MIN_EXCHANGE_INTERVAL_S
            with trio.move_on_after(self.presence.jittered(delay_s)):
                await self.wake.wait()
                alone_since_s = math.inf
                delay_s = MIN_EXCHANGE_INTERVAL_S
            self.wake = trio.Event()

    @property
    def has_few_peers(self) -> bool:
        """Whether fewer than half of the desired connections exist, however many nodes are known."""
        return len(self.presence.wire.transport.connected() & self.pool_peers()) < limits.PEERS_WANTED // 2

    def suggest(self, peers: Mapping[NodeId, Sequence[str]]) -> None:
        """Add peers that another process has met as candidates for dialling, and start a round."""
        for node, addresses in peers.items():
            if self.exchange.suggest(node, addresses):
                self.wake.set()

    def wants(self, node: NodeId) -> bool:
        """Return whether a connection to `node` is worth keeping after its original purpose is served."""
        return node in self.exchange.bootstrap_nodes or (self.has_few_peers and node in self.pool_peers())

    def pool_peers(self) -> set[NodeId]:
        """Return the known nodes of this node's pool, or of all pools if this node sells nothing."""
        return set(self._each_pool_peer())

    def _each_pool_peer(self) -> Iterator[NodeId]:
        """Yield the nodes of `pool_peers`, some of them twice. Most callers need only the first few."""
        own_pool = self.presence.cell.execution_class
        for node, pool in self.exchange.candidates.items():
            if own_pool in (b"", pool):
                yield node
        yield from self.presence.alive(own_pool)

    def _knows_pool_peer(self) -> bool:
        return next(self._each_pool_peer(), None) is not None

    def _peers_to_dial(self) -> list[NodeId]:
        wire = self.presence.wire
        return missing(wire.me, self.pool_peers(), wire.transport.connected(), self.presence.cell)

    def _needs_peers(self) -> bool:
        """Return whether this node dials peers, and either lacks connections or knows no peer in its gossip shard."""
        return self._should_dial() and (
            not any(map(self.presence.cell.holds, self._each_pool_peer())) or bool(self._peers_to_dial())
        )

    def _is_only_provider(self) -> bool:
        """Return whether this provider reaches a bootstrap node and knows no other provider. Newcomers will dial it."""
        if self.presence.offer is None or self._knows_pool_peer():
            return False
        return not self.exchange.bootstrap_nodes.isdisjoint(self.presence.wire.transport.connected())

    def _should_dial(self) -> bool:
        return bool(self.presence.bootstrap or self.presence.offer or self.presence.known_peers)

    def _unstored_peers(self) -> list[NodeId]:
        """Return connected peers of our pool that dialled us and were never queried, so are not stored yet."""
        stored_peers = self.presence.known_peers
        connected = self.presence.wire.transport.connected() & self.pool_peers()
        return sorted(connected - stored_peers.keys())[: limits.PEERS_WANTED] if stored_peers is not None else []

    def _load_stored_peers(self) -> None:
        """Make the stored peers candidates for dialling.

        This happens at startup and when all other peers have failed.
        """
        for peer in self.presence.known_peers.latest() if self.presence.known_peers is not None else ():
            node = NodeId(peer.node)
            if node != self.presence.wire.me:
                self.presence.wire.transport.learn(node, peer.addresses)
                self.exchange.candidates[node] = peer.execution_class

    async def _run_round(self, due: bool) -> None:
        """Connect to the bootstrap nodes, and then exchange peers.

        If the periodic exchange is `due`, unreachable bootstrap nodes are retried too, since they may know another part
        of the network. Dialling one that has gone takes seconds, for which a node without peers does not wait.
        """
        joined = trio.Event()

        async def start_early() -> None:
            with trio.move_on_after(BOOTSTRAP_WAIT_S):
                return await joined.wait()
            await self._exchange_peers()

        async with plain_nursery() as nursery:
            if not self.presence.wire.transport.connected() & self.pool_peers():
                nursery.start_soon(start_early)
            await self.exchange.join_bootstrap_nodes(every=due)
            joined.set()
        await self._exchange_peers()

    async def _exchange_peers(self) -> None:
        """Query the bootstrap nodes or one peer, dial missing connections, and disconnect from bootstrap nodes."""
        transport = self.presence.wire.transport
        exchange = self.exchange
        may_be_partitioned = self.presence.split.is_suspected
        own_pool = self.presence.cell.execution_class
        connected = transport.connected()
        targets = sorted(exchange.bootstrap_nodes & connected) or exchange.rotated(sorted(connected))[:1]
        pool = own_pool if may_be_partitioned or self._needs_peers() else b""
        for node in targets:
            await exchange.ask(node, pool)
        if may_be_partitioned:
            await exchange.ask_all(exchange.rotated(self._peers_across_partition())[: limits.SPLIT_DIALS_MAX], own_pool)
        await exchange.ask_all(self._unstored_peers())
        if self._should_dial():
            await self._dial(self._peers_to_dial())
            if len(transport.connected() - exchange.bootstrap_only) < limits.PEERS_WANTED // 2:
                await self._dial([node for node in exchange.candidates if node not in transport.connected()])
        if not transport.connected() and not exchange.candidates:
            self._load_stored_peers()
        # A member would dial the founder again within seconds, to ask for the member list.
        if transport.connected() - exchange.bootstrap_only and not self.presence.wire.members.has_list:
            for node in sorted(exchange.bootstrap_only & transport.connected()):
                await transport.disconnect(node)

    def _peers_across_partition(self) -> list[NodeId]:
        """Return unconnected peers that may be on the other side of a network partition.

        These are peers that report a different membership, peers that went silent, and stored peers that no one
        mentions. One connection across is enough for gossip to flow, and every node tries to make one.
        """
        presence = self.presence
        transport = self.presence.wire.transport
        split = presence.split
        stored_peers = presence.known_peers.latest() if presence.known_peers is not None else []
        for peer in stored_peers:
            transport.learn(NodeId(peer.node), peer.addresses)
        unseen_peers = [
            NodeId(peer.node) for peer in stored_peers if split.alarm and peer.node not in presence.state.members
        ]
        candidates = dict.fromkeys([*sorted(split.disagreeing_peers), *sorted(split.missing), *unseen_peers])
        return [node for node in candidates if node not in transport.connected() and node != presence.wire.me]

    async def find(self, node: NodeId) -> None:
        """Ask peers for the addresses of `node`, at most once per LOCATE_RETRY_S.

        The parties of a job can be in any gossip shard of a pool. The query goes to the bootstrap nodes and to members
        of the node's own shard, which know its addresses even after they change.
        """
        now_s = trio.current_time()
        exchange = self.exchange
        shards = self.presence.cell.shards
        if now_s - self._last_lookup_s.get(node, -math.inf) < limits.LOCATE_RETRY_S:
            return
        self._last_lookup_s[node] = now_s
        was_known = exchange.knows(node)
        connected = self.presence.wire.transport.connected()
        shard_peers = sorted(
            candidate
            for candidate in self.pool_peers() - {node}
            if shard_of(candidate, shards) == shard_of(node, shards)
        )
        targets = sorted(exchange.rotated(shard_peers), key=lambda candidate: candidate not in connected)[
            : limits.LOCATE_ASKED_MAX
        ]
        with trio.move_on_after(limits.PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:

                async def ask(peer: NodeId) -> None:
                    await exchange.ask(peer, b"", limits.PROBE_TIMEOUT_S, (node,))
                    if not was_known and exchange.knows(node):
                        nursery.cancel_scope.cancel()

                for peer in dict.fromkeys([*targets, *sorted(exchange.bootstrap_nodes)]):
                    nursery.start_soon(ask, peer)

    async def _dial(self, nodes: list[NodeId]) -> None:
        """Dial and query `nodes` with a short timeout. The next round retries slow peers with newer addresses."""
        own_pool = self.presence.cell.execution_class
        await self.exchange.ask_all(nodes[: limits.PEERS_WANTED], own_pool, limits.EXCHANGE_SHORT_S)
