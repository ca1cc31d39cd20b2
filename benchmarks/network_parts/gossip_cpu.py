"""The CPU time per delivered gossip message on our fast path, and with py-libp2p's own GossipSub.

Ten hosts run in one process, with TCP on loopback, Noise and yamux. Each is connected to four others, and all of these
links are in the mesh, so both sides send the same copies. Random hosts publish the same 100 messages of 256 bytes,
signed with ed25519, and each message is delivered to all before the next is published. The figure is the process's CPU
time, heartbeats included, divided by the deliveries.

Each measurement has a new process, so that the library runs without our patches. It keeps its defaults, except for our
heartbeat of one second, the protocol version 1.1, and the filters that would drop messages or change the mesh. The
sides take turns, and the medians of three rounds count.
"""

from __future__ import annotations

import multiprocessing
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import NamedTuple

import trio

HOSTS = 10
NEIGHBOUR_OFFSETS = (1, 3)  # Each host dials those that are this far ahead in a ring.
MESSAGES = 100
MESSAGE_BYTES = 256
ROUNDS = 3
TOPIC = "benchmark"
POLL_S = 0.2
TIMEOUT_S = 300


class Host(NamedTuple):
    address: str
    connect: Callable[[str], Awaitable[object]]
    publish: Callable[[str, bytes], Awaitable[object]]
    mesh: Callable[[], set[object]]


@asynccontextmanager
async def our_host(seed: bytes, deliver: Callable[[bytes], None]) -> AsyncIterator[Host]:
    import structlog

    from cyxnode.p2p.gossip.switch import incompatibility
    from cyxnode.p2p.transport import Libp2pTransport
    from cyxnode.protocol.envelope.identity import KeyPair
    from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict

    def accept(message: GossipMessage) -> GossipVerdict:
        deliver(message.data)
        return GossipVerdict.ACCEPT

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    transport = Libp2pTransport(KeyPair(seed), fast_gossip=True)
    assert incompatibility() is None, incompatibility()
    async with transport.run(), transport.subscribe(TOPIC, accept):
        router = transport._gossip._router
        yield Host(transport.addresses()[0], transport.connect, transport.publish, lambda: router.mesh[TOPIC])


@asynccontextmanager
async def library_host(seed: bytes, deliver: Callable[[bytes], None]) -> AsyncIterator[Host]:
    from cyxnode.p2p.patches import quiet  # noqa: F401 -- only lets the library be imported without unused packages

    # isort: split

    from libp2p import new_host
    from libp2p.crypto import ed25519, x25519
    from libp2p.network.config import ConnectionConfig
    from libp2p.peer.peerinfo import info_from_p2p_addr
    from libp2p.pubsub.gossipsub import PROTOCOL_ID_V11, GossipSub
    from libp2p.pubsub.pubsub import Pubsub
    from libp2p.security.noise import transport as noise
    from libp2p.stream_muxer.yamux import yamux
    from libp2p.tools.anyio_service import background_trio_service
    from multiaddr import Multiaddr

    key_pair = ed25519.create_new_key_pair(seed)
    addresses = [Multiaddr("/ip4/127.0.0.1/tcp/0")]
    host = new_host(
        key_pair=key_pair,
        listen_addrs=addresses,
        sec_opt={noise.PROTOCOL_ID: noise.Transport(key_pair, noise_privkey=x25519.create_new_key_pair().private_key)},
        muxer_opt={yamux.PROTOCOL_ID: yamux.Yamux},
        connection_config=ConnectionConfig(min_connections=0, low_watermark=0),
    )
    router = GossipSub(
        protocols=[PROTOCOL_ID_V11],
        degree=6,
        degree_low=4,
        degree_high=12,
        heartbeat_interval=1,
        spam_protection_enabled=False,
        eclipse_protection_enabled=False,
        adaptive_gossip_enabled=False,
    )
    pubsub = Pubsub(host, router, strict_signing=True)

    async def receive() -> None:
        async for message in subscription:
            if message.from_id != host.get_id().to_bytes():
                deliver(message.data)

    async def connect(address: str) -> None:
        await host.connect(info_from_p2p_addr(Multiaddr(address)))

    async with host.run(addresses), background_trio_service(pubsub), background_trio_service(router):
        await pubsub.wait_until_ready()
        subscription = await pubsub.subscribe(TOPIC)
        pubsub.manager.run_task(receive)
        yield Host(str(host.get_addrs()[0]), connect, pubsub.publish, lambda: router.mesh[TOPIC])


async def cpu_ms_per_delivery(open_host: Callable, messages: int = MESSAGES) -> float:
    """Gossip among hosts of one kind. Raises TooSlowError if the mesh does not form or a message is lost."""
    rng = Random(0)
    deliveries, delivered = trio.open_memory_channel[bytes](HOSTS)
    async with AsyncExitStack() as stack:
        seeds = [bytes([number]) * 32 for number in range(HOSTS)]
        hosts = [await stack.enter_async_context(open_host(seed, deliveries.send_nowait)) for seed in seeds]

        def is_mesh_complete() -> bool:
            return all(len(host.mesh()) == 2 * len(NEIGHBOUR_OFFSETS) for host in hosts)

        with trio.fail_after(TIMEOUT_S):
            for index, host in enumerate(hosts):
                for offset in NEIGHBOUR_OFFSETS:
                    await host.connect(hosts[(index + offset) % HOSTS].address)
            while not is_mesh_complete():  # noqa: ASYNC110 -- the library has no event for it
                await trio.sleep(POLL_S)
            await trio.sleep(1)  # The hosts finish identifying each other.
            start_s = time.process_time()
            for _ in range(messages):
                data = rng.randbytes(MESSAGE_BYTES)
                await rng.choice(hosts).publish(TOPIC, data)
                assert [await delivered.receive() for _ in hosts[1:]] == [data] * (HOSTS - 1)
            await trio.sleep(POLL_S)  # The last duplicates arrive.
            cpu_s = time.process_time() - start_s
        assert is_mesh_complete(), "the mesh has changed"
    return 1_000 * cpu_s / messages / (HOSTS - 1)


def in_new_process(open_host: Callable, messages: int = MESSAGES) -> float:
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        return pool.submit(trio.run, cpu_ms_per_delivery, open_host, messages).result()


def measure() -> dict[str, float]:
    rounds = [(in_new_process(our_host), in_new_process(library_host)) for _ in range(ROUNDS)]
    our_ms, library_ms = map(statistics.median, zip(*rounds, strict=True))
    return {"gossip_cpu_ms": our_ms, "libp2p_gossip_cpu_ms": library_ms, "gossip_cpu_of_libp2p": our_ms / library_ms}
