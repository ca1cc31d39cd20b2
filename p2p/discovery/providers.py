"""The DHT's provider records, with expiry and with limits per key, provider and subnet.

py-libp2p's store keeps the earliest providers for 48 hours, has no limit on keys, and accepts records about third
parties. Here the caller supplies the monotonic time and the randomness.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from hashlib import sha256
from ipaddress import ip_network
from random import Random

from ...protocol.bounded_dict import count_down
from ...protocol.hosts import parse_ip
from ...protocol.units import NodeId
from ..limits.discovery import (
    DHT_KEYS_PER_PROVIDER_MAX,
    DHT_PROVIDED_KEYS_MAX,
    DHT_PROVIDER_EXPIRES_S,
    DHT_PROVIDERS_PER_KEY_MAX,
    DHT_PROVIDERS_PER_SUBNET_MAX,
    DHT_PROVIDERS_SENT_MAX,
)
from .lookup import distance


@dataclass(frozen=True, slots=True)
class ProviderRecord:
    """A provider's addresses, the subnet from which it connected, and the record's expiry time."""

    addresses: tuple[str, ...]
    subnet: str
    expires_s: float


@dataclass(slots=True)
class Providers:
    """Stores provider records. If there are too many keys, those closest to the local node `me` are kept."""

    me: NodeId
    rng: Random = field(default_factory=Random)
    _keys: dict[bytes, dict[NodeId, ProviderRecord]] = field(default_factory=dict)
    _key_counts: Counter[NodeId] = field(default_factory=Counter)

    def __len__(self) -> int:
        return sum(map(len, self._keys.values()))

    def add(self, key: bytes, node: NodeId, addresses: tuple[str, ...], host: str, now_s: float) -> bool:
        """Add or renew the record of `node`, which connected from `host`. Returns False if a limit is reached."""
        entries = self._keys.get(key, {})
        if node not in entries and not self._fits(key, entries, node, host):
            self.expire(now_s)
            entries = self._keys.get(key, {})
            if not self._fits(key, entries, node, host):
                return False
        if node not in entries:
            self._key_counts[node] += 1
        self._keys.setdefault(key, {})[node] = ProviderRecord(
            addresses, subnet_of(host), now_s + DHT_PROVIDER_EXPIRES_S
        )
        return True

    def of(self, key: bytes, now_s: float) -> dict[NodeId, tuple[str, ...]]:
        """Return a random sample of a key's providers, with their addresses."""
        providers = [
            (node, record.addresses) for node, record in self._keys.get(key, {}).items() if record.expires_s > now_s
        ]
        # With a fixed selection, an attacker who floods a key could hide the other providers (docs/adr/0011).
        return dict(self.rng.sample(providers, min(len(providers), DHT_PROVIDERS_SENT_MAX)))

    def expire(self, now_s: float) -> None:
        """Remove the expired records."""
        for key, entries in list(self._keys.items()):
            for node in [node for node, record in entries.items() if record.expires_s <= now_s]:
                self._remove(key, node)

    def _fits(self, key: bytes, entries: dict[NodeId, ProviderRecord], node: NodeId, host: str) -> bool:
        if self._key_counts[node] >= DHT_KEYS_PER_PROVIDER_MAX or len(entries) >= DHT_PROVIDERS_PER_KEY_MAX:
            return False
        subnet = subnet_of(host)
        if subnet and sum(record.subnet == subnet for record in entries.values()) >= DHT_PROVIDERS_PER_SUBNET_MAX:
            return False
        return bool(entries) or len(self._keys) < DHT_PROVIDED_KEYS_MAX or self._make_room(key)

    def _make_room(self, key: bytes) -> bool:
        """Evict the key that is farthest from this node. Returns False if the new key is at least as far."""
        farthest = max(self._keys, key=self._distance)
        if self._distance(farthest) <= self._distance(key):
            return False
        for node in list(self._keys[farthest]):
            self._remove(farthest, node)
        return True

    def _distance(self, key: bytes) -> int:
        return distance(self.me, sha256(key).digest())

    def _remove(self, key: bytes, node: NodeId) -> None:
        del self._keys[key][node]
        if not self._keys[key]:
            del self._keys[key]
        count_down(self._key_counts, node)


def subnet_of(host: str) -> str:
    """Return the /24 (IPv6: /64) of a public IP address, or "" for other hosts, which have no subnet limit."""
    if (address := parse_ip(host.partition("/")[0])) is None:
        return ""
    return str(ip_network(f"{address}/{24 if address.version == 4 else 64}", strict=False)) if address.is_global else ""
