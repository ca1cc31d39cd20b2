"""The simulator's count of gossip bytes, as a share of what real connections carry.

Sixteen transports join one after another, and each dials up to eight earlier ones. They gossip the messages of five
auctions, once in memory and once over libp2p on loopback. The real bytes are the kernel's count of TCP payload on their
sockets (Linux's TCP_INFO). A second ratio adds 52 bytes of TCP and IP headers for each segment, even an empty ACK.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from random import Random

import psutil
import structlog
import trio

from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.limits.presence import PEERS_WANTED
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict
from cyxnode.simulation.world.trace import Trace
from cyxnode.simulation.world.virtual_time import run_in_virtual_time

from .spreading import AUCTION, TOPIC

KEYS = [KeyPair(bytes([number]) * 32) for number in range(16)]
AUCTIONS = 5
HEADER_BYTES = 52
TCP_INFO = struct.Struct("128xQ4xI")  # tcpi_bytes_received and tcpi_segs_in


def socket_counters() -> list[int]:
    """Return the payload bytes and the segments that this process's TCP connections have received."""
    counters = []
    for connection in psutil.Process().net_connections("tcp"):
        with socket.fromfd(connection.fd, connection.family, connection.type) as copy:
            counters.append(TCP_INFO.unpack(copy.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TCP_INFO.size)))
    return [sum(column) for column in zip(*counters, strict=True)]


async def gossip(
    transports: Sequence[MemoryTransport | Libp2pTransport], counters: Callable[[], list[int]]
) -> list[int]:
    """Gossip the auctions, and return by how much the counters grew."""
    rng = Random(0)
    messages = list[GossipMessage]()

    def accept(message: GossipMessage) -> GossipVerdict:
        messages.append(message)
        return GossipVerdict.ACCEPT

    async with AsyncExitStack() as stack:
        for index, transport in enumerate(transports):
            await stack.enter_async_context(transport.run())
            await stack.enter_async_context(transport.subscribe(TOPIC, accept))
            for peer in rng.sample(transports[:index], min(index, PEERS_WANTED)):
                await transport.connect(peer.addresses()[0])
        await trio.sleep(5)
        initial_counters = counters()
        for pause_s, size in AUCTIONS * AUCTION:
            await trio.sleep(pause_s or 2)
            await rng.choice(transports).publish(TOPIC, rng.randbytes(size))
        await trio.sleep(3)
        assert len(messages) == AUCTIONS * len(AUCTION) * (len(transports) - 1), "a message was lost"
        return [final - initial for final, initial in zip(counters(), initial_counters, strict=True)]


async def gossip_in_memory() -> list[int]:
    trace = Trace()
    async with MemoryNetwork[MemoryTransport](Random(0)).run() as network:
        network.traffic = trace.traffic
        return await gossip(
            [MemoryTransport(network, key.node_id) for key in KEYS], lambda: [sum(trace.volume.values())]
        )


async def gossip_over_libp2p() -> list[int]:
    return await gossip([Libp2pTransport(key) for key in KEYS], socket_counters)


def measure() -> dict[str, float]:
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    real_bytes, segments = trio.run(gossip_over_libp2p)
    (simulated_bytes,) = run_in_virtual_time(0, gossip_in_memory)
    return {
        "simulated_of_real_bytes": simulated_bytes / real_bytes,
        "simulated_of_real_ip_bytes": simulated_bytes / (real_bytes + HEADER_BYTES * segments),
        "real_auction_kb_per_node": real_bytes / AUCTIONS / len(KEYS) / 1_000,
    }
