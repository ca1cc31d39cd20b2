"""Imports libp2p without its dependencies' deprecation warnings.

In cyxnode's own commands, the parts that a node does not use are postponed (`common/postponed.py`). Always import names
from the library's modules, because taking one from a package loads everything in that package.

Importing the library also loads those parts, and resets its logger's level. This module can go when the library imports
them on demand and without warnings, and leaves that level alone.
"""

from __future__ import annotations

import logging
import warnings

from ...common.postponed import postponed

MODULES = (
    "cryptography.x509",
    "libp2p",
    "libp2p.bitswap",
    "libp2p.bitswap.cid",
    "libp2p.crypto.rsa",
    "libp2p.crypto.secp256k1",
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

_log_level = logging.getLogger("libp2p").level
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

if _log_level:  # The import resets the level that the program has chosen.
    logging.getLogger("libp2p").setLevel(_log_level)
logging.getLogger("libp2p").addHandler(logging.NullHandler())  # Without any handler, Python prints its errors.

# Each swarm creates a resolver, which imports all of dnspython and is never used here.
libp2p.network.swarm.DNSResolver = object  # type: ignore[attr-defined]

__all__ = ["libp2p"]
