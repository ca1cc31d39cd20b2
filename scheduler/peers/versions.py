"""Detects, remembers and describes peers whose release cannot work with this one.

An incompatible peer speaks another protocol version, so none of its messages can be read. An outdated peer speaks ours,
but its release is older than MIN_PEER_RELEASE. It still exchanges peers and finishes its open contracts, but it is not
listed as a live node, its bids are refused, and it is not asked to verify.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache

from ... import __version__
from ...protocol.bounded_dict import BoundedDict
from ...protocol.contract.accounts import JurorRegistry
from ...protocol.envelope.envelope import PROTOCOL_VERSION
from ...protocol.errors import LocalError, Refusal, VersionMismatch
from ...protocol.limits.presence import OBSERVER_FORGETS_MS
from ...protocol.units import NodeId, base58
from ..wire.protocols import QUEUE, QUEUE_WITH_SCRIPTS
from ..wire.wire import Wire

MIN_PEER_RELEASE = "0.6.0"
SCRIPTS_RELEASE = "0.7.0"
UPDATE_FIX = "ask its owner to update cyxnode"
_REFUSER_VERSION = re.compile(r" reached a node of protocol version ([0-9]{1,5}):")  # see `VersionMismatch`
_RELEASES = {1: "0.2.0", 2: "0.3.0"}  # by protocol version
_INCOMPATIBLE_PEERS_MAX = 64
_ENVELOPE_MAX_BYTES = 8 * 1024  # Several must fit into one peer exchange response.


@lru_cache(maxsize=64)
def _is_older(release: str, other_release: str) -> bool:
    """Compare two releases. A text that is no release number is not older."""
    match = re.match(r"([0-9]+)\.([0-9]+)\.([0-9]+)", release)
    return match is not None and [*map(int, match.groups())] < [*map(int, other_release.split("."))]


def is_outdated(release: str) -> bool:
    return _is_older(release, MIN_PEER_RELEASE)


def knows_scripts(release: str) -> bool:
    return not _is_older(release, SCRIPTS_RELEASE)


def queue_protocol(wire: Wire, node: NodeId) -> str:
    """Return the protocol on which to ask a node for its queue."""
    return QUEUE_WITH_SCRIPTS if node in wire.script_peers else QUEUE


def too_old_text(subject: str, release: str, needed_release: str = MIN_PEER_RELEASE) -> str:
    """Say that the peer which `subject` names is outdated. Only the digits of its `release` are shown."""
    number = re.split(r"[^0-9.]", release)[0]
    return f"{subject} runs cyxnode {number} and needs an update to {needed_release} or later"


def outdated_text(wire: Wire, nodes: Iterable[NodeId]) -> str:
    """Name one of `nodes` that is outdated, with its release. Return an empty string if none is."""
    node = min((node for node in nodes if node in wire.outdated_peers), default=None)
    if node is None:
        return ""
    return too_old_text(f"the provider {wire.members.home_of(node) or base58(node)[:8]}", wire.outdated_peers[node])


def outdated_jurors_text(wire: Wire, registry: JurorRegistry, slot: int) -> str:
    """Name an outdated node that is registered as a juror at `slot`, or return an empty string."""
    return outdated_text(wire, (entry.key for entry in registry.places if entry.until > slot))


def refuse_outdated(wire: Wire, nodes: Iterable[NodeId]) -> None:
    """Raise LocalError if one of `nodes` is outdated. Call this once it is clear that no other node can do the work."""
    if cause := outdated_text(wire, nodes):
        raise LocalError(cause, field="release", fix=UPDATE_FIX)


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
