"""The member list of a simulated private network, and a record of everything that outsiders still receive."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, cast

import trio

from ...ledger.client.rpc import Rpc
from ...p2p.members.gate import MemberGate
from ...p2p.memory.network import MemoryNetwork
from ...p2p.memory.transport import MemoryTransport
from ...protocol.envelope.identity import KeyPair
from ...protocol.errors import ChainUnreachable
from ...protocol.members.greeting import MEMBERS_PROTOCOL, vouch
from ...protocol.members.member_list import Home, MemberList, SignedList
from ...protocol.members.roster import Roster
from ...protocol.ports.machine import Clock
from ...protocol.ports.transport import GossipMessage, Stream
from ...protocol.units import NodeId

REMOVAL_DEADLINE_S = 60.0


@dataclass(frozen=True, slots=True)
class Leak:
    """Data that a member sent to an outsider. `channel` is its gossip topic or protocol."""

    sender: str
    receiver: str
    channel: str


class Founder:
    """Signs the member list, and knows independently of it who is a member."""

    def __init__(self, key: KeyPair, genesis: bytes) -> None:
        self.roster = Roster(genesis, key.node_id, signing_key=key)
        self.roster.publish(MemberList(closed=True))
        self.leaks: dict[Leak, float] = {}  # The virtual time at which each first occurred.
        self._homes = {key.node_id: "the founder"}
        self._removed_at_s: dict[str, float] = {}
        self._reachable_from_s: dict[NodeId, float] = {}
        self._stored_lists: dict[str, SignedList] = {}  # What each home has on its disk.
        self.awake = trio.Event()  # Set while the PC with the chain and the bootstrap node is on.
        self.awake.set()

    def check_awake(self) -> None:
        if not self.awake.is_set():
            raise ChainUnreachable("the chain does not answer")

    @property
    def _list(self) -> MemberList:
        assert self.roster.signed is not None
        return self.roster.signed.content

    def _home_key(self, home: str) -> KeyPair:
        return KeyPair(sha256(self.roster.genesis + home.encode()).digest())

    def enrol(self, home: str, node: NodeId) -> None:
        """List a home. Its key `node` is listed later, when it shows its voucher."""
        self._homes[node] = home
        if home not in self._stored_lists:
            entry = Home(name=home, key=self._home_key(home).node_id)
            self._stored_lists[home] = self.roster.publish(self._list.with_home(entry))

    def remove(self, home: str) -> None:
        """Take a home off the list, as `network remove` does."""
        self._removed_at_s[home] = trio.current_time()
        entry = next(entry for entry in self._list.homes if entry.name == home)
        self.roster.publish(self._list.without_home(entry))

    def is_member(self, node: NodeId) -> bool:
        return node in self._homes and self._homes[node] not in self._removed_at_s

    def gate(self, home: str, node: NodeId, clock: Clock, founder_addresses: Sequence[str]) -> MemberGate:
        """Return the gate for a new process of `node`. Unlike a real one, it does not exit when it is refused."""
        signer = self.roster.signer
        if node == signer:
            return MemberGate(self.roster, clock)
        roster = Roster(self.roster.genesis, signer, self._stored_lists.get(home))
        roster.listeners.append(lambda signed: self._stored_lists.update({home: signed}))
        return MemberGate(roster, clock, vouch(self._home_key(home), node, signer), lambda: founder_addresses)

    def note_partition(self, isolated_nodes: Sequence[NodeId], seconds: float) -> None:
        """Extend the deadline of the members that a partition separates from the founder."""
        for node in self._homes:
            if (node in isolated_nodes) != (self.roster.signer in isolated_nodes):
                self._reachable_from_s[node] = max(self._reachable_from_s.get(node, 0), trio.current_time() + seconds)

    def note_delivery(self, sender: NodeId, receiver: NodeId, channel: str) -> None:
        """Record a leak if a member's data reaches a stranger, or a removed key after the deadline."""
        if self.is_member(receiver) or not self.is_member(sender) or channel == MEMBERS_PROTOCOL:
            return
        now_s = trio.current_time()
        if (home := self._homes.get(receiver)) is not None:
            known_from_s = max(self._removed_at_s[home], self._reachable_from_s.get(sender, 0))
            if now_s <= known_from_s + REMOVAL_DEADLINE_S:
                return
        outsider = "a stranger" if home is None else f"the removed {home}"
        self.leaks.setdefault(Leak(self._homes[sender], outsider, channel), now_s)


class _WatchedStream:
    def __init__(self, inner: Stream, on_frame: Callable[[], None]) -> None:
        self._inner = inner
        self._on_frame = on_frame

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def receive(self) -> bytes | None:
        frame = await self._inner.receive()
        if frame:
            self._on_frame()
        return frame


class WatchedTransport(MemoryTransport):
    """A transport that reports every gossip message and stream frame that it receives to the founder's record."""

    def __init__(
        self, network: MemoryNetwork[MemoryTransport], node: NodeId, gate: MemberGate, founder: Founder
    ) -> None:
        super().__init__(network, node, gate=gate)
        self._founder = founder

    def _watched(self, stream: Stream, protocol: str) -> Stream:
        return cast(
            Stream, _WatchedStream(stream, lambda: self._founder.note_delivery(stream.peer, self.node_id, protocol))
        )

    async def _open(self, node: NodeId, protocol: str, *, is_request: bool) -> Stream:
        return self._watched(await super()._open(node, protocol, is_request=is_request), protocol)

    async def _handle_stream(self, protocol: str, stream: Stream) -> None:
        await super()._handle_stream(protocol, self._watched(stream, protocol))

    def _deliver(self, message: GossipMessage) -> bool:
        self._founder.note_delivery(message.forwarder, self.node_id, message.topic)
        return super()._deliver(message)


class RevocableRpc:
    """An RPC wrapper that fails while the founder's PC is off, and once its key's home is removed."""

    def __init__(self, inner: Rpc, founder: Founder, node: NodeId) -> None:
        self._inner = inner
        self._founder = founder
        self._node = node

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._inner, name)
        is_served = self._founder.awake.is_set() and self._founder.is_member(self._node)
        if is_served or not inspect.iscoroutinefunction(attribute):
            return attribute
        return self._refuse

    async def _refuse(self, *arguments: Any, **options: Any) -> None:
        await trio.lowlevel.checkpoint()
        self._founder.check_awake()
        raise ChainUnreachable("the chain refuses this home's token")
