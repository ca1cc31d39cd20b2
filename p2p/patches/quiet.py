"""Imports libp2p without the deprecation warnings of its own dependencies, which are not ours to mend, and without the
parts of it that a node does not use (see postponed.py). Names come from the library's modules, not from its packages:
asking a package for one loads all that it holds."""

from __future__ import annotations

import warnings

from ...common.postponed import postponed

MODULES = (
    "cryptography.x509",
    "libp2p",
    "libp2p.bitswap",
    "libp2p.bitswap.cid",
    "libp2p.crypto.rsa",
    "libp2p.crypto.secp256k1",
    "libp2p.discovery.bootstrap.bootstrap",
    "libp2p.discovery.mdns",
    "libp2p.discovery.mdns.mdns",
    "libp2p.discovery.upnp.upnp",
    "libp2p.kad_dht",
    "libp2p.records.ipns",
    "libp2p.records.pubkey",
    "libp2p.relay",
    "libp2p.relay.circuit_v2",
    "libp2p.security.pnet.protector",
    "libp2p.security.tls",
    "libp2p.security.tls.autotls.acme",
    "libp2p.security.tls.autotls.broker",
    "libp2p.transport",
    "libp2p.transport.quic.config",
    "libp2p.transport.quic.stream",
    "multiaddr.resolvers",
    "prometheus_client",
)

with warnings.catch_warnings(), postponed(MODULES):
    warnings.simplefilter("ignore")
    import libp2p
    import libp2p.host.basic_host
    import libp2p.kad_dht.kad_dht
    import libp2p.network.swarm
    import libp2p.pubsub.gossipsub
    import libp2p.security.noise.transport
    import libp2p.tools.anyio_service
    import libp2p.transport.tcp.tcp

# each network makes one, which loads all of dnspython, and never asks it
libp2p.network.swarm.DNSResolver = object  # type: ignore[attr-defined]

__all__ = ["libp2p"]
