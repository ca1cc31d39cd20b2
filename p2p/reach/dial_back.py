"""Dial-back: a node asks a peer to dial it, to learn its observed address and whether it is reachable.

A request names only ports. They are dialled at the IP address of the requester's connection, so a peer cannot be made
to dial a third party. Relayed connections have no such address and are refused. A dial-back is a TCP connection and a
Noise handshake, and is closed immediately. Dial-backs have a timeout, and are rate-limited per peer (STREAMS_PER_PEER),
per host and in total.
"""

from __future__ import annotations

import ipaddress
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Annotated

import msgspec
import trio
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.swarm import Swarm
from libp2p.rcmgr import Direction
from msgspec import Meta

from ...protocol.envelope import codec
from ...protocol.errors import PeerUnreachable, Refusal, RemoteError
from ...protocol.hosts import parse_ip
from ...protocol.limits.shared import SHUTDOWN_TIMEOUT_S
from ...protocol.units import NodeId
from ..admission.buckets import Buckets
from ..admission.connection_limits import host_of, is_own_machine
from ..host.host import libp2p_id
from ..host.links import links, remote_of
from ..limits.reach import (
    DIAL_BACK_MAX_BYTES,
    DIAL_BACK_PORTS_MAX,
    DIAL_BACK_TIMEOUT_S,
    DIAL_BACKS,
    DIAL_BACKS_MAX,
    DIAL_BACKS_PER_HOST,
)

DIAL_BACK = "/cyx/1/dial-back"
_SHARED_BUCKET = NodeId(b"all")

Port = Annotated[int, Meta(ge=1, le=65535)]
Ports = Annotated[tuple[Port, ...], Meta(max_length=DIAL_BACK_PORTS_MAX)]
SendRequest = Callable[[NodeId, str, bytes, float], Awaitable[bytes]]
"""Sends a request, given the peer, protocol, payload and timeout in seconds."""


class CallMe(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A request to dial the sender at these ports."""

    ports: Ports


class DialBackResult(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """The requester's observed address, and the ports at which it was reached and authenticated."""

    host: Annotated[str, Meta(max_length=45)]
    port: Port
    reached: Ports


class DialBack:
    """Serves dial-back requests while `is_enabled()` is true. An unreachable node's results could be misleading."""

    def __init__(self, network: Swarm, is_enabled: Callable[[], bool]) -> None:
        self._network = network
        self._is_enabled = is_enabled
        self._in_progress = 0
        self._hosts = Buckets[NodeId](DIAL_BACKS_PER_HOST)
        self._total = Buckets[NodeId](DIAL_BACKS)
        self.served: Counter[str] = Counter()
        """Requests by result: reached, silent, refused."""

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Dial a peer back and return the encoded result. Raises Refusal."""
        try:
            observed_address = self._observed_address(peer)
            request = codec.decode(payload, CallMe, max_bytes=DIAL_BACK_MAX_BYTES)
            self._admit(observed_address[0])
        except Refusal:
            self.served["refused"] += 1
            raise
        except RemoteError as error:
            self.served["refused"] += 1
            raise Refusal(str(error), peer=peer) from None
        self._in_progress += 1
        try:
            reached = await self._dial_ports(peer, observed_address[0], request.ports)
        finally:
            self._in_progress -= 1
        self.served["reached" if reached else "silent"] += 1
        return codec.encode(DialBackResult(host=observed_address[0], port=observed_address[1], reached=reached))

    def _observed_address(self, peer: NodeId) -> tuple[str, int]:
        if not self._is_enabled():
            raise Refusal("this node does not know its own reachability", peer=peer)
        # Prefer an inbound connection, which shows the peer's real address. One that we dialled may be forwarded.
        connections = sorted(links(self._network, peer), key=lambda link: link.direction is not Direction.INBOUND)
        observed_address = next((remote for link in connections if (remote := remote_of(link)) is not None), None)
        if observed_address is None:
            raise Refusal("a relayed connection does not reveal the requester's address", peer=peer)
        return observed_address

    def _admit(self, host: str) -> None:
        now_s = trio.current_time()
        if self._in_progress >= DIAL_BACKS_MAX:
            raise Refusal("too many dial-backs are in progress")
        bucket_key = NodeId(host_of((host, 0)).encode())
        if not (is_own_machine(host) or self._hosts.take(bucket_key, now_s)) or not self._total.take(
            _SHARED_BUCKET, now_s
        ):
            raise Refusal("too many dial-backs were requested")

    async def _dial_ports(self, peer: NodeId, host: str, ports: Ports) -> Ports:
        reached_ports: set[int] = set()

        async def dial_port(port: int) -> None:
            if await reaches(self._network, peer, host, port):
                reached_ports.add(port)

        async with trio.open_nursery() as nursery:
            for port in dict.fromkeys(ports):
                nursery.start_soon(dial_port, port)
        return tuple(port for port in dict.fromkeys(ports) if port in reached_ports)


async def reaches(network: Swarm, node: NodeId, host: str, port: int) -> bool:
    """Return whether `node` answers a new connection to this IP address. The connection is closed again."""
    raw: RawConnection | None = None
    ipaddress.ip_address(host)  # rejects host names, so that nothing is resolved
    with trio.move_on_after(DIAL_BACK_TIMEOUT_S):
        try:
            # The host's `connect` would reuse the connection on which the request arrived (docs/adr/0011).
            raw = RawConnection(TrioTCPStream(await trio.open_tcp_stream(host, port)), True)
            secured = await network.upgrader.upgrade_security(raw, True, libp2p_id(node))
            await secured.close()
        except Exception:
            # A closed port or a failed handshake can raise many exception types.
            return False
        else:
            return True
        finally:
            if raw is not None:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + SHUTDOWN_TIMEOUT_S):
                    await raw.close()
    return False


async def request_dial_back(request: SendRequest, peer: NodeId, ports: tuple[int, ...]) -> DialBackResult:
    """Request a dial-back from `peer`. Raises PeerUnreachable, Refusal, or RemoteError for an invalid response."""
    payload = codec.encode(CallMe(ports=ports[:DIAL_BACK_PORTS_MAX]))
    raw = await request(peer, DIAL_BACK, payload, 2 * DIAL_BACK_TIMEOUT_S)
    result = codec.decode(raw, DialBackResult, max_bytes=DIAL_BACK_MAX_BYTES)
    if parse_ip(result.host) is None:
        raise PeerUnreachable("the peer observed no address for this node")
    return result
