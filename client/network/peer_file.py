"""The peer addresses that all processes of a home share, so that none of them depends on the founder's node.

An identity stores its own peers in its journal. This file serves new identities, and commands with a temporary key. It
is a cache: addresses are only dialled, and a file that cannot be read is written again.

Each home stores the peer through which it joined, up to three of that peer's bootstrap nodes, and up to 32 providers.
Its commands use whichever answers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from ...common.files import write_atomically
from ...common.records import CACHE_FIX, read_stored, reporting_damage
from ...p2p.addresses import parse_address
from ...protocol.units import NodeId
from .address_record import signer_of
from .invite import Invite

if TYPE_CHECKING:
    from ...scheduler.peers.service import PresenceService

PEERS_FILE = "network.peers"
ENTRIES_MAX = 4
PROVIDERS_MAX = 32
LIVE_PROVIDERS_MIN = 8  # The file is not rewritten while this many of its providers are online.
log = structlog.get_logger()


class HomePeers(msgspec.Struct, frozen=True):
    """Addresses on the network with this fingerprint, the most recently seen first.

    `entries` are used as bootstrap nodes: the peer through which the home joined, and that peer's bootstrap nodes.
    """

    fingerprint: str
    entries: tuple[str, ...] = ()
    providers: tuple[tuple[bytes, tuple[str, ...]], ...] = ()

    def provider_addresses(self) -> dict[NodeId, tuple[str, ...]]:
        return {NodeId(node): addresses for node, addresses in self.providers}


def stored_peers(home: Path, invite: Invite) -> HomePeers:
    """Return the home's peers on the invite's network. There are none if the file is missing or damaged."""
    with reporting_damage():
        peers = read_stored(home / PEERS_FILE, _parse_peers, CACHE_FIX)
        if peers is not None and peers.fingerprint == invite.fingerprint:
            return peers
    return HomePeers(invite.fingerprint)


def _parse_peers(data: bytes) -> HomePeers:
    peers = msgspec.json.decode(data, type=HomePeers)
    for address in peers.entries:
        parse_address(address)
    return peers


def store_entries(home: Path, invite: Invite, addresses: Iterable[str]) -> None:
    """Put valid addresses before the stored entries. The founder's node has its address record instead."""
    peers = stored_peers(home, invite)
    new_entries = [address for address in addresses if parse_address(address).node != signer_of(invite)]
    entries = tuple(dict.fromkeys([*new_entries, *peers.entries]))[:ENTRIES_MAX]
    if entries != peers.entries:
        _write(home, msgspec.structs.replace(peers, entries=entries))


def store_providers(home: Path, invite: Invite, presence: PresenceService) -> None:
    """Store the providers that a process knows, unless the file already has enough of them."""
    peers = stored_peers(home, invite)
    stored = peers.provider_addresses()
    live = _live_providers(presence)
    unchanged_count = sum(stored.get(node) == addresses for node, addresses in live.items())
    if unchanged_count < min(len(live), LIVE_PROVIDERS_MIN):
        # Half of the file is left to earlier providers, so that one flood of new keys does not displace them all.
        providers = dict(list(live.items())[: PROVIDERS_MAX // 2])
        providers |= {node: addresses for node, addresses in stored.items() if node not in providers}
        _write(home, msgspec.structs.replace(peers, providers=tuple(providers.items())[:PROVIDERS_MAX]))


def _live_providers(presence: PresenceService) -> Mapping[NodeId, tuple[str, ...]]:
    """Return the addresses of the providers that have been heard recently, connected ones first."""
    connected = presence.wire.transport.connected()
    offers = presence.alive()
    nodes = sorted(offers, key=lambda node: (node not in connected, node))
    return {node: offers[node].addresses for node in nodes if offers[node].addresses}


def _write(home: Path, peers: HomePeers) -> None:
    try:
        write_atomically(home / PEERS_FILE, msgspec.json.encode(peers), mode=0o600)
    except OSError as error:
        log.info("the home's peers were not stored", path=str(home / PEERS_FILE), cause=error.strerror)
