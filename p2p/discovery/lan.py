"""Discovers peers on the LAN by mDNS, with py-libp2p's broadcaster and our own listener.

The library's listener writes unvalidated addresses to the peer store from another thread, waits up to 18 s per name,
lets any goodbye message delete a peer's addresses, and caches every service forever. Here names are rate-limited and
time out after LAN_ASK_TIMEOUT_S, and all addresses of an announcement must name the same peer. If more than
LAN_RECORDS_MAX records are cached, listening pauses for LAN_PAUSE_S.
"""

from __future__ import annotations

from ..patches import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

# isort: split

import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence

import structlog
import trio
from libp2p.discovery.mdns.broadcaster import PeerBroadcaster
from libp2p.discovery.mdns.utils import stringGen
from zeroconf import RecordUpdate, RecordUpdateListener, ServiceBrowser, ServiceInfo, ServiceListener, Zeroconf

from ...protocol.errors import LocalError
from ...protocol.limits.shared import ADDRESS_MAX_CHARS, ADDRESSES_MAX
from ...protocol.units import NodeId
from ..addresses import parse_address
from ..admission.buckets import Buckets
from ..limits.discovery import LAN_ASK_TIMEOUT_S, LAN_NAMES, LAN_PAUSE_S, LAN_QUEUE_MAX, LAN_RECORDS_MAX
from ..peer_id import peer_id_text

_log = structlog.get_logger()
_SHARED_BUCKET = NodeId(bytes(32))
PeerCallback = Callable[[NodeId, tuple[str, ...]], None]
"""Called in trio's thread with a discovered peer and the addresses that it advertises."""


class Lan:
    """Advertises `node` and its addresses as a DNS-SD `service`, and reports the peers that it discovers."""

    def __init__(
        self, service: str, node: NodeId, addresses: Callable[[], Sequence[str]], on_peer: PeerCallback
    ) -> None:
        self._service = service
        self._node = node
        self._addresses = addresses
        self._on_peer = on_peer
        self.counts: Counter[str] = Counter()
        """Announcements by outcome: 'heard', or dropped as 'rate', 'malformed', 'unanswered' or 'queue'."""

    async def run(self) -> None:
        """Advertise and listen until cancelled. Without multicast on this machine, log a warning and return."""
        while True:
            send, receive = trio.open_memory_channel[tuple[NodeId, tuple[str, ...]] | None](LAN_QUEUE_MAX)
            try:
                addresses = self._addresses()  # This needs trio's clock, so it cannot run in the thread.
                token = trio.lowlevel.current_trio_token()
                session = await trio.to_thread.run_sync(
                    _ZeroconfSession, self._service, self._node, addresses, self.counts, send, token
                )
            except OSError as error:
                _log.warning("lan_not_available", cause=str(error), fix="--no-mdns, or enable multicast")
                return
            try:
                async for announcement in receive:
                    if announcement is None:
                        break
                    self.counts["heard"] += 1
                    self._on_peer(*announcement)
            finally:
                with trio.CancelScope(shield=True):  # zeroconf's shutdown has its own timeout
                    await trio.to_thread.run_sync(session.close)
            _log.warning("lan_flooded", records=LAN_RECORDS_MAX, pause_s=LAN_PAUSE_S)
            await trio.sleep(LAN_PAUSE_S)


class _ZeroconfSession(ServiceListener, RecordUpdateListener):
    """One zeroconf instance. Its callbacks run in zeroconf's threads."""

    def __init__(
        self,
        service: str,
        node: NodeId,
        addresses: Sequence[str],
        counts: Counter[str],
        send: trio.MemorySendChannel[tuple[NodeId, tuple[str, ...]] | None],
        token: trio.lowlevel.TrioToken,
    ) -> None:
        self._node = node
        self._counts = counts
        self._send = send
        self._token = token
        self._rate_limit: Buckets[NodeId] = Buckets(LAN_NAMES)
        self._records = 0
        self._flooded = False
        self._zeroconf = Zeroconf()
        name = f"{stringGen(32)}.{service}"
        self._broadcaster = PeerBroadcaster(
            self._zeroconf,
            service,
            name,
            peer_id_text(node),
            int(addresses[0].split("/")[4]) if addresses else 0,
            [address for address in addresses if len(address) < 250][:ADDRESSES_MAX],
        )
        self._zeroconf.add_listener(self, None)
        self._browser = ServiceBrowser(self._zeroconf, service, listener=self)
        if addresses:
            self._broadcaster.register()

    def close(self) -> None:
        """Withdraw the advertisement and stop the threads, which may block for a second."""
        self._browser.cancel()
        self._broadcaster.unregister()
        self._zeroconf.close()

    def async_update_records(self, zc: Zeroconf, now: float, records: list[RecordUpdate]) -> None:
        """Count the records of each packet, and periodically check whether the cache is too large."""
        self._records += len(records)
        if self._records >= LAN_RECORDS_MAX // 8 and not self._flooded:
            self._records = 0
            cached_count = sum(len(zc.cache.entries_with_name(name)) for name in zc.cache.names())
            if cached_count + len(records) > LAN_RECORDS_MAX:
                self._flooded = True
                self._report(None)

    def async_update_records_complete(self) -> None:
        """Nothing to do."""

    def add_service(self, zc: Zeroconf, type_: str, name: str) -> None:
        """Resolve an announcement, and report its peer."""
        if self._flooded or not self._rate_limit.take(_SHARED_BUCKET, time.monotonic()):
            self._counts["rate"] += 1
            return
        info = ServiceInfo(type_, name)
        if not info.load_from_cache(zc) and not info.request(zc, LAN_ASK_TIMEOUT_S * 1000):
            self._counts["unanswered"] += 1
            return
        announcement = announced(value for key, value in info.properties.items() if key.startswith(b"dnsaddr"))
        if announcement is None:
            self._counts["malformed"] += 1
        elif announcement[0] != self._node:
            self._report(announcement)

    def update_service(self, zc: Zeroconf, type_: str, name: str) -> None:
        """Treat a changed announcement like a new one."""
        self.add_service(zc, type_, name)

    def remove_service(self, zc: Zeroconf, type_: str, name: str) -> None:
        """Ignore a goodbye message, which is not authenticated."""

    def _report(self, announcement: tuple[NodeId, tuple[str, ...]] | None) -> None:
        def enqueue() -> None:
            try:
                self._send.send_nowait(announcement)
            except (trio.WouldBlock, trio.BrokenResourceError):
                self._counts["queue"] += 1

        try:
            self._token.run_sync_soon(enqueue)
        except trio.RunFinishedError:
            self._counts["queue"] += 1


def announced(values: Iterable[bytes | None]) -> tuple[NodeId, tuple[str, ...]] | None:
    """Return the peer and the addresses in an announcement's TXT values, or None unless they name exactly one peer.

    Host names are ignored, since they would make this node send DNS queries.
    """
    node: NodeId | None = None
    addresses: list[str] = []
    for value in list(values)[: 2 * ADDRESSES_MAX]:
        try:
            address = parse_address((value or b"")[: ADDRESS_MAX_CHARS + 1].decode("ascii"))
        except (UnicodeDecodeError, LocalError):
            continue
        if address.network in ("ip4", "ip6"):
            if node not in (None, address.node):
                return None
            node = address.node
            addresses.append(str(address))
    return None if node is None else (node, tuple(dict.fromkeys(addresses))[:ADDRESSES_MAX])
