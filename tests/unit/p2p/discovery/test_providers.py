"""The DHT's provider records: their limits, random sampling and expiry."""

from __future__ import annotations

from hashlib import sha256
from random import Random

import pytest

from cyxnode.p2p.discovery import providers
from cyxnode.p2p.discovery.lookup import distance
from cyxnode.p2p.discovery.providers import Providers, subnet_of
from cyxnode.p2p.limits.discovery import (
    DHT_KEYS_PER_PROVIDER_MAX,
    DHT_PROVIDER_EXPIRES_S,
    DHT_PROVIDERS_PER_KEY_MAX,
    DHT_PROVIDERS_PER_SUBNET_MAX,
    DHT_PROVIDERS_SENT_MAX,
)
from cyxnode.protocol.units import NodeId

ME = NodeId(bytes(32))
KEY = b"k" * 32
AT = ("/ip4/8.8.8.8/tcp/1",)


def node(number: int) -> NodeId:
    return NodeId(number.to_bytes(32, "big"))


def key(number: int) -> bytes:
    return sha256(number.to_bytes(4, "big")).digest()


def fresh() -> Providers:
    return Providers(ME, Random(1))


def test_a_record_expires_unless_it_is_renewed() -> None:
    store = fresh()
    assert store.add(KEY, node(1), AT, "8.8.8.8", 0) and store.of(KEY, 1) == {node(1): AT}
    assert store.add(KEY, node(1), AT, "8.8.8.8", DHT_PROVIDER_EXPIRES_S / 2) and len(store) == 1
    assert store.of(KEY, DHT_PROVIDER_EXPIRES_S + 1) == {node(1): AT}
    assert store.of(KEY, 2 * DHT_PROVIDER_EXPIRES_S) == {}
    store.expire(2 * DHT_PROVIDER_EXPIRES_S)
    assert len(store) == 0 and not store._keys and not store._key_counts


def test_keys_per_provider_are_limited() -> None:
    store = fresh()
    accepted_count = sum(store.add(key(number), node(1), AT, "127.0.0.1", 0) for number in range(10_000))
    assert accepted_count == len(store) == DHT_KEYS_PER_PROVIDER_MAX


def test_providers_per_subnet_are_limited() -> None:
    store = fresh()
    for number in range(1_000):
        store.add(KEY, node(number), AT, f"8.8.8.{number % 250}", 0)
    assert len(store) == DHT_PROVIDERS_PER_SUBNET_MAX
    assert store.add(KEY, node(5_000), AT, "9.9.9.9", 0) and store.add(KEY, node(5_001), AT, "10.0.0.1", 0)


def test_providers_per_key_are_limited_and_returned_as_random_samples() -> None:
    store = fresh()
    accepted_count = sum(store.add(KEY, node(number), AT, "127.0.0.1", 0) for number in range(1_000))
    assert accepted_count == DHT_PROVIDERS_PER_KEY_MAX
    first = store.of(KEY, 1)
    second = store.of(KEY, 1)
    assert len(first) == len(second) == DHT_PROVIDERS_SENT_MAX and first != second


def test_when_there_are_too_many_keys_the_nearest_are_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(providers, "DHT_PROVIDED_KEYS_MAX", 10)
    store = fresh()
    keys = [key(number) for number in range(100)]
    for number, one in enumerate(keys):
        store.add(one, node(number), AT, "127.0.0.1", 0)
    assert set(store._keys) == set(sorted(keys, key=lambda one: distance(ME, sha256(one).digest()))[:10])
    assert len(store) == 10 == sum(store._key_counts.values())


def test_expired_records_free_their_capacity(monkeypatch: pytest.MonkeyPatch) -> None:
    store = fresh()
    for number in range(DHT_PROVIDERS_PER_KEY_MAX):
        store.add(KEY, node(number), AT, "127.0.0.1", 0)
    assert not store.add(KEY, node(9_999), AT, "127.0.0.1", 1)
    assert store.add(KEY, node(9_999), AT, "127.0.0.1", DHT_PROVIDER_EXPIRES_S + 1) and len(store) == 1


@pytest.mark.parametrize(
    ("host", "subnet"),
    [
        ("8.8.8.8", "8.8.8.0/24"),
        ("2001:4860:4860::/64", "2001:4860:4860::/64"),
        ("127.0.0.1", ""),
        ("192.168.1.2", ""),
        ("unknown", ""),
        ("", ""),
    ],
)
def test_public_hosts_have_subnets(host: str, subnet: str) -> None:
    assert subnet_of(host) == subnet
