"""Stores known peers on disk, so that a node can rejoin a network whose bootstrap nodes are gone.

- A peer is stored only after it has responded over an authenticated connection, never on another peer's report.
- At most PEERS_KEPT_MAX peers are stored. When the store is full, a new peer can only replace one that has been silent
  for PEER_STALE_MS, so a flood of fresh keys cannot evict long-known peers.
- Stored records are untrusted input, and invalid ones are dropped.
"""

from __future__ import annotations

from typing import Annotated

import msgspec
import structlog
from msgspec import Meta

from ...protocol import stored
from ...protocol.errors import CyxError, DamagedRecord
from ...protocol.limits import presence as limits
from ...protocol.limits.shared import CLOCK_SKEW_MS
from ...protocol.messages.fields import Addresses
from ...protocol.ports.machine import Clock, Journal
from ...protocol.units import Bytes32, NodeId

PREFIX = b"peers/"

log = structlog.get_logger()


class KnownPeer(msgspec.Struct, frozen=True, kw_only=True):
    """A stored peer: its id, addresses and pool, and the time of its last response (Unix ms)."""

    node: Bytes32
    addresses: Annotated[Addresses, Meta(min_length=1)]
    execution_class: Bytes32
    seen_at_ms: Annotated[int, Meta(ge=0)]
    genesis: bytes = b""  # The network's genesis hash. Empty in records of release 0.3.0 and earlier.


class KnownPeers(dict[NodeId, KnownPeer]):
    """The journal's peers of the network with this `genesis` hash, or of all networks if it is empty."""

    def __init__(self, journal: Journal, clock: Clock, genesis: bytes = b"") -> None:
        super().__init__()
        self.journal = journal
        self.clock = clock
        self.genesis = genesis
        for key, value in list(journal.items(PREFIX)):
            try:
                peer = stored.decode(value, KnownPeer, "a known peer")
                if key == PREFIX + peer.node and not self._is_expired(peer) and len(self) < limits.PEERS_KEPT_MAX:
                    if not genesis or peer.genesis in (b"", genesis):
                        self[NodeId(peer.node)] = peer
                    continue
            except DamagedRecord as error:
                log.warning("a stored peer record was dropped", cause=str(error))
            self._write(key, b"")

    def latest(self) -> list[KnownPeer]:
        """Return the peers that have not expired, most recently seen first."""
        fresh = [peer for peer in self.values() if not self._is_expired(peer)]
        return sorted(fresh, key=lambda peer: (-peer.seen_at_ms, peer.node))

    def record_response(self, node: NodeId, addresses: tuple[str, ...], execution_class: bytes) -> None:
        """Record that `node` has just responded. An unchanged record is rewritten at most once per PEERS_WRITE_MS."""
        now_ms = self.clock.unix_ms()
        previous = self.get(node)
        if previous is not None:
            is_unchanged = (previous.addresses, previous.execution_class, previous.genesis) == (
                addresses,
                execution_class,
                self.genesis,
            )
            if is_unchanged and now_ms - previous.seen_at_ms < limits.PEERS_WRITE_MS:
                return
        if addresses and (previous is not None or self._make_room(now_ms)):
            peer = KnownPeer(
                node=node, addresses=addresses, execution_class=execution_class, seen_at_ms=now_ms, genesis=self.genesis
            )
            self[node] = peer
            self._write(PREFIX + node, stored.encode(peer))

    def _write(self, key: bytes, value: bytes) -> None:
        try:
            self.journal.put(key, value)
        except CyxError as error:
            log.warning("could not store a peer record", cause=str(error))

    def _make_room(self, now_ms: int) -> bool:
        """Return whether another peer fits, evicting a stale peer if necessary."""
        if len(self) < limits.PEERS_KEPT_MAX:
            return True
        oldest = min(self, key=lambda node: (self[node].seen_at_ms, node))
        # Evict only stale peers, or a flood of fresh keys could replace every stored peer.
        if now_ms - self[oldest].seen_at_ms < limits.PEER_STALE_MS:
            return False
        del self[oldest]
        self._write(PREFIX + oldest, b"")
        return True

    def _is_expired(self, peer: KnownPeer) -> bool:
        """Return whether a peer has been silent for too long, or its timestamp is implausibly far in the future."""
        return not -CLOCK_SKEW_MS <= self.clock.unix_ms() - peer.seen_at_ms < limits.PEER_EXPIRES_MS
