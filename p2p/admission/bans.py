"""Temporary bans of peers, which survive a restart.

A peer's first ban lasts BAN_FIRST_MS, and each further one twice as long, up to BAN_MAX_MS. Its history is forgotten
BAN_MEMORY_MS after a ban ends. Beyond PEERS_BANNED_MAX bans, the one that ends soonest is evicted. Stored bans are
validated on loading, and dropped if they end later than any ban can.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
import structlog
from msgspec import Meta

from ...protocol import stored
from ...protocol.errors import CyxError, DamagedRecord
from ...protocol.ports.machine import Journal
from ...protocol.units import Bytes32, NodeId, base58
from ..limits.transport import (
    BAN_FIRST_MS,
    BAN_MAX_MS,
    BAN_MEMORY_MS,
    PEERS_BANNED_MAX,
)

PREFIX = b"bans/"
_log = structlog.get_logger()


class Ban(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's latest ban, with its end in Unix ms and the number of times that the peer was banned."""

    node: Bytes32
    until_ms: Annotated[int, Meta(ge=0)]
    times: Annotated[int, Meta(ge=1, le=1_000)]


@dataclass(slots=True)
class Bans:
    """The bans of one node; without a journal they end with the process."""

    journal: Journal | None = None
    now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000  # wall time in Unix milliseconds
    _bans: dict[NodeId, Ban] = field(default_factory=dict)
    _record_indices: dict[NodeId, int] = field(default_factory=dict)

    def __post_init__(self) -> None:
        for key, value in list(self.journal.items(PREFIX)) if self.journal is not None else ():
            digits = key.removeprefix(PREFIX)
            ban = self._decode(value)
            if ban is not None and len(digits) == 5 and digits.isdigit() and int(digits) < PEERS_BANNED_MAX:
                self._bans[NodeId(ban.node)] = ban
                self._record_indices[NodeId(ban.node)] = int(digits)

    def __contains__(self, node: object) -> bool:
        """Return whether a peer is banned now."""
        ban = self._bans.get(node)  # type: ignore[call-overload]
        return ban is not None and self.now_ms() < ban.until_ms

    @property
    def nodes(self) -> frozenset[NodeId]:
        """The peers that are currently banned."""
        return frozenset(node for node in self._bans if node in self)

    def add(self, node: NodeId) -> Ban:
        """Ban a peer. A ban that is still in force is returned unchanged."""
        previous_ban = self._bans.get(node)
        now_ms = self.now_ms()
        if previous_ban is not None and now_ms < previous_ban.until_ms:
            return previous_ban
        times = (
            previous_ban.times + 1 if previous_ban is not None and now_ms < previous_ban.until_ms + BAN_MEMORY_MS else 1
        )
        ban = Ban(node=node, until_ms=now_ms + _duration_ms(times), times=min(times, 1_000))
        index = self._record_indices.get(node)
        index = self._allocate_index() if index is None else index
        self._bans[node] = ban
        self._record_indices[node] = index
        self._write(index, ban)
        _log.warning("banned", peer=base58(node), hours=round(_duration_ms(times) / 3_600_000, 1), times=times)
        return ban

    def _allocate_index(self) -> int:
        if len(self._record_indices) >= PEERS_BANNED_MAX:
            soonest = min(self._bans, key=lambda node: (self._bans[node].until_ms, node))
            del self._bans[soonest]
            return self._record_indices.pop(soonest)
        used_indices = set(self._record_indices.values())
        return next(index for index in range(PEERS_BANNED_MAX) if index not in used_indices)

    def _write(self, index: int, ban: Ban) -> None:
        if self.journal is None:
            return
        try:
            self.journal.put(PREFIX + b"%05d" % index, stored.encode(ban))
        except CyxError as error:
            _log.warning("could not store a ban", peer=base58(ban.node), cause=str(error))

    def _decode(self, value: bytes) -> Ban | None:
        try:
            ban = stored.decode(value, Ban, "a ban")
        except DamagedRecord as error:
            _log.warning("a stored ban was dropped", cause=str(error))
            return None
        now_ms = self.now_ms()
        return ban if now_ms - BAN_MEMORY_MS < ban.until_ms <= now_ms + BAN_MAX_MS else None


def _duration_ms(times: int) -> int:
    return int(min(BAN_MAX_MS, BAN_FIRST_MS << min(times - 1, 32)))
