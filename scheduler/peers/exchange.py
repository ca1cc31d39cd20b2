"""The peer exchange protocol, by which nodes share the signed records of the peers that they know.

The response to a PeersRequest holds capability records and heartbeats, each with the time since its author was last
seen. Authors whose liveness this node tracks become members, and all others are only candidates for dialling.
`connections.py` schedules the periodic exchanges, and `survey` runs one on demand.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

import msgspec
import structlog
import trio

from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import PROTOCOL_VERSION, Signed
from ...protocol.errors import CyxError, RemoteError, VersionMismatch
from ...protocol.limits.presence import PROBE_TIMEOUT_S
from ...protocol.limits.shared import HEARTBEAT_INTERVAL_MS, PEERS_KNOWN_MAX, REQUEST_TIMEOUT_S
from ...protocol.messages.presence import Capability, Heartbeat, PeersAnswer, PeersRequest
from ...protocol.units import NodeId, base58
from ..presence.answers import duplicate_heartbeat_of, packed, select_members
from ..wire.network_time import author_time_ms
from ..wire.wire import PEERS
from .access import MEMBERS_ONLY, is_members_only, join_fix
from .sight import PeerView
from .versions import IncompatiblePeers, mismatch_text, upgrade_advice, version_behind

SURVEY_NODES = 2
VERSION_PROOFS_MAX = 8  # envelopes of incompatible peers in one response

AgedRecords = list[tuple[Signed[msgspec.Struct], int]]
"""A node's signed records, each with the milliseconds since the reporting peer last saw that node."""

log = structlog.get_logger()


@dataclass(slots=True)
class PeerExchange:
    """Sends and serves one node's peer exchange requests. `candidates` maps each dialable node to its pool."""

    presence: PeerView
    candidates: BoundedDict[NodeId, bytes] = field(default_factory=lambda: BoundedDict(PEERS_KNOWN_MAX))
    bootstrap_nodes: set[NodeId] = field(default_factory=set)  # the nodes of the bootstrap list that answered
    incompatible: IncompatiblePeers = field(default_factory=IncompatiblePeers)
    _unreachable: set[str] = field(default_factory=set)  # Bootstrap addresses already logged as unreachable.
    _closed_to_us: set[NodeId] = field(default_factory=set)  # Bootstrap nodes already logged as members-only.
    _surveyed_at_s: dict[bytes, float] = field(default_factory=dict)
    _bootstrap_versions: dict[NodeId, int] = field(default_factory=dict)  # The protocol of each one's last response.
    _warnings: set[tuple[bool, bool]] = field(default_factory=set)  # Those that `_report_version` has given.

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Handle a PeersRequest: store the requester's own records, and return those of known peers."""
        wire = self.presence.wire
        presence = self.presence
        try:
            request = wire.open_as(payload, PeersRequest).message
        except VersionMismatch as mismatch:
            self._report_version(peer, mismatch.theirs, payload if mismatch.peer == peer else b"")
            raise
        self.incompatible.forget(peer)
        attached_records = [wire.opener(raw, wire.genesis) for raw in (request.capability, request.heartbeat) if raw]
        peer_records = [record for record in attached_records if record.sender == peer]
        self._apply_records(peer, {peer: [(record, 0) for record in peer_records]})
        self._observe_clock(peer, [record.message for record in peer_records])
        now_ms = wire.clock.monotonic_ms()
        presence.record_contact(peer)
        members = select_members(peer, request, presence.state.members, self.rotated)
        heartbeat = next((signed.message for signed in peer_records if isinstance(signed.message, Heartbeat)), None)
        duplicate_heartbeat = duplicate_heartbeat_of(presence.state.members.get(peer), heartbeat, now_ms)
        own_records = presence.fresh_record(), presence.own_heartbeat, duplicate_heartbeat
        version_proofs = self.incompatible.envelopes(request.wanted, now_ms)[:VERSION_PROOFS_MAX]
        records, silent_ms = packed((*own_records, *version_proofs), members, now_ms)
        return wire.seal(PeersAnswer(records=records, silent_ms=silent_ms))

    def rotated(self, nodes: list[NodeId]) -> list[NodeId]:
        """Return `nodes` rotated by a random offset."""
        start = int.from_bytes(self.presence.randomness.bytes(2), "big") % max(1, len(nodes))
        return nodes[start:] + nodes[:start]

    async def ask(
        self, peer: NodeId, pool: bytes = b"", within_s: float = REQUEST_TIMEOUT_S, wanted: tuple[NodeId, ...] = ()
    ) -> bool:
        """Request peer records from `peer`, store the valid ones, and return whether it responded.

        The response lists the nodes in `wanted` first, and then those of the pool `pool`.
        """
        wire = self.presence.wire
        # Bootstrap nodes receive no gossip. Sending them our heartbeat lets them introduce the two sides of a partition
        # to each other (docs/adr/0008).
        record = self.presence.fresh_record()
        heartbeat = self.presence.own_heartbeat
        request = PeersRequest(capability=record, heartbeat=heartbeat, execution_class=pool, wanted=wanted)
        try:
            answer: Signed[PeersAnswer] = await wire.ask(peer, PEERS, request, PeersAnswer, within_s=within_s)
        except CyxError as error:
            self.candidates.pop(peer, None)
            log.info("peer exchange failed", peer=base58(peer), cause=str(error))
            if self._bootstrap_versions.get(peer) == PROTOCOL_VERSION:  # It must not outvote those that answer.
                del self._bootstrap_versions[peer]
            if peer_version := version_behind(error):
                self._note_bootstrap_version(peer, peer_version)
                self._report_version(peer, peer_version)
            elif peer in self.bootstrap_nodes - self._closed_to_us and await is_members_only(wire.transport, peer):
                self._closed_to_us.add(peer)
                log.warning(f"the bootstrap node {MEMBERS_ONLY}", peer=base58(peer), fix=join_fix())
            return False
        self.incompatible.forget(peer)
        self._note_bootstrap_version(peer, PROTOCOL_VERSION)
        records_by_node = self._open_new_records(peer, answer.message)
        for signed, _ in records_by_node.pop(wire.me, []):
            if isinstance(signed.message, Heartbeat):
                self.presence.duplicate_guard.on_heartbeat(signed.message)
        own_records: list[object] = [signed.message for signed, _ in records_by_node.get(peer, [])]
        if (member := self.presence.state.members.get(peer)) is not None:  # Stored records were not opened again.
            stored_records = {member.capability_raw: member.capability, member.heartbeat_raw: member.heartbeat}
            own_records += [record for raw, record in stored_records.items() if raw in answer.message.records]
        self._observe_clock(peer, own_records)
        self._apply_records(peer, records_by_node)
        self.presence.record_contact(peer)
        offer = self._capability_of(peer, records_by_node.get(peer, []))
        if offer is None:
            self.candidates.pop(peer, None)
        elif self.presence.known_peers is not None:
            self.presence.known_peers.record_response(peer, offer.addresses, offer.execution_class)
        return True

    def _observe_clock(self, peer: NodeId, own_records: Iterable[object]) -> None:
        if (time_ms := author_time_ms(own_records)) is not None:
            self.presence.wire.time.observe(peer, time_ms)

    def other_versions(self) -> dict[NodeId, int]:
        """Return the protocol version of each running peer that cannot work with this node."""
        alive = self.presence.alive()
        versions = self.incompatible.versions(self.presence.wire.clock.monotonic_ms())
        return {peer: version for peer, version in versions.items() if peer not in alive}

    @property
    def is_outdated(self) -> bool:
        """Whether the network has moved on: every bootstrap node that responds speaks a newer protocol."""
        return min(self._bootstrap_versions.values(), default=0) > PROTOCOL_VERSION

    def _note_bootstrap_version(self, peer: NodeId, version: int) -> None:
        if peer in self.bootstrap_nodes:
            self._bootstrap_versions[peer] = version

    def release_mismatch(self) -> tuple[str, str] | None:
        """Return a cause and a fix if no provider is known, and a peer that matters speaks another protocol."""
        if self.presence.alive():
            return None
        for peer, version in self.other_versions().items():
            if peer in self.bootstrap_nodes:
                return mismatch_text("the network's bootstrap node", version), upgrade_advice(version)
            if peer in self.presence.state.staked:
                return mismatch_text(f"the provider {base58(peer)[:8]}", version), upgrade_advice(version)
        return None

    def _report_version(self, peer: NodeId, peer_version: int, envelope: bytes = b"") -> None:
        self.incompatible.record(peer, peer_version, self.presence.wire.clock.monotonic_ms(), envelope)
        # Keys are free, so a warning is given once for each kind of peer, and not for each peer.
        warning = peer_version > PROTOCOL_VERSION, peer in self.bootstrap_nodes
        write_log = log.info if warning in self._warnings else log.warning
        self._warnings.add(warning)
        versions = {"theirs": peer_version, "ours": PROTOCOL_VERSION}
        write_log(
            "peer speaks another protocol version", peer=base58(peer), **versions, fix=upgrade_advice(peer_version)
        )

    async def ask_all(
        self,
        peers: Iterable[NodeId],
        pool: bytes = b"",
        within_s: float = PROBE_TIMEOUT_S,
        wanted: tuple[NodeId, ...] = (),
    ) -> None:
        async with trio.open_nursery() as nursery:
            for peer in peers:
                nursery.start_soon(self.ask, peer, pool, within_s, wanted)

    def _capability_of(self, node: NodeId, records: AgedRecords) -> Capability | None:
        """Return a node's capability from the received records, or else the one already stored."""
        member = self.presence.state.members.get(node)
        offers = (signed.message for signed, _ in records if isinstance(signed.message, Capability))
        return next(offers, member.capability if member is not None else None)

    def suggest(self, node: NodeId, addresses: Sequence[str], execution_class: bytes = b"") -> bool:
        """Add an unverified address hint as a candidate for dialling. Return False if the node is already known."""
        if node == self.presence.wire.me or node in self.bootstrap_nodes or self.knows(node):
            return False
        self.presence.wire.transport.learn(node, addresses)
        self.candidates[node] = execution_class
        return True

    def knows(self, node: NodeId) -> bool:
        """Return whether an address of `node` is known."""
        return node in self.candidates or self.presence.offer_of(node) is not None

    def _open_new_records(self, peer: NodeId, answer: PeersAnswer) -> dict[NodeId, AgedRecords]:
        """Verify the records of a response and group them by author, skipping those that are already stored."""
        wire = self.presence.wire
        members = self.presence.state.members
        stored_records = {raw for member in members.values() for raw in (member.capability_raw, member.heartbeat_raw)}
        records_by_node: dict[NodeId, AgedRecords] = {}
        for raw, silent_ms in zip(answer.records, answer.silent_ms, strict=True):
            try:
                if raw not in stored_records:
                    signed = wire.opener(raw, wire.genesis)
                    records_by_node.setdefault(signed.sender, []).append((signed, silent_ms))
            except VersionMismatch as mismatch:
                self.incompatible.record(NodeId(mismatch.peer), mismatch.theirs, wire.clock.monotonic_ms())
            except RemoteError as error:
                log.info("peer record dropped", peer=base58(peer), cause=str(error))
        return records_by_node

    def _apply_records(self, peer: NodeId, records_by_node: dict[NodeId, AgedRecords]) -> None:
        """Update the liveness of tracked nodes from their records, and store only the addresses of other nodes."""
        for node, records in records_by_node.items():
            offer = self._capability_of(node, records)
            is_direct = node == peer
            if offer is None or node == self.presence.wire.me:
                continue
            if self.presence.is_tracked(node, offer.execution_class):
                # Apply heartbeats first: they are newer, and decide whether the node becomes a member at all.
                for signed, silent_ms in sorted(records, key=lambda entry: isinstance(entry[0].message, Capability)):
                    self.presence.apply_record(
                        node, signed.message, signed.raw, reported_age_ms=silent_ms, is_direct=is_direct
                    )
            else:
                self.presence.wire.transport.learn(node, offer.addresses)
            self.candidates[node] = offer.execution_class

    async def survey(self, execution_class: bytes = b"", until: Callable[[], bool] = lambda: False) -> None:
        """Refresh the list of a pool's nodes by querying some of its members, and bootstrap nodes if few are known.

        The slower members are not waited for once `until` returns True.
        """
        # Briefly joining the pool's topic is no alternative: a peer that leaves a topic is kept out of its mesh for a
        # while (docs/adr/0008).
        connected = self.presence.wire.transport.connected()
        alive = self.presence.alive(execution_class)
        # After a period without messages every peer looks dead, so connected peers are queried too.
        nodes = self.rotated(sorted(alive.keys() | (connected - self.bootstrap_nodes)))
        targets = sorted(nodes, key=lambda node: (node not in alive, node not in connected))[:SURVEY_NODES]
        self._surveyed_at_s[execution_class] = trio.current_time()

        async def ask(node: NodeId, scope: trio.CancelScope) -> None:
            if await self.ask(node, execution_class, PROBE_TIMEOUT_S) and until():
                scope.cancel()

        with trio.move_on_after(PROBE_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for node in targets:
                    nursery.start_soon(ask, node, nursery.cancel_scope)
                if not execution_class or len(targets) < SURVEY_NODES:
                    # This runs concurrently, so that a dead bootstrap node cannot delay the other responses.
                    await self.join_bootstrap_nodes()
                    bootstrap_nodes = sorted(self.bootstrap_nodes.difference(targets))
                    # If nobody is heard, the registered jurors may run another release.
                    jurors = () if self.presence.alive() else sorted(self.presence.state.staked)[:VERSION_PROOFS_MAX]
                    await self.ask_all(bootstrap_nodes, execution_class, wanted=tuple(jurors))

    def is_fresh(self, execution_class: bytes) -> bool:
        """Return whether a pool was surveyed within the last heartbeat interval."""
        return trio.current_time() < self._surveyed_at_s.get(execution_class, -math.inf) + HEARTBEAT_INTERVAL_MS / 1000

    @property
    def bootstrap_only(self) -> set[NodeId]:
        """The bootstrap nodes that sell no compute. A node disconnects from them once it has another peer."""
        return self.bootstrap_nodes - self.candidates.keys()

    async def join_bootstrap_nodes(self, *, every: bool = False) -> None:
        """Connect to every address of the bootstrap list.

        Unless `every` is set, this is skipped while all bootstrap nodes that ever responded are connected.
        """
        if not every and self.bootstrap_nodes and self.bootstrap_nodes <= self.presence.wire.transport.connected():
            return
        async with trio.open_nursery() as nursery:
            for address in self.presence.bootstrap:
                nursery.start_soon(self._join_bootstrap_node, address)

    async def _join_bootstrap_node(self, address: str) -> None:
        try:
            self.bootstrap_nodes.add(await self.presence.wire.transport.connect(address))
            self._unreachable.discard(address)
        except CyxError as error:
            # Only the first failure is worth a warning, and only for a node that has no other way into the network.
            is_needed = not (self.candidates or self.presence.wire.transport.connected())
            write_log = log.warning if is_needed and address not in self._unreachable else log.info
            self._unreachable.add(address)
            write_log("bootstrap node unreachable", address=address, cause=str(error))
