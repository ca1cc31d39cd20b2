"""One real transport, told what to do by lines of JSON on standard input: `[name, argument, ...]` -> `{"value":
...}`."""

from __future__ import annotations

import json
import sys
import warnings
from contextlib import AsyncExitStack
from typing import Any

import structlog
import trio

from cyxnode.common.postponed import enable_postponing

with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    enable_postponing()  # as in a node, which then imports half as much
    import cyxnode.p2p.patches.quiet  # noqa: F401 -- imports libp2p with its rarely used parts postponed
    from cyxnode.node.reachability import forward_port
    from cyxnode.p2p import upnp
    from cyxnode.p2p.host.links import is_relayed, links
    from cyxnode.p2p.reach import dial_back, dialling
    from cyxnode.p2p.transport import Libp2pTransport

from cyxnode.protocol.envelope.identity import KeyPair
from cyxnode.protocol.errors import CyxError
from cyxnode.protocol.ports.transport import GossipMessage, GossipVerdict
from cyxnode.protocol.units import NodeId

PORT = 4001
HANG_S = 120.0
ECHO = "/cyx/1/echo"
TOPIC = "cyx/1/jobs/nat"


def node(number: int) -> NodeId:
    return KeyPair(number.to_bytes(32, "big")).node_id


async def echo(_peer: NodeId, payload: bytes) -> bytes:
    return payload


class Peer:
    """The commands that a test can send."""

    def __init__(self, transport: Libp2pTransport) -> None:
        self.transport = transport
        self.gossip_count = 0
        self.stack = AsyncExitStack()

    async def addresses(self) -> list[str]:
        return list(self.transport.addresses())

    async def connect(self, address: str) -> bool:
        await self.transport.connect(address)
        return True

    async def learn(self, number: int, addresses: list[str]) -> bool:
        self.transport.learn(node(number), addresses)
        return True

    async def forward(self) -> str:
        """Search this namespace for a router, and have it forward our port."""
        upnp.limits.UPNP_START_S = HANG_S
        upnp.limits.UPNP_STOP_S = HANG_S
        upnp.limits.UPNP_CHECK_S = 0.5
        return str(await self.stack.enter_async_context(forward_port(self.transport, ("0.0.0.0", 0), True, str)))

    async def stop_forwarding(self) -> bool:
        await self.stack.aclose()
        return True

    async def wait_for_ever(self) -> bool:
        """Lengthen the dial timeout, so that waiting for an unresponsive address hangs the test."""
        dialling.dial_timeout_s = lambda _address, _networks: 10 * HANG_S
        return True

    async def prolong_dial_backs(self) -> bool:
        """Let no dial-back time out, so that a node behind a NAT gets no verdict."""
        dial_back.DIAL_BACK_TIMEOUT_S = 10 * HANG_S
        return True

    async def ask(self, number: int, size: int = 2) -> bool:
        payload = b"a" * size
        return await self.transport.request(node(number), ECHO, payload, timeout_s=HANG_S) == payload

    async def standing(self) -> dict[str, Any]:
        now = self.transport.reach_report
        return {
            "verdict": now.verdict.value,
            "mapping": now.mapping.value,
            "relays": len(now.relays),
            "seen_as": list(now.seen_as),
        }

    async def verdict(self) -> str:
        return self.transport.reach_report.verdict.value

    async def relays(self) -> int:
        return len(self.transport.reach_report.relays)

    async def links(self, number: int) -> list[str]:
        found = links(self.transport._network, node(number))
        return sorted("relayed" if is_relayed(one) else "direct" for one in found)

    async def say(self) -> bool:
        await self.transport.publish(TOPIC, b"hello")
        return True

    async def heard_of(self) -> int:
        return self.gossip_count


async def main(host: str, number: int, relay: bool) -> None:
    transport = Libp2pTransport(KeyPair(number.to_bytes(32, "big")), host=host, port=PORT, relay=relay)
    peer = Peer(transport)
    transport.serve(ECHO, echo)

    def on_message(_message: GossipMessage) -> GossipVerdict:
        peer.gossip_count += 1
        return GossipVerdict.ACCEPT

    async def listen() -> None:
        async with transport.subscribe(TOPIC, on_message):
            await trio.sleep_forever()

    async with transport.run(), trio.open_nursery() as nursery, trio.lowlevel.FdStream(0) as stdin:
        nursery.start_soon(listen)
        print(json.dumps({"value": True}), flush=True)
        buffer = b""
        while more := await stdin.receive_some(65_536):
            *lines, buffer = (buffer + more).split(b"\n")
            for line in lines:
                name, *arguments = json.loads(line)
                try:
                    answer = {"value": await getattr(peer, name)(*arguments)}
                except CyxError as error:
                    answer = {"error": str(error)}
                print(json.dumps(answer), flush=True)
        nursery.cancel_scope.cancel()


if __name__ == "__main__":
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    trio.run(main, sys.argv[1], int(sys.argv[2]), sys.argv[3:] == ["relay"])
