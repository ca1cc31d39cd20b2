"""Keeps a node connected: whom to ask next, whom to dial, and when to leave the bootstrap nodes to others.

Peers come from the bootstrap list, from the disk (`known.py`) and from what peers tell (`exchange.py`). While
connections are short (`scheduler/presence/cells.py`) it asks often, otherwise once in EXCHANGE_INTERVAL_S. A
bootstrap node has many to serve: who has another peer hangs up.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.limits import presence as limits
from ...protocol.limits.shared import PEERS_KNOWN_MAX
from ...protocol.units import NodeId
from ..presence.cells import missing, shard_of
from .exchange import PeerExchange
from .sight import Sight

LONELY_S = 1.0  # between exchanges while nobody is known, and at first while nobody can be reached


@dataclass(slots=True)
class Connections:
    presence: Sight
    exchange: PeerExchange
    hurry: trio.Event = field(default_factory=trio.Event)
    """Set when the next round should not wait: we can be dialled elsewhere now."""
    seeking: Callable[[], bool] = lambda: False
    """Whether a buyer waits for an answer. It then asks for new nodes often: one may have just joined."""
    _sought_at_s: BoundedDict[NodeId, float] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))

    async def keep_connected(self) -> None:
        self._recall()
        pause_s = LONELY_S
        asked_at_s = -math.inf
        while True:
            interval_s = limits.SPLIT_HEAL_S if self.presence.split.troubled else limits.EXCHANGE_INTERVAL_S
            due = trio.current_time() - asked_at_s >= self.presence.jittered(interval_s)
            if due or self._missing() or self.seeking() or (not self.presence.kept and self._strangers()):
                asked_at_s = trio.current_time()
                await self._round(due)
            # Who has just found its kin looks again soon, then more seldom: they may tell new addresses.
            pause_s = min(limits.EXCHANGE_SHORT_S, 2 * pause_s) if self.kin() else LONELY_S
            with trio.move_on_after(self.presence.jittered(pause_s)):
                await self.hurry.wait()
                pause_s = LONELY_S
            self.hurry = trio.Event()

    @property
    def short(self) -> bool:
        """Whether there are fewer connections than half of those wanted, however many nodes are known."""
        return len(self.presence.wire.transport.connected() & self.kin()) < limits.PEERS_WANTED // 2

    def wants(self, node: NodeId) -> bool:
        """Whether a connection to `node` is of use beyond what it was opened for."""
        return node in self.exchange.bootstrap_nodes or (self.short and node in self.kin())

    def kin(self) -> set[NodeId]:
        """Nodes that we want connections to: of our class; of any class for who offers nothing."""
        own = self.presence.cell.execution_class
        candidates = {node for node, name in self.exchange.candidates.items() if own in (b"", name)}
        return candidates | self.presence.alive(own).keys()

    def _wanted(self) -> list[NodeId]:
        wire = self.presence.wire
        return missing(wire.me, self.kin(), wire.transport.connected(), self.presence.cell)

    def _missing(self) -> bool:
        """Whether connections are short, or nobody of our cell is known, for who has somewhere to begin."""
        return self._dials() and (not any(map(self.presence.cell.holds, self.kin())) or bool(self._wanted()))

    def _dials(self) -> bool:
        return bool(self.presence.bootstrap or self.presence.offer or self.presence.kept)

    def _strangers(self) -> list[NodeId]:
        """Connected nodes of our class that never answered us: they dialled us, and are not kept for our next life."""
        kept = self.presence.kept
        near = self.presence.wire.transport.connected() & self.kin()
        return sorted(near - kept.keys())[: limits.PEERS_WANTED] if kept is not None else []

    def _recall(self) -> None:
        """Dial the peers of earlier lives: at the start, and again when all others have failed."""
        for peer in self.presence.kept.latest() if self.presence.kept is not None else ():
            node = NodeId(peer.node)
            if node != self.presence.wire.me:
                self.presence.wire.transport.learn(node, peer.addresses)
                self.exchange.candidates[node] = peer.execution_class

    async def _round(self, due: bool) -> None:
        """Ask the bootstrap nodes or one peer, dial what is missing, and leave the bootstrap nodes to others. When it
        is `due`, also those of the list that were not reached before: they may know another part of the network."""
        transport = self.presence.wire.transport
        exchange = self.exchange
        troubled = self.presence.split.troubled
        own = self.presence.cell.execution_class
        await exchange.join_bootstrap_nodes(every=due)
        near = transport.connected()
        asked = sorted(exchange.bootstrap_nodes & near) or exchange.rotated(sorted(near))[:1]
        about = own if troubled or self._missing() else b""
        for node in asked:
            await exchange.ask(node, about)
        if troubled:
            await exchange.ask_all(exchange.rotated(self._across())[: limits.SPLIT_DIALS_MAX], own)
        await exchange.ask_all(self._strangers())
        if self._dials():
            await self._dial(self._wanted())
            if len(transport.connected() - exchange.bootstrap_only) < limits.PEERS_WANTED // 2:
                await self._dial([node for node in exchange.candidates if node not in transport.connected()])
        if not transport.connected() and not exchange.candidates:
            self._recall()
        if transport.connected() - exchange.bootstrap_only:
            for node in sorted(exchange.bootstrap_only & transport.connected()):
                await transport.disconnect(node)

    def _across(self) -> list[NodeId]:
        """Who may be on the other side of a split: strangers, the missing, old acquaintances that nobody speaks of. One
        connection across is enough: gossip flows over it, and everybody looks for one."""
        presence = self.presence
        transport = self.presence.wire.transport
        split = presence.split
        kept = presence.kept.latest() if presence.kept is not None else []
        for peer in kept:
            transport.learn(NodeId(peer.node), peer.addresses)
        cold = [NodeId(peer.node) for peer in kept if split.alarm and peer.node not in presence.state.members]
        found = dict.fromkeys([*sorted(split.strangers), *sorted(split.missing), *cold])
        return [node for node in found if node not in transport.connected() and node != presence.wire.me]

    async def find(self, node: NodeId) -> None:
        """Ask where a node can be dialled that we have to talk to and do not hear, once in LOCATE_AGAIN_S.

        The parties of a job come from all cells of a class. Those of the node's cell, which follows from its name, know
        where it is, also after it moved; and bootstrap nodes.
        """
        now_s = trio.current_time()
        exchange = self.exchange
        shards = self.presence.cell.shards
        if now_s - self._sought_at_s.get(node, -math.inf) < limits.LOCATE_AGAIN_S:
            return
        self._sought_at_s[node] = now_s
        known = exchange.knows(node)
        connected = self.presence.wire.transport.connected()
        mates = sorted(one for one in self.kin() - {node} if shard_of(one, shards) == shard_of(node, shards))
        asked = sorted(exchange.rotated(mates), key=lambda one: one not in connected)[: limits.LOCATE_ASKED_MAX]
        with trio.move_on_after(limits.PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:

                async def ask(peer: NodeId) -> None:
                    await exchange.ask(peer, b"", limits.PROBE_TIMEOUT_S, (node,))
                    if not known and exchange.knows(node):
                        nursery.cancel_scope.cancel()

                for peer in dict.fromkeys([*asked, *sorted(exchange.bootstrap_nodes)]):
                    nursery.start_soon(ask, peer)

    async def _dial(self, nodes: list[NodeId]) -> None:
        """A round does not wait for the slowest: the next one knows more, and where they are by then."""
        own = self.presence.cell.execution_class
        await self.exchange.ask_all(nodes[: limits.PEERS_WANTED], own, limits.EXCHANGE_SHORT_S)
