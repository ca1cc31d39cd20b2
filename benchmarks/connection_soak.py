"""Checks that thousands of orderly and broken connections leak nothing in a node.

Clients in another process connect, each with its own identity. Most send a request, gossip and disconnect. The others
vanish, stay silent, send garbage or abandon the handshake. Memory, file descriptors, tasks and every container that is
reachable from the transport are measured after the first tenth, in which caches fill, and at the end. The exit code is
1 if anything has grown with the number of connections. The soak test runs this script with fewer connections.

    .venv/bin/python benchmarks/connection_soak.py [--connections 10000] [--json]
"""

from __future__ import annotations

import argparse
import gc
import json
import logging
import os
import platform
import random
import subprocess
import sys
import time
from collections import Counter, deque
from collections.abc import Iterator, Mapping
from typing import Any

import psutil
import structlog
import trio

from cyxnode.p2p.limits.reach import DIAL_TIMEOUT_S
from cyxnode.p2p.limits.transport import (
    CONNECTION_SILENCE_MAX_S,
    GOSSIP_BACKOFFS_MAX,
    GOSSIP_SEEN_IDS_MAX,
    KEEPALIVE_INTERVAL_S,
    PEERS_REMEMBERED_MAX,
)
from cyxnode.p2p.transport import Libp2pTransport
from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.limits.shared import PEERS_KNOWN_MAX
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict

TOPIC = "cyx/1/benchmark"
ECHO = "/cyx/1/echo"
CONCURRENCY = 40
KINDS = ("well",) * 6 + ("vanish", "silent socket", "garbage", "half a handshake")
SILENT_SHARE = 0.005
"""The share of clients that stay connected but never send anything again."""
RSS_GROWTH_MAX_BYTES = 8_000_000
COUNT_GROWTH_MAX = 8
TABLE_GROWTH_SHARE = 0.02
PEERS = PEERS_REMEMBERED_MAX + 512
"""The size that libp2p's peer table may reach. It has a margin, because it is pruned only every few seconds."""
BOUNDED = {
    "Buckets._tokens": 4 * PEERS_KNOWN_MAX,
    "SeenIds._new": GOSSIP_SEEN_IDS_MAX // 2,
    "SeenIds._old": GOSSIP_SEEN_IDS_MAX // 2,
    "FastRouter.back_off[]": GOSSIP_BACKOFFS_MAX,
    "RateLimiter._token_buckets": 1_000,
    "RateLimiter._last_request_times": 1_000,
    "TokenBucket._request_history": 10_000,
    "PeerTable.peer_data_map": PEERS,
    "PeerTable.peer_record_map": PEERS,
    "PeerData.protocols": 8 * PEERS,
    "PeerData.addrs": 4 * PEERS,
    "PeerData.addrs[]": 16 * PEERS,
    "PeerRecord.addrs": 4 * PEERS,
    "PeerRecord.addrs[]": 16 * PEERS,
}
"""The containers that are meant to fill, each with its maximum size."""


def accept(_message: GossipMessage) -> GossipVerdict:
    return GossipVerdict.ACCEPT


async def run_client(address: str, kind: str, falls_silent: bool) -> None:
    """Make one connection that behaves as `kind` says."""
    if kind in ("well", "vanish"):
        await _run_libp2p_client(address, kind, falls_silent)
        return
    with trio.move_on_after(DIAL_TIMEOUT_S + 2):
        async with await trio.open_tcp_stream("127.0.0.1", int(address.split("/")[4])) as socket:
            if kind == "garbage":
                await socket.send_all(random.randbytes(200))
            elif kind == "half a handshake":
                await socket.send_all(b"\x13/multistream/1.0.0\n\x07/noise\n\0\x20" + random.randbytes(20))
            while await socket.receive_some(4096):  # Wait until the node closes the connection.
                pass


async def _run_libp2p_client(address: str, kind: str, falls_silent: bool) -> None:
    transport: Any = Libp2pTransport(KeyPair.generate())
    async with transport.run(), transport.subscribe(TOPIC, accept):
        node = await transport.connect(address)
        assert await transport.request(node, ECHO, b"x", timeout_s=10) == b"x"
        await transport.publish(TOPIC, random.randbytes(64))
        (connection,) = [candidate for group in transport._network.connections.values() for candidate in group]
        muxed = connection.muxed_conn
        if falls_silent:
            muxed._write_frame = _drop_frame
            muxed.send_data_now = lambda *_: True
            muxed.send_now = lambda _frame: None
            await muxed.event_shutting_down.wait()
        elif kind == "vanish":
            muxed._socket.close()


async def _drop_frame(_frame: bytes) -> None:
    await trio.lowlevel.checkpoint()


async def crowd(address: str, count: int) -> None:
    """Run `count` clients, CONCURRENCY at a time, and print the counts of their failures as JSON."""
    limiter = trio.CapacityLimiter(CONCURRENCY)
    generator = random.Random(count)
    failures: Counter[str] = Counter()

    async def visit(number: int) -> None:
        kind = KINDS[number % len(KINDS)]
        falls_silent = generator.random() < SILENT_SHARE
        try:
            await run_client(address, kind, falls_silent and kind == "well")
        except (CyxError, OSError, trio.BrokenResourceError) as error:
            failures[f"{kind}: {type(error).__name__}"] += 1

    async with trio.open_nursery() as nursery:
        for number in range(count):
            await limiter.acquire_on_behalf_of(number)

            async def visit_and_release(number: int = number) -> None:
                try:
                    await visit(number)
                finally:
                    limiter.release_on_behalf_of(number)

            nursery.start_soon(visit_and_release)
    print(json.dumps(failures), flush=True)


def container_sizes(root: object) -> Counter[str]:
    """Return the total length of the containers in cyxnode's and libp2p's objects below `root`, by attribute."""
    sizes: Counter[str] = Counter()
    visited_ids = {id(root)}
    queue = deque([root])
    while queue:
        owner = queue.popleft()
        for name, value in _attributes(owner):
            parts: list[Any] = [value]
            if isinstance(value, Mapping | set | frozenset | list | deque):
                sizes[f"{type(owner).__name__}.{name}"] += len(value)
                parts = [*value.values()] if isinstance(value, Mapping) else [*value]
                for part in [part for part in parts if isinstance(part, Mapping | set | list | deque)]:
                    sizes[f"{type(owner).__name__}.{name}[]"] += len(part)
                    parts += part.values() if isinstance(part, Mapping) else part
            for part in parts:
                if type(part).__module__.partition(".")[0] in ("libp2p", "cyxnode") and id(part) not in visited_ids:
                    visited_ids.add(id(part))
                    queue.append(part)
    return sizes


def _attributes(owner: object) -> Iterator[tuple[str, Any]]:
    yield from getattr(owner, "__dict__", {}).items()
    for kind in type(owner).__mro__:
        slots = getattr(kind, "__slots__", ())
        for name in (slots,) if isinstance(slots, str) else slots:
            if hasattr(owner, name) and name not in ("__dict__", "__weakref__"):
                yield name, getattr(owner, name)


def measure(transport: Libp2pTransport) -> dict[str, Any]:
    """Return the node's current memory, file descriptors, tasks and container sizes."""
    gc.collect()
    process = psutil.Process()
    return {
        "rss_bytes": process.memory_info().rss,
        "fds": process.num_fds(),
        "tasks": trio.lowlevel.current_statistics().tasks_living,
        "tables": dict(container_sizes(transport)),
    }


async def serve_clients(transport: Libp2pTransport, count: int) -> tuple[dict[str, Any], dict[str, int]]:
    """Serve `count` clients until all are gone, and return the node's resource usage and the clients' failures."""
    command = [
        sys.executable,
        "-W",
        "ignore",
        __file__,
        "--crowd",
        transport.addresses()[0],
        "--connections",
        str(count),
    ]
    process = await trio.lowlevel.open_process(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    assert process.stdout is not None
    output = b"".join([part async for part in process.stdout])
    assert await process.wait() == 0, "the clients' process failed"
    with trio.move_on_after(CONNECTION_SILENCE_MAX_S + 2 * DIAL_TIMEOUT_S):
        while transport.figures().inbound_open or transport.connected():  # noqa: ASYNC110
            await trio.sleep(0.1)
    await trio.sleep(KEEPALIVE_INTERVAL_S + 1)  # The next keepalive round removes finished streams.
    return measure(transport), json.loads(output)


async def soak(count: int) -> dict[str, Any]:
    """Run all connections, and return the resource usage after the first tenth and at the end."""
    transport: Any = Libp2pTransport(KeyPair.generate())

    async def echo(_peer: object, payload: bytes) -> bytes:
        return payload

    transport.serve(ECHO, echo)
    async with transport.run(), transport.subscribe(TOPIC, accept):
        start_s = time.monotonic()
        cpu = time.process_time()
        early, failed_early = await serve_clients(transport, count // 10)
        late, failed_late = await serve_clients(transport, count - count // 10)
        return {
            "connections": count,
            "seconds": round(time.monotonic() - start_s, 1),
            "cpu_ms_per_connection": round(1000 * (time.process_time() - cpu) / count, 2),
            "figures": {name: value for name, value in slot_values(transport.figures()).items() if value},
            "failed": dict(Counter(failed_early) + Counter(failed_late)),
            "after_a_tenth": early,
            "at_the_end": late,
            "grown": find_leaks(early, late, count),
        }


def slot_values(figures: Any) -> dict[str, Any]:
    """Return the fields of a slotted object as strings."""
    return {name: str(getattr(figures, name)) for name in type(figures).__slots__}


def find_leaks(early: dict[str, Any], late: dict[str, Any], count: int) -> list[str]:
    """Describe each resource that has grown by more than its allowance."""
    messages = []
    if late["rss_bytes"] - early["rss_bytes"] > RSS_GROWTH_MAX_BYTES:
        messages.append(f"rss: {early['rss_bytes'] / 1e6:.1f} -> {late['rss_bytes'] / 1e6:.1f} MB")
    messages += [
        f"{name}: {early[name]} -> {late[name]}"
        for name in ("fds", "tasks")
        if late[name] > early[name] + COUNT_GROWTH_MAX
    ]
    for name, size in late["tables"].items():
        bound = BOUNDED.get(name)
        allowed = (
            early["tables"].get(name, 0) + COUNT_GROWTH_MAX + TABLE_GROWTH_SHARE * count if bound is None else bound
        )
        if size > allowed:
            messages.append(f"{name}: {early['tables'].get(name, 0)} -> {size}")
    return messages


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    parser.add_argument("--connections", type=int, default=10_000)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--crowd", help=argparse.SUPPRESS)
    options = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))
    if options.crowd:
        trio.run(crowd, options.crowd, options.connections)
        return 0
    figures = trio.run(soak, options.connections)
    figures["machine"] = f"{os.cpu_count()} cores, {platform.machine()}, Python {platform.python_version()}"
    if options.json:
        print(json.dumps(figures, indent=1))
    else:
        for stage in ("after_a_tenth", "at_the_end"):
            usage = figures[stage]
            print(f"{stage}: {usage['rss_bytes'] / 1e6:.1f} MB, {usage['fds']} fds, {usage['tasks']} tasks")
        print(
            f"{figures['connections']} connections in {figures['seconds']} s, "
            f"{figures['cpu_ms_per_connection']} ms CPU each"
        )
        print(f"figures: {figures['figures']}; failed: {figures['failed']}")
        print("grown: " + ("; ".join(figures["grown"]) or "nothing"))
    return 1 if figures["grown"] else 0


if __name__ == "__main__":
    sys.exit(main())
