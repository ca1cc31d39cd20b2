"""Peers that this node has really talked to, on disk: a network whose bootstrap nodes are gone goes on.

Rule 1: who is kept has answered us, over a connection that its key authenticated; hearsay is never kept.
Rule 2: at most PEERS_KEPT_MAX. A full store prefers old friends: a newcomer takes only the place of one that was silent
for PEER_STALE_MS, so that a crowd of fresh keys cannot crowd out those whom we have long known.
Rule 3: what the disk says is as hostile as what a peer says: a record that does not check is dropped.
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
    """One acquaintance: who, where it can be dialled, its execution class, and when it last answered us (Unix ms)."""

    node: Bytes32
    addresses: Annotated[Addresses, Meta(min_length=1)]
    execution_class: Bytes32
    seen_at_ms: Annotated[int, Meta(ge=0)]
    genesis: bytes = b""  # of its network; empty in the records of release 0.3.0 and earlier


class KnownPeers(dict[NodeId, KnownPeer]):
    """Those of the network with this `genesis`, or without it all, as the journal has them."""

    def __init__(self, journal: Journal, clock: Clock, genesis: bytes = b"") -> None:
        super().__init__()
        self.journal = journal
        self.clock = clock
        self.genesis = genesis
        for key, value in list(journal.items(PREFIX)):
            try:
                peer = stored.decode(value, KnownPeer, "a known peer")
                if key == PREFIX + peer.node and not self._out_of_date(peer) and len(self) < limits.PEERS_KEPT_MAX:
                    if not genesis or peer.genesis in (b"", genesis):
                        self[NodeId(peer.node)] = peer
                    continue
            except DamagedRecord as error:
                log.warning("a stored peer record was dropped", cause=str(error))
            self._write(key, b"")

    def latest(self) -> list[KnownPeer]:
        """All that are not out of date, the last to answer first."""
        fresh = [peer for peer in self.values() if not self._out_of_date(peer)]
        return sorted(fresh, key=lambda peer: (-peer.seen_at_ms, peer.node))

    def met(self, node: NodeId, addresses: tuple[str, ...], execution_class: bytes) -> None:
        """`node` has answered us just now. The disk is written when something changed, else seldom."""
        now_ms = self.clock.unix_ms()
        known = self.get(node)
        if known is not None:
            same = (known.addresses, known.execution_class, known.genesis) == (addresses, execution_class, self.genesis)
            if same and now_ms - known.seen_at_ms < limits.PEERS_WRITE_MS:
                return
        if addresses and (known is not None or self._has_room(now_ms)):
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

    def _has_room(self, now_ms: int) -> bool:
        if len(self) < limits.PEERS_KEPT_MAX:
            return True
        oldest = min(self, key=lambda node: (self[node].seen_at_ms, node))
        # Not the oldest in any case: a crowd of fresh keys would be all that we know after a restart (docs/adr/0011).
        if now_ms - self[oldest].seen_at_ms < limits.PEER_STALE_MS:
            return False
        del self[oldest]
        self._write(PREFIX + oldest, b"")
        return True

    def _out_of_date(self, peer: KnownPeer) -> bool:
        """Silent for too long, or seen in a future that cannot have been."""
        return not -CLOCK_SKEW_MS <= self.clock.unix_ms() - peer.seen_at_ms < limits.PEER_EXPIRES_MS
