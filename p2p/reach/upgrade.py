"""Upgrades a relayed connection to a direct one, by hole punching if necessary.

The node that was dialled through the relay sends its observed endpoints over that connection, and the caller answers
with its own. If the caller is reachable, the node simply dials it. Otherwise both dial each other simultaneously from
their source ports, which works if both NATs are endpoint-independent. The relayed connection is closed once it has no
streams, or after UPGRADE_LINGER_S.

A peer can name any address here, so at most UPGRADE_ADDRESSES_MAX are dialled, with short timeouts, and requests are
rate-limited (STREAMS_PER_PEER).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
import structlog
import trio
from libp2p.network.swarm import Swarm
from msgspec import Meta
from multiaddr import Multiaddr

from ...protocol.causes import shortened
from ...protocol.envelope import codec
from ...protocol.errors import CyxError, PeerUnreachable, Refusal, RemoteError
from ...protocol.hosts import parse_ip
from ...protocol.units import NodeId, base58
from ..addresses import PeerAddress
from ..host.host import libp2p_id
from ..host.links import has_direct, is_relayed, links
from ..limits.reach import (
    UPGRADE_ADDRESSES_MAX,
    UPGRADE_CROSS_S,
    UPGRADE_DIAL_S,
    UPGRADE_LINGER_S,
    UPGRADE_MAX_BYTES,
    UPGRADE_RETRY_FIRST_S,
    UPGRADE_RETRY_S,
    UPGRADE_TIMEOUT_S,
    UPGRADE_TRIES_MAX,
    UPGRADES_MAX,
)
from .dial_back import SendRequest
from .sourced_dial import dial_from, upgrade

UPGRADE = "/cyx/1/upgrade"
_Socket = Annotated[str, Meta(max_length=52)]
_Sockets = Annotated[tuple[_Socket, ...], Meta(max_length=UPGRADE_ADDRESSES_MAX)]
_log = structlog.get_logger()


class Meet(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A node's endpoints, as HOST:PORT.

    Those in `open` accept any dial, and those in `punched` only a simultaneous one. `now` tells the receiver to start
    hole punching.
    """

    open: _Sockets
    punched: _Sockets
    now: bool = False


@dataclass(frozen=True, slots=True)
class OwnAddresses:
    """This node's open and NAT-mapped endpoints, as far as they are known.

    Hole-punching dials come from `source_port`. `known` says whether a dial-back has given a result yet.
    """

    open: tuple[tuple[str, int], ...] = ()
    punched: tuple[tuple[str, int], ...] = ()
    source_port: int = 0
    known: bool = True


class Upgrade:
    """Upgrades one node's relayed connections.

    `own_addresses` returns the node's endpoints, and `count_streams` the number of our streams on a connection.
    """

    def __init__(
        self,
        network: Swarm,
        request: SendRequest,
        own_addresses: Callable[[], OwnAddresses],
        count_streams: Callable[[Any], int],
    ) -> None:
        self._network = network
        self._request = request
        self._own_addresses = own_addresses
        self._count_streams = count_streams
        self._in_progress: set[NodeId] = set()
        self._punching: set[NodeId] = set()
        self.done = 0
        """How many relayed connections became direct."""
        self.failed = 0

    async def run(self, peer: NodeId) -> None:
        """Try up to UPGRADE_TRIES_MAX times to connect directly to a peer that has dialled us through a relay."""
        if peer in self._in_progress or len(self._in_progress) >= UPGRADES_MAX:
            return
        self._in_progress.add(peer)
        try:
            await self._wait_for_own_address()
            for attempt in range(UPGRADE_TRIES_MAX):
                with trio.move_on_after(UPGRADE_TIMEOUT_S):
                    await self._attempt(peer)
                if has_direct(self._network, peer) or not links(self._network, peer):
                    break
                await trio.sleep(UPGRADE_RETRY_S if attempt else UPGRADE_RETRY_FIRST_S)
        finally:
            self._in_progress.discard(peer)
        self.done += has_direct(self._network, peer)
        self.failed += not has_direct(self._network, peer)
        await self.retire(peer)

    async def _wait_for_own_address(self) -> None:
        """Wait a limited time for our observed address, since a relay may bring a caller before it is known."""
        with trio.move_on_after(UPGRADE_TIMEOUT_S):
            while not self._own_addresses().known:  # noqa: ASYNC110 -- a few times in the life of a node
                await trio.sleep(UPGRADE_CROSS_S)

    async def retire(self, peer: NodeId) -> None:
        """Close the relayed connections to a directly connected peer, once they have no streams."""
        with trio.move_on_after(UPGRADE_LINGER_S):
            while has_direct(self._network, peer) and any(map(self._count_streams, self._relayed_links(peer))):  # noqa: ASYNC110
                await trio.sleep(1.0)
        if has_direct(self._network, peer):
            for link in self._relayed_links(peer):
                _log.info("relayed_connection_retired", peer=base58(peer))
                await link.close()

    async def answer(self, peer: NodeId, payload: bytes) -> bytes:
        """Answer a Meet with our own endpoints, after hole punching if it has `now` set."""
        try:
            request = codec.decode(payload, Meet, max_bytes=UPGRADE_MAX_BYTES)
        except RemoteError as error:
            raise Refusal(str(error), peer=peer) from None
        if not self._relayed_links(peer):
            raise Refusal("there is no relayed connection to the peer", peer=peer)
        own_addresses = self._own_addresses()
        if (
            request.now
            and own_addresses.source_port
            and len(self._punching) < UPGRADES_MAX
            and peer not in self._punching
        ):
            self._punching.add(peer)
            try:
                await self._punch(peer, request.punched, own_addresses.source_port, initiator=True)
            finally:
                self._punching.discard(peer)
        return codec.encode(_build_meet(own_addresses))

    async def _attempt(self, peer: NodeId) -> None:
        own_addresses = self._own_addresses()
        try:
            raw = await self._request(peer, UPGRADE, codec.encode(_build_meet(own_addresses)), UPGRADE_DIAL_S)
            peer_addresses = codec.decode(raw, Meet, max_bytes=UPGRADE_MAX_BYTES)
            for host, port in _parse_endpoints(peer_addresses.open):
                if await self._dial(peer, host, port):
                    return
            if not peer_addresses.punched or not own_addresses.punched or not own_addresses.source_port:
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._signal_punch, peer, own_addresses)
                await self._punch(peer, peer_addresses.punched, own_addresses.source_port, initiator=False)
        except CyxError as error:
            _log.info("not_made_direct", peer=base58(peer), cause=str(error))

    async def _signal_punch(self, peer: NodeId, own_addresses: OwnAddresses) -> None:
        try:
            await self._request(peer, UPGRADE, codec.encode(_build_meet(own_addresses, now=True)), 2 * UPGRADE_DIAL_S)
        except CyxError as error:
            _log.info("hole_not_punched", peer=base58(peer), cause=str(error))

    async def _dial(self, peer: NodeId, host: str, port: int) -> bool:
        """Dial one of a peer's open endpoints, and return whether that succeeded."""
        try:
            with trio.fail_after(UPGRADE_DIAL_S):
                await upgrade(self._network, await dial_from(0, host, port), peer)
        except Exception as error:
            # The library raises many exception types here. The relayed connection stays open.
            _log.info("not_dialled_direct", peer=base58(peer), host=host, cause=shortened(repr(error), 200))
            return False
        return True

    async def _punch(self, peer: NodeId, endpoints: Sequence[str], source_port: int, *, initiator: bool) -> None:
        """Dial repeatedly until a dial coincides with the peer's. The receiver of `now` initiates the handshake."""
        with trio.move_on_after(2 * UPGRADE_DIAL_S):
            for host, port in _parse_endpoints(endpoints):
                while not has_direct(self._network, peer):
                    try:
                        raw = await dial_from(source_port, host, port, initiator=initiator)
                        await self._handshake(raw, peer, host, port, initiator)
                        return
                    except Exception as error:
                        # A dial is refused until the peer's own dial has opened its NAT, so try again.
                        _log.debug("call_not_crossed", peer=base58(peer), cause=shortened(repr(error), 200))
                        await trio.sleep(UPGRADE_CROSS_S)

    async def _handshake(self, raw: Any, peer: NodeId, host: str, port: int, initiator: bool) -> None:
        if initiator:
            await upgrade(self._network, raw, peer)
            return
        address = PeerAddress("ip6" if ":" in host else "ip4", host, port, peer)
        connection = await self._network.upgrade_inbound_raw_conn(raw, Multiaddr(str(address)))
        if connection.peer_id != libp2p_id(peer):
            await connection.close()
            raise PeerUnreachable("a different peer connected")

    def _relayed_links(self, peer: NodeId) -> list[Any]:
        return [link for link in links(self._network, peer) if is_relayed(link)]


def _build_meet(own_addresses: OwnAddresses, *, now: bool = False) -> Meet:
    def format_endpoints(endpoints: tuple[tuple[str, int], ...]) -> tuple[str, ...]:
        return tuple(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in endpoints)

    return Meet(
        open=format_endpoints(own_addresses.open[:UPGRADE_ADDRESSES_MAX]),
        punched=format_endpoints(own_addresses.punched[:UPGRADE_ADDRESSES_MAX]),
        now=now,
    )


def _parse_endpoints(texts: Sequence[str]) -> list[tuple[str, int]]:
    """Parse a peer's HOST:PORT endpoints, skipping any that is not a valid unicast IP address and port."""
    endpoints = []
    for text in texts:
        host, _, port = text.rpartition(":")
        if (address := parse_ip(host.strip("[]"))) is None:
            continue
        if (
            port.isascii()
            and port.isdigit()
            and 0 < int(port) < 65536
            and not (address.is_multicast or address.is_unspecified or address.is_reserved)
        ):
            endpoints.append((str(address), int(port)))
    return endpoints
