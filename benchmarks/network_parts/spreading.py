"""How an auction's messages spread among up to 10,000 simulated transports, without the nodes above them.

Each transport lies in one of the simulator's regions and dials six random others. The messages have the sizes and
times of an auction with 16 bids. In the hostile case, 30 % of the transports stay in the mesh but pass nothing on.

`benchmarks/network.py --only spreading` gave these kB per node, median delays and 99th percentiles:

- 300 nodes: 40 kB, 0.19 s and 0.35 s.
- 300 nodes, of which 30 % forward nothing: 30 kB, 0.24 s and 0.87 s.
- 10,000 nodes: 38 kB, 0.39 s and 0.56 s.
- 300 nodes with GOSSIP_GRAFTS = 6 and no minimum age of offers: 99 kB, 0.11 s and 0.19 s.
"""

from __future__ import annotations

from functools import partial
from random import Random
from statistics import quantiles

import trio

from cyxnode.p2p.memory.network import MemoryNetwork
from cyxnode.p2p.memory.transport import MemoryTransport
from cyxnode.protocol.envelope.gossip import trade_topic
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict
from cyxnode.protocol.units import NodeId
from cyxnode.simulation.geography import REGIONS, Geography
from cyxnode.simulation.world.trace import Trace
from cyxnode.simulation.world.virtual_time import run_in_virtual_time
from cyxnode.simulation.world.world import GRAIN_S

TOPIC = trade_topic(bytes(32))
DIALS = 6
AUCTION = [(0.0, 590), *[(0.02, 245)] * 16, (0.15, 4_500)]  # the pause before each message, and its size
SETTLING_S = 10
CASES = {"300": (300, 0.0), "300_hostile": (300, 0.3), "1000": (1_000, 0.0), "10000": (10_000, 0.0)}


async def spread(count: int, hostile_share: float) -> dict[str, float]:
    rng = Random(0)
    geography = Geography(0.1, {NodeId(rng.randbytes(32)): rng.choice(REGIONS) for _ in range(count)})
    network = MemoryNetwork[MemoryTransport](rng, latency=geography.latency, grain_s=GRAIN_S)
    transports = [MemoryTransport(network, node) for node in geography.region]
    honest_count = round(count * (1 - hostile_share))
    published_at_s = dict[bytes, float]()
    delays_s = list[float]()

    def accept(message: GossipMessage) -> GossipVerdict:
        delays_s.append(trio.current_time() - published_at_s[message.data])
        return GossipVerdict.ACCEPT

    async def run(index: int, peers: list[int]) -> None:
        async with transports[index].run() as transport:
            await trio.sleep(1)
            for peer in peers:
                await transport.connect(transports[peer].addresses()[0])
            await trio.sleep_until(SETTLING_S / 2)
            async with transport.subscribe(TOPIC, accept if index < honest_count else lambda _: GossipVerdict.IGNORE):
                await trio.sleep_forever()

    trace = Trace()
    async with network.run(), trio.open_nursery() as nursery:
        for index in range(count):
            nursery.start_soon(run, index, [(index + step) % count for step in rng.sample(range(1, count), DIALS)])
        await trio.sleep(SETTLING_S)
        network.traffic = trace.traffic
        for index, (pause_s, size) in enumerate(AUCTION):
            await trio.sleep(pause_s)
            data = bytes([index]) * size
            published_at_s[data] = trio.current_time()
            await transports[index].publish(TOPIC, data)
        await trio.sleep(SETTLING_S)
        total_bytes = sum(trace.volume.values())
        nursery.cancel_scope.cancel()
    percentiles = quantiles(delays_s, n=100)
    return {
        "kb_per_node": total_bytes / count / 1_000,
        "delivered": len(delays_s) / (len(AUCTION) * (honest_count - 1)),
        "p50_s": percentiles[49],
        "p99_s": percentiles[98],
    }


def measure() -> dict[str, float]:
    return {
        f"spread_{name}_{key}": value
        for name, case in CASES.items()
        for key, value in run_in_virtual_time(0, partial(spread, *case)).items()
    }
