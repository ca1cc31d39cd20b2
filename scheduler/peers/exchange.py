"""What peers tell one another of who is there: one answers, one asks, and believes what is signed.

The answer to a PeersRequest holds signed capability records and heartbeats, and for how long their authors have been
silent. Whoever is not dead by that lives, if we are to hear of its death; others are only candidates to dial. Whom to
ask and to stay connected to is a matter of `connections.py`; here is also who is asked when somebody has to know now.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import PROTOCOL_VERSION, Signed, open_as
from ...protocol.errors import CyxError, RemoteError, VersionMismatch
from ...protocol.limits.presence import PROBE_TIMEOUT_S
from ...protocol.limits.shared import HEARTBEAT_INTERVAL_MS, PEERS_KNOWN_MAX, REQUEST_TIMEOUT_S
from ...protocol.messages.presence import Capability, Heartbeat, PeersAnswer, PeersRequest
from ...protocol.units import NodeId, base58
from ..presence.answers import other_life, packed, whom_to_tell
from ..wire.wire import PEERS
from .sight import Sight
from .versions import upgrade_advice, version_behind

SURVEY_NODES = 2
VERSION_WARNING_INTERVAL_S = 600.0  # a key costs nothing, so warnings are limited in time and not per peer

Told = list[tuple[Signed[msgspec.Struct], int]]
"""A node's own records, each with the time for which whoever tells of it has heard nothing of the node, in ms."""

log = structlog.get_logger()


@dataclass(slots=True)
class PeerExchange:
    """Of one node. `candidates` are nodes that we can dial, by their class, as they or others say it."""

    presence: Sight
    candidates: BoundedDict[NodeId, bytes] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))
    bootstrap_nodes: set[NodeId] = field(default_factory=set)  # the nodes of the bootstrap list that answered
    _silent: set[str] = field(default_factory=set)  # bootstrap addresses that did not answer, and were complained of
    _surveyed_at_s: dict[bytes, float] = field(default_factory=dict)
    _warned_at_s: float = -math.inf

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Whom we know, for a peer that asks."""
        wire = self.presence.wire
        presence = self.presence
        try:
            asked = open_as(payload, wire.genesis, PeersRequest).message
        except VersionMismatch as mismatch:
            self._report_version(peer, mismatch.theirs)
            raise
        said = [wire.opener(raw, wire.genesis) for raw in (asked.capability, asked.heartbeat) if raw]
        own_word = [record for record in said if record.sender == peer]
        self._believe(peer, {peer: [(record, 0) for record in own_word]})
        now_ms = wire.clock.monotonic_ms()
        presence.met(peer)
        told = whom_to_tell(peer, asked, presence.state.members, self.rotated)
        beat = next((one.message for one in own_word if isinstance(one.message, Heartbeat)), None)
        other = other_life(presence.state.members.get(peer), beat, now_ms)
        records, silent_ms = packed((presence.fresh_record(), presence.own_heartbeat, other), told, now_ms)
        return wire.seal(PeersAnswer(records=records, silent_ms=silent_ms))

    def rotated(self, nodes: list[NodeId]) -> list[NodeId]:
        """The same, from any of them on."""
        start = int.from_bytes(self.presence.randomness.bytes(2), "big") % max(1, len(nodes))
        return nodes[start:] + nodes[:start]

    async def ask(
        self, peer: NodeId, about: bytes = b"", within_s: float = REQUEST_TIMEOUT_S, wanted: tuple[NodeId, ...] = ()
    ) -> bool:
        """Ask `peer` whom it knows, first of the class `about`, and believe what is signed. Whether it has answered."""
        wire = self.presence.wire
        # Bootstrap nodes hear no gossip: by `beat` they tell the halves of a split of each other (docs/adr/0015).
        record = self.presence.fresh_record()
        beat = self.presence.own_heartbeat
        request = PeersRequest(capability=record, heartbeat=beat, execution_class=about, wanted=wanted)
        try:
            answer: Signed[PeersAnswer] = await wire.ask(peer, PEERS, request, PeersAnswer, within_s=within_s)
        except CyxError as error:
            self.candidates.pop(peer, None)
            log.info("peer exchange failed", peer=base58(peer), cause=str(error))
            if self._may_warn and (theirs := await version_behind(error, wire.transport, wire.key, wire.genesis, peer)):
                self._report_version(peer, theirs)
            return False
        told = self._opened(peer, answer.message)
        for signed, _ in told.pop(wire.me, []):
            if isinstance(signed.message, Heartbeat):
                self.presence.life.hear(signed.message)
        self._believe(peer, told)
        self.presence.met(peer)
        offer = self._offer(peer, told.get(peer, []))
        if offer is None:
            self.candidates.pop(peer, None)
        elif self.presence.kept is not None:
            self.presence.kept.met(peer, offer.addresses, offer.execution_class)
        return True

    @property
    def _may_warn(self) -> bool:
        return trio.current_time() >= self._warned_at_s + VERSION_WARNING_INTERVAL_S

    def _report_version(self, peer: NodeId, theirs: int) -> None:
        tell = log.info
        if self._may_warn:
            tell = log.warning
            self._warned_at_s = trio.current_time()
        versions = {"theirs": theirs, "ours": PROTOCOL_VERSION}
        tell("peer speaks another protocol version", peer=base58(peer), **versions, fix=upgrade_advice(theirs))

    async def ask_all(self, peers: Iterable[NodeId], about: bytes = b"", within_s: float = PROBE_TIMEOUT_S) -> None:
        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(self.ask, peer, about, within_s)

    def _offer(self, node: NodeId, told: Told) -> Capability | None:
        """What it offers, as we are told now, or knew."""
        known = self.presence.state.members.get(node)
        offers = (signed.message for signed, _ in told if isinstance(signed.message, Capability))
        return next(offers, known.capability if known is not None else None)

    def suggest(self, node: NodeId, addresses: Sequence[str], execution_class: bytes = b"") -> bool:
        """Somebody says that `node` may be there: worth dialling, believed in nothing. False when it is known."""
        if node == self.presence.wire.me or node in self.bootstrap_nodes or self.knows(node):
            return False
        self.presence.wire.transport.learn(node, addresses)
        self.candidates[node] = execution_class
        return True

    def knows(self, node: NodeId) -> bool:
        """Whether we have been told where `node` can be dialled."""
        return node in self.candidates or node in self.presence.alive()

    def _opened(self, peer: NodeId, answer: PeersAnswer) -> dict[NodeId, Told]:
        """The records of an answer that we do not have byte for byte, by author."""
        wire = self.presence.wire
        members = self.presence.state.members
        known = {raw for member in members.values() for raw in (member.capability_raw, member.heartbeat_raw)}
        told: dict[NodeId, Told] = {}
        for raw, silent_ms in zip(answer.records, answer.silent_ms, strict=True):
            try:
                if raw not in known:
                    signed = wire.opener(raw, wire.genesis)
                    told.setdefault(signed.sender, []).append((signed, silent_ms))
            except RemoteError as error:
                log.info("peer record dropped", peer=base58(peer), cause=str(error))
        return told

    def _believe(self, peer: NodeId, told: dict[NodeId, Told]) -> None:
        """Who is in our sight is heard, as old as its records are; of others the addresses are kept."""
        for node, records in told.items():
            offer = self._offer(node, records)
            met = node == peer
            if offer is None or node == self.presence.wire.me:
                continue
            if self.presence.in_sight(node, offer.execution_class):
                # Heartbeats come first: they are younger, and decide whether there is a member to keep records of.
                for signed, silent_ms in sorted(records, key=lambda one: isinstance(one[0].message, Capability)):
                    self.presence.hear(node, signed.message, signed.raw, told_ms=silent_ms, met=met)
            else:
                self.presence.wire.transport.learn(node, offer.addresses)
            self.candidates[node] = offer.execution_class

    async def survey(self, execution_class: bytes = b"") -> None:
        """Ask live nodes of a class, which hear all of their cell, who is there; if few are known, bootstrap nodes."""
        # Not by joining their topic for a moment: who leaves one is kept out of its mesh for a while (docs/adr/0008).
        connected = self.presence.wire.transport.connected()
        alive = self.presence.alive(execution_class)
        # Who has heard nobody for a while takes all for dead. Those that it is connected to know better.
        order = self.rotated(sorted(alive.keys() | (connected - self.bootstrap_nodes)))
        asked = sorted(order, key=lambda node: (node not in alive, node not in connected))[:SURVEY_NODES]
        self._surveyed_at_s[execution_class] = trio.current_time()
        with trio.move_on_after(PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.ask_all, asked, execution_class)
                if not execution_class or len(asked) < SURVEY_NODES:
                    # Beside them: a bootstrap node that is gone must not cost the answers of those that live.
                    await self.join_bootstrap_nodes()
                    await self.ask_all(sorted(self.bootstrap_nodes.difference(asked)), execution_class)

    def is_fresh(self, execution_class: bytes) -> bool:
        """Whether a class was surveyed within a heartbeat."""
        return trio.current_time() < self._surveyed_at_s.get(execution_class, -math.inf) + HEARTBEAT_INTERVAL_MS / 1000

    @property
    def bootstrap_only(self) -> set[NodeId]:
        """Bootstrap nodes that offer nothing: whoever has another peer leaves them to others."""
        return self.bootstrap_nodes - self.candidates.keys()

    async def join_bootstrap_nodes(self, *, every: bool = False) -> None:
        """Connect to the bootstrap list, unless all who ever answered are connected; if `every`, even then."""
        if not every and self.bootstrap_nodes and self.bootstrap_nodes <= self.presence.wire.transport.connected():
            return
        async with trio.open_nursery() as nursery:
            for address in self.presence.bootstrap:
                nursery.start_soon(self._join_bootstrap_node, address)

    async def _join_bootstrap_node(self, address: str) -> None:
        try:
            self.bootstrap_nodes.add(await self.presence.wire.transport.connect(address))
            self._silent.discard(address)
        except CyxError as error:
            told = log.info if address in self._silent else log.warning  # once, however often it is tried
            self._silent.add(address)
            told("bootstrap node unreachable", address=address, cause=str(error))
