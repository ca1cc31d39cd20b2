"""Enforces the member list on a transport, and keeps the list current. Both transports use this code.

An unlisted peer may stay connected for UNLISTED_TIMEOUT_S, to enrol or to greet. Its streams of all other protocols, in
both directions, wait until it is admitted. A peer that loses its admission is disconnected at once.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

import structlog
import trio

from ...protocol.envelope.gossip import claimed_sender
from ...protocol.errors import CyxError, PeerUnreachable
from ...protocol.limits import members as limits
from ...protocol.members.greeting import ENROL_PROTOCOL, MEMBERS_PROTOCOL, Greeting
from ...protocol.members.member_list import SignedList
from ...protocol.members.roster import Roster
from ...protocol.messages.members import Voucher
from ...protocol.ports.machine import Clock
from ...protocol.ports.transport import GossipMessage, GossipValidator, GossipVerdict, Transport
from ...protocol.units import NodeId, base58
from .exchange import GreetingExchange

if TYPE_CHECKING:
    from trio_typing import TaskStatus

OPEN_PROTOCOLS = frozenset({MEMBERS_PROTOCOL, ENROL_PROTOCOL})
_FOUNDER_ATTEMPTS = 2  # a node closes idle connections to bootstrap nodes, which can interrupt the first attempt
_log = structlog.get_logger()


class GatedTransport(Transport, Protocol):
    """What a gate needs of its transport."""

    @property
    def node_id(self) -> NodeId: ...
    def linked(self) -> frozenset[NodeId]:
        """Return all peers with a live connection, including those that are not admitted."""

    async def hang_up(self, node: NodeId) -> None:
        """Close all connections to `node`, even if it is our relay or does not cooperate."""


class MemberGate:
    """Decides which peers one transport serves. The transport runs it.

    `voucher` is the home's signature over the transport's key. `on_founder_answer` is awaited with the answers of the
    founder's node, and what it raises stops the transport.
    """

    def __init__(
        self,
        roster: Roster,
        clock: Clock,
        voucher: Voucher | None = None,
        founder_addresses: Callable[[], Sequence[str]] = tuple,
        on_founder_answer: Callable[[GatedTransport, Greeting], Awaitable[None]] | None = None,
    ) -> None:
        self.roster = roster
        self.roster.own_voucher = voucher
        self.exchange = GreetingExchange(roster, self._notify)
        self._clock = clock
        self._founder_addresses = founder_addresses
        self._on_founder_answer = on_founder_answer
        self._founder_asked_ms = -math.inf
        self._founder_pushes_until_s = -math.inf
        self._served_peers: set[NodeId] = set()
        self._changed = trio.Event()
        self._list_changed = trio.Event()
        self._round_due = trio.Event()
        self._nursery: trio.Nursery | None = None
        self._transport: GatedTransport

    def attach(self, transport: GatedTransport) -> None:
        """Guard `transport`, which has not started yet."""
        self._transport = transport
        transport.serve(MEMBERS_PROTOCOL, self.exchange.answer)

    async def run(self, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run until cancelled. The task counts as started once the founder's node has had time to answer."""
        self.roster.listeners.append(self._on_new_list)
        try:
            async with trio.open_nursery() as nursery:
                self._nursery = nursery
                nursery.start_soon(self._keep_hanging_up)
                nursery.start_soon(self._keep_passing_on)
                if not self._is_founder:
                    nursery.start_soon(self._keep_asking_founder)
                await self._catch_up()
                task_status.started()
        finally:
            self._nursery = None
            self.roster.listeners.remove(self._on_new_list)

    def stop(self) -> None:
        """Stop dialling, because the transport is about to disconnect all peers."""
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    # the checks that a transport makes

    def on_connection(self, peer: NodeId, *, is_outbound: bool) -> None:
        """Note a new connection. The side that has dialled sends the greeting."""
        self._notify()
        if peer == self.roster.signer:  # A list may have been missed since the last connection.
            self._founder_pushes_until_s = -math.inf
        if is_outbound and self._nursery is not None:
            self._nursery.start_soon(self._greet, peer)

    def check_dial(self, peer: NodeId) -> None:
        """Raise PeerUnreachable for a removed key. Any other may turn out to have a voucher or a newer list."""
        if self.roster.standing(peer) == "removed":
            raise PeerUnreachable(f"{base58(peer)} was removed from this network")

    def serves(self, peer: NodeId) -> bool:
        """Return whether `peer` may be served without waiting."""
        return self.roster.admits(peer) and (peer == self.roster.signer or not self._is_stale)

    async def allows_stream(self, peer: NodeId, protocol: str) -> bool:
        """Wait a limited time until a stream to or from `peer` may be used, and return whether it may."""
        if protocol in OPEN_PROTOCOLS:
            return True
        if not self.serves(peer):
            await self._catch_up()
            with trio.move_on_after(limits.UNLISTED_TIMEOUT_S):
                while not self.roster.admits(peer):
                    await self._changed.wait()
            if not self.roster.admits(peer):
                return False
        self._served_peers.add(peer)
        return True

    def filtered(self, validator: GossipValidator) -> GossipValidator:
        """Wrap a validator so that gossip of unlisted keys is ignored, even if a member publishes it as its own.

        The forwarder is not penalised, since its list may be newer or older than ours.
        """

        def validate(message: GossipMessage) -> GossipVerdict:
            keys = (message.forwarder, message.author, claimed_sender(message.data) or message.author)
            if not all(map(self.roster.admits, keys)):
                return GossipVerdict.IGNORE
            return validator(message)

        return validate

    async def _keep_hanging_up(self) -> None:
        deadlines: dict[NodeId, float] = {}
        async with trio.open_nursery() as nursery:
            while True:
                now_s = trio.current_time()
                linked_peers = self._transport.linked()
                admitted_peers = set(filter(self.roster.admits, linked_peers))
                deadlines = {
                    peer: deadlines.get(peer, now_s + limits.UNLISTED_TIMEOUT_S)
                    for peer in sorted(linked_peers - admitted_peers)
                }
                for peer in tuple(deadlines):
                    if peer in self._served_peers or deadlines[peer] <= now_s:
                        _log.info("peer_not_a_member", peer=base58(peer), standing=self.roster.standing(peer))
                        del deadlines[peer]
                        nursery.start_soon(self._transport.hang_up, peer)
                self._served_peers = admitted_peers
                with trio.move_on_at(min(deadlines.values(), default=math.inf)):
                    await self._changed.wait()

    # keeping the list current

    @property
    def _is_founder(self) -> bool:
        return self._transport.node_id == self.roster.signer

    @property
    def _is_stale(self) -> bool:
        """Whether a removal may have been missed. This uses wall time, which also passes while a machine sleeps."""
        return not self._is_founder and abs(self._clock.unix_ms() - self._founder_asked_ms) > limits.STALE_AFTER_MS

    @property
    def _founder_pushes_lists(self) -> bool:
        """Whether the founder's node has recently admitted us on a connection that has lasted since."""
        is_recent = trio.current_time() < self._founder_pushes_until_s and not self._is_stale
        return is_recent and self.roster.signer in self._transport.linked()

    async def _catch_up(self) -> None:
        if not self._is_stale:
            return
        self._founder_pushes_until_s = -math.inf
        self._round_due.set()
        with trio.move_on_after(limits.FOUNDER_WAIT_S):
            while self._is_stale:
                await self._changed.wait()
        self._note_founder_asked()

    def _note_founder_asked(self) -> None:
        self._founder_asked_ms = self._clock.unix_ms()
        self._notify()

    async def _keep_asking_founder(self) -> None:
        while True:
            if not self._founder_pushes_lists and (answer := await self._ask_founder()) is not None:
                is_member = answer.standing == "admitted"
                self._founder_pushes_until_s = trio.current_time() + (limits.CONNECTED_ROUND_S if is_member else 0)
                if self._on_founder_answer is not None:
                    await self._on_founder_answer(self._transport, answer)
            self._note_founder_asked()
            self._round_due = trio.Event()
            with trio.move_on_after(limits.ROUND_S):
                await self._round_due.wait()

    async def _ask_founder(self) -> Greeting | None:
        async def connect(address: str) -> None:
            with suppress(CyxError):
                await self._transport.connect(address)

        with trio.move_on_after(limits.GREETING_TIMEOUT_S):
            for _ in range(_FOUNDER_ATTEMPTS):
                async with trio.open_nursery() as nursery:
                    for address in self._founder_addresses():
                        nursery.start_soon(connect, address)
                with suppress(CyxError):
                    return await self.exchange.greet(self._transport, self.roster.signer)
        return None

    async def _keep_passing_on(self) -> None:
        """Offer each new list to all connected peers, and try again in each round with those that did not answer."""
        pending_peers: set[NodeId] = set()
        busy_peers: set[NodeId] = set()

        async def offer(peer: NodeId) -> None:
            while peer in pending_peers:
                pending_peers.discard(peer)
                if await self._greet(peer) is None:
                    pending_peers.add(peer)
                    break
            busy_peers.discard(peer)

        async with trio.open_nursery() as nursery:
            while True:
                with trio.move_on_after(limits.ROUND_S):
                    await self._list_changed.wait()
                    self._list_changed = trio.Event()
                    pending_peers |= self._transport.connected()
                pending_peers &= self._transport.connected()
                for peer in sorted(pending_peers - busy_peers):
                    busy_peers.add(peer)
                    nursery.start_soon(offer, peer)
                await trio.sleep(limits.ROUND_MIN_S)

    async def _greet(self, peer: NodeId) -> Greeting | None:
        if peer not in self._transport.linked():
            return None  # A greeting never dials, since each new connection causes another greeting.
        try:
            return await self.exchange.greet(self._transport, peer)
        except CyxError as error:
            _log.debug("greeting_failed", peer=base58(peer), cause=str(error))
            return None

    def _on_new_list(self, signed: SignedList) -> None:
        _log.info("member_list_changed", sequence=signed.content.sequence, homes=len(signed.content.homes))
        self._founder_pushes_until_s = -math.inf  # The change may concern our own standing.
        self._list_changed.set()
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
