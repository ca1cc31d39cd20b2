"""Detects, remembers and describes peers that speak another protocol version, so that no message of theirs is read."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from ... import __version__
from ...protocol.bounded_dict import BoundedDict
from ...protocol.envelope.envelope import PROTOCOL_VERSION
from ...protocol.errors import Refusal, VersionMismatch
from ...protocol.limits.presence import OBSERVER_FORGETS_MS
from ...protocol.units import NodeId

_RELEASES = {1: "0.2.0", 2: "0.3.0", 3: "0.8.0 or earlier"}  # by protocol version
_REFUSER_VERSION = re.compile(r" reached a node of protocol version ([0-9]{1,5}):")  # see `VersionMismatch`
_INCOMPATIBLE_PEERS_MAX = 64
_ENVELOPE_MAX_BYTES = 8 * 1024  # Several must fit into one peer exchange response.


@dataclass(frozen=True, slots=True)
class _Sighting:
    version: int
    at_ms: int
    envelope: bytes


@dataclass(slots=True)
class IncompatiblePeers:
    """The peers that recently spoke another protocol version. They are only shown to people."""

    _sightings: BoundedDict[NodeId, _Sighting] = field(default_factory=lambda: BoundedDict(_INCOMPATIBLE_PEERS_MAX))

    def record(self, peer: NodeId, version: int, at_ms: int, envelope: bytes = b"") -> None:
        """Remember a peer's version. An `envelope` that it has signed proves the version to other nodes."""
        if not envelope and (earlier := self._sightings.get(peer)) and earlier.version == version:
            envelope = earlier.envelope
        self._sightings[peer] = _Sighting(version, at_ms, envelope if len(envelope) <= _ENVELOPE_MAX_BYTES else b"")

    def forget(self, peer: NodeId) -> None:
        self._sightings.pop(peer, None)

    def versions(self, now_ms: int) -> dict[NodeId, int]:
        """Return the protocol version of each peer that is probably still running."""
        return {
            peer: sighting.version
            for peer, sighting in self._sightings.items()
            if now_ms - sighting.at_ms < OBSERVER_FORGETS_MS
        }

    def envelopes(self, peers: Iterable[bytes], now_ms: int) -> list[bytes]:
        """Return a signed envelope for each of `peers` that is incompatible and has sent one."""
        recent = self.versions(now_ms).keys() & set(peers)
        return [envelope for peer in sorted(recent) if (envelope := self._sightings[peer].envelope)]


def version_behind(error: Exception) -> int | None:
    """Return the peer's protocol version if a request failed because it is another than ours, or else None."""
    if isinstance(error, VersionMismatch):
        return error.theirs
    match = _REFUSER_VERSION.search(str(error)) if isinstance(error, Refusal) else None
    return int(match[1]) if match and int(match[1]) != PROTOCOL_VERSION else None


def upgrade_advice(peer_version: int) -> str:
    """Return a hint that says which side has to update."""
    return "update cyxnode here" if peer_version > PROTOCOL_VERSION else "its operator has to update cyxnode"


def release_of(protocol_version: int) -> str:
    """Name the release that speaks another protocol version than this one."""
    return _RELEASES.get(protocol_version, f"newer than {__version__}")


def mismatch_text(subject: str, protocol_version: int) -> str:
    """Say that the peer which `subject` names runs a release that cannot work with this one."""
    return f"{subject} runs cyxnode {release_of(protocol_version)}, which cannot work with this release, {__version__}"
