"""The keys and protocol ids under which a network's peers are discovered.

Every name holds the genesis hash, so that two networks on the same machines, LAN or bootstrap nodes do not mix.
"""

from __future__ import annotations

from hashlib import sha256


def class_key(genesis: bytes, execution_class: bytes) -> bytes:
    """Return the key in the DHT (32 bytes) whose providers are the nodes of an execution class."""
    return sha256(b"cyx/1/class" + genesis + execution_class[:8]).digest()


def relay_key(genesis: bytes) -> bytes:
    """Return the key in the DHT whose providers are the network's relays."""
    return sha256(b"cyx/1/relay" + genesis).digest()


def dht_protocol(genesis: bytes) -> str:
    """Return the protocol of a network's DHT; its frames are those of libp2p's kad-DHT."""
    return f"/cyx/1/{genesis[:8].hex()}/kad/1.0.0"


def lan_service(genesis: bytes) -> str:
    """Return the DNS-SD service type of a network's nodes on a LAN; a label has 15 characters at most."""
    return f"_cyx-{genesis[:4].hex()}._udp.local."
