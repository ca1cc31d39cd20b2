"""The trace of a run: a hash of everything that happened, and traffic counters.

Every message, transaction and job stage is hashed with its virtual time. The same seed and code give the same hash on
any machine.
"""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, field

import trio
from blake3 import blake3

from ...protocol.units import NodeId

CACHED_DIGESTS_MAX = 1024


@dataclass(slots=True)
class Trace:
    """Hashes a run's events, and counts the messages and bytes (`volume`) that each node received."""

    messages: defaultdict[NodeId, int] = field(default_factory=lambda: defaultdict(int))  # faster than a Counter
    volume: defaultdict[NodeId, int] = field(default_factory=lambda: defaultdict(int))
    by_topic: defaultdict[str, int] = field(default_factory=lambda: defaultdict(int))
    events: list[tuple[float, str, str]] = field(default_factory=list)
    lines: int = 0
    _digests: dict[bytes, bytes] = field(default_factory=dict)
    _labels: dict[str, tuple[str, bytes]] = field(default_factory=dict)
    _hash: blake3 = field(default_factory=blake3)
    _stamp: tuple[float, bytes] = (-1.0, b"")

    def traffic(self, kind: str, sender: NodeId, receiver: NodeId, topic: str, data: bytes) -> None:
        """Record a sent message. This implements `Traffic` of `p2p/memory/network.py`."""
        self.messages[receiver] += 1
        self.volume[receiver] += len(data)
        label = self._labels.get(topic or kind)
        if label is None:
            label = self._labels[topic or kind] = topic.split("/")[2] if topic else kind, (topic or kind).encode()
        self.by_topic[label[0]] += 1
        if kind in ("duplicate", "control"):
            return  # These follow from the frames that are hashed.
        digest = (self._digests.get(data) or self._cache_digest(data)) if topic else _digest(data)
        self._hash_line(b"".join((label[1], sender[:8], receiver[:8], digest)))

    def _cache_digest(self, data: bytes) -> bytes:
        """Return a short digest of a gossip message, and cache it because the message is forwarded many times."""
        if len(self._digests) >= CACHED_DIGESTS_MAX:
            self._digests.clear()
        digest = self._digests[data] = _digest(data)
        return digest

    def event(self, kind: str, detail: str) -> None:
        """Record an event in the timeline and in the hash."""
        self.events.append((trio.current_time(), kind, detail))
        self._hash_line(f"{kind} {detail}".encode())

    def _hash_line(self, line: bytes) -> None:
        self.lines += 1
        now_s = trio.current_time()
        if now_s != self._stamp[0]:
            self._stamp = now_s, f"{now_s:.9f} ".encode()
        self._hash.update(self._stamp[1] + line + b"\n")

    def digest(self) -> str:
        """Return the hash of the trace so far, in hexadecimal."""
        return str(self._hash.hexdigest())


def _digest(data: bytes) -> bytes:
    return blake3(data).digest()[:8]
