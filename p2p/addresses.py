"""Validates the multiaddrs of peers, and stores them in a bounded address book.

Two forms are accepted: `/ip4|ip6|dns|dns4|dns6/HOST/tcp/PORT/p2p/ID`, and such an address of a relay followed by
`/p2p-circuit/p2p/ID`. Anything else is unsupported, or could make this node dial an unintended target. Addresses from
peers are untrusted, so each must name the node for which it is stored.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from ..protocol.bounded_dict import BoundedDict
from ..protocol.errors import LocalError
from ..protocol.limits.shared import ADDRESS_MAX_CHARS, ADDRESSES_MAX, PEERS_KNOWN_MAX
from ..protocol.units import NodeId
from .peer_id import node_of_text, peer_id_text

_HOST_NAME = re.compile(r"(?=.{1,253}$)[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*", re.I)
_DNS = ("dns", "dns4", "dns6")
_CIRCUIT = "/p2p-circuit/p2p/"


@dataclass(frozen=True, slots=True)
class PeerAddress:
    """A validated address of `node`.

    `network` is ip4, ip6, dns, dns4 or dns6. If `relay` is set, the host and port are those of the relay.
    """

    network: str
    host: str
    port: int
    node: NodeId
    relay: NodeId | None = None

    def __str__(self) -> str:
        socket = f"/{self.network}/{self.host}/tcp/{self.port}/p2p/"
        if self.relay is None:
            return socket + peer_id_text(self.node)
        return f"{socket}{peer_id_text(self.relay)}{_CIRCUIT}{peer_id_text(self.node)}"

    def first_hop(self) -> PeerAddress:
        """Return the address to dial first, which is the relay's if there is one."""
        return self if self.relay is None else PeerAddress(self.network, self.host, self.port, self.relay)

    def through(self, target: NodeId) -> PeerAddress:
        """Return the address of `target` with this direct address as its relay."""
        return PeerAddress(self.network, self.host, self.port, target, self.node)


@lru_cache(maxsize=PEERS_KNOWN_MAX)
def parse_address(text: str) -> PeerAddress:
    """Parse and validate a multiaddr. Raises LocalError with the field 'address'."""
    direct, circuit, target_text = text.partition(_CIRCUIT) if len(text) <= ADDRESS_MAX_CHARS else (text, "", "")
    if circuit:
        relay = _parse_direct(direct, text)
        if relay.node == (target := node_of_text(target_text)):
            raise _address_error(text, "uses a node as a relay to itself")
        return relay.through(target)
    return _parse_direct(text, text)


def _parse_direct(direct: str, text: str) -> PeerAddress:
    """Parse the direct part of an address. `text` is the complete address."""
    parts = direct.split("/") if len(text) <= ADDRESS_MAX_CHARS else []
    if len(parts) != 7 or parts[0] or parts[3] != "tcp" or parts[5] != "p2p":
        raise _address_error(text, "is not of the form /ip4/HOST/tcp/PORT/p2p/ID")
    _, network, host, _, port, _, peer = parts
    if not _is_valid_host(network, host):
        raise _address_error(text, f"has no valid {network[:8]} host")
    if not (port.isascii() and port.isdigit() and len(port) <= 5 and 0 < int(port) < 65536):
        raise _address_error(text, "has no port between 1 and 65535")
    return PeerAddress(network, host, int(port), node_of_text(peer))


def network_of(host: str) -> str | None:
    """Return the multiaddr protocol for an IP address or a DNS name, or None if `host` cannot be dialled."""
    is_numeric = host.rpartition(".")[2].isdigit()  # a mistyped IPv4 address must not pass as a name
    networks = ("ip6", "ip4" if is_numeric else "dns4")
    return next((network for network in networks if _is_valid_host(network, host)), None)


def _is_valid_host(network: str, host: str) -> bool:
    try:
        if network == "ip4":
            return not ipaddress.IPv4Address(host).is_multicast and host != "0.0.0.0"
        if network == "ip6":
            return not ipaddress.IPv6Address(host).is_multicast and host != "::" and "%" not in host
    except ValueError:
        return False
    return network in _DNS and _HOST_NAME.fullmatch(host) is not None


def _address_error(text: str, cause: str) -> LocalError:
    excerpt = text[:80]
    return LocalError(
        f"{excerpt!r} {cause}",
        field="address",
        fix="use an address that a node prints, like /ip4/1.2.3.4/tcp/4001/p2p/12D3…",
    )


class AddressBook:
    """An LRU cache of the addresses of up to PEERS_KNOWN_MAX nodes, with up to ADDRESSES_MAX for each."""

    def __init__(self) -> None:
        self._addresses = BoundedDict[NodeId, tuple[PeerAddress, ...]](PEERS_KNOWN_MAX)

    def __len__(self) -> int:
        return len(self._addresses)

    def learn(self, node: NodeId, addresses: Iterable[str]) -> int:
        """Store the valid `addresses` ahead of older ones, and return how many were dropped."""
        valid: list[PeerAddress] = []
        dropped = 0
        for count, text in enumerate(addresses):
            address = _parse_for_node(node, text) if count < 4 * ADDRESSES_MAX else None
            if address is None or len(valid) >= ADDRESSES_MAX:
                dropped += 1
            elif address not in valid:
                valid.append(address)
        if valid:
            earlier = [address for address in self._addresses.get(node, ()) if address not in valid]
            self._addresses[node] = (*valid, *earlier)[:ADDRESSES_MAX]
        return dropped

    def of(self, node: NodeId) -> tuple[PeerAddress, ...]:
        """Return the known addresses of `node`, newest first, and mark the node as recently used."""
        if node not in self._addresses:
            return ()
        addresses = self._addresses[node] = self._addresses.pop(node)
        return addresses

    def worked(self, address: PeerAddress) -> None:
        """Move an address to the front after a successful dial, unless it is relayed: direct ones are preferred."""
        if address.relay is None:
            self.learn(address.node, [str(address)])


def _parse_for_node(node: NodeId, text: str) -> PeerAddress | None:
    try:
        address = parse_address(text)
    except LocalError:
        return None
    return address if address.node == node else None
