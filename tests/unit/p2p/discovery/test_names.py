"""Discovery keys and protocol names are frozen, because changing one would split the network."""

from __future__ import annotations

from hashlib import sha256

from cyxnode.p2p.discovery.names import class_key, dht_protocol, lan_service

GENESIS = bytes(range(32))
CLASS = bytes(range(100, 132))


def test_discovery_names_have_their_frozen_values() -> None:
    assert class_key(GENESIS, CLASS) == sha256(b"cyx/1/class" + GENESIS + CLASS[:8]).digest()
    assert dht_protocol(GENESIS) == "/cyx/1/0001020304050607/kad/1.0.0"
    assert lan_service(GENESIS) == "_cyx-00010203._udp.local."


def test_networks_and_pools_do_not_share_names() -> None:
    other = b"\xff" + GENESIS[1:]
    assert len({class_key(GENESIS, CLASS), class_key(other, CLASS), class_key(GENESIS, other)}) == 3
    for name in (dht_protocol, lan_service):
        assert name(GENESIS) != name(other)  # type: ignore[operator]
    assert len(lan_service(GENESIS).split(".")[0]) <= 16
