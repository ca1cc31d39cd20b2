"""A node's DHT client and server.

The server is py-libp2p's handler behind `gate.py`, with our own routing table and provider store. The lookup is our own
(`lookup.py`), because the library's follows new peers without limit, leaves its connections open, and stops as soon as
it finds a provider locally. Here one lookup runs at a time, queries at most DHT_QUERIES_MAX peers, and afterwards
closes the connections that only it needed.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import structlog
import trio
import varint  # type: ignore[import-untyped]
from libp2p.kad_dht.kad_dht import DHTMode, KadDHT
from libp2p.kad_dht.pb.kademlia_pb2 import Message
from libp2p.network.stream.net_stream import NetStream
from libp2p.records.validator import NamespacedValidator
from libp2p.utils.varint import read_varint_prefixed_bytes_limited

from ...protocol.causes import cause_of, shortened
from ...protocol.errors import CyxError, PeerUnreachable
from ...protocol.units import NodeId, base58
from ..host.host import node_of
from ..limits.discovery import (
    DHT_ANSWER_MAX_BYTES,
    DHT_BUCKET_SIZE,
    DHT_FRESH_S,
    DHT_LINGER_S,
    DHT_LOOKUP_TIMEOUT_S,
    DHT_NEWCOMERS_MAX,
    DHT_PARALLEL,
    DHT_QUERY_TIMEOUT_S,
    DHT_REQUEST_MAX_BYTES,
    FOUND_PEERS_MAX,
)
from . import questions as requests
from .dht_host import DhtHost, ProviderStore
from .gate import Gate
from .lookup import Lookup, LookupResult
from .names import dht_protocol
from .providers import Providers
from .questions import DhtAnswer
from .raw_streams import RawStreams
from .table import Table

_log = structlog.get_logger()


class Dht:
    """Serves and queries one network's Kademlia DHT.

    `keeps` returns whether the connection to a peer should stay open after a lookup. `width` is Kademlia's k, which
    tests lower to get longer paths.
    """

    def __init__(
        self,
        raw: RawStreams,
        genesis: bytes,
        *,
        keeps: Callable[[NodeId], bool] = lambda node: False,
        width: int = DHT_BUCKET_SIZE,
    ) -> None:
        self._raw = raw
        self.protocol = dht_protocol(genesis)
        self._keeps_connection = keeps
        self._width = width
        self._answered_at_s: dict[NodeId, float] = {}
        host: Any = DhtHost(raw, self.protocol)
        self.table = Table(host, width, keeps=self._is_fresh, serves=self._is_server, remote_host=raw.remote_host)
        self.providers = Providers(raw.node_id)
        # KadDHT.run is never called, since its refresh connects every node to every other (docs/adr/0011).
        self._library = KadDHT(host, DHTMode.SERVER, validator=NamespacedValidator({}), validator_changed=True)
        self._library.routing_table = self.table
        self._library.provider_store = ProviderStore(self.providers, raw)  # type: ignore[assignment]
        self.gate = Gate(
            requests.judge, self._library.handle_stream, request_max_bytes=DHT_REQUEST_MAX_BYTES, ban=raw.ban
        )
        self.serving = False  # set by `serve`
        self._lookup_lock = trio.Lock()
        self._opened: set[NodeId] = set()
        self._newcomers: set[NodeId] = set()

    # serving --------------------------------------------------------------------------------------------------------

    def serve(self, enabled: bool) -> None:
        """Switch between server mode and client mode. An unreachable node must be a client."""
        if enabled:
            self._raw.accept(self.protocol, self._handle_stream)
        elif self.serving:
            self._raw.refuse(self.protocol)
        self.serving = enabled

    async def _handle_stream(self, peer: NodeId, stream: NetStream) -> None:
        """Serve a stream, and add a new peer to the routing table once it has advertised that it serves the DHT."""
        await self.gate.handle(peer, stream)
        if self.table.holds(peer) or peer in self._newcomers or len(self._newcomers) >= DHT_NEWCOMERS_MAX:
            return
        self._newcomers.add(peer)
        with trio.move_on_after(DHT_LINGER_S):
            while peer in self._raw.connected() and not self._is_server(peer):  # noqa: ASYNC110 -- no event for it
                await trio.sleep(DHT_LINGER_S / 10)
        self._newcomers.discard(peer)
        if self._is_server(peer):
            await self.table.admit(peer)

    def _is_server(self, node: NodeId) -> bool:
        return (
            node in self._raw.connected()
            and self._raw.supports_protocol(node, self.protocol)
            and bool(self._raw.known(node))
        )

    def _is_fresh(self, node: NodeId) -> bool:
        age_s = trio.current_time() - self._answered_at_s.get(node, float("-inf"))
        return age_s < DHT_FRESH_S or node in self._raw.connected()

    async def meet(self) -> None:
        """Add the connected DHT servers to the routing table. This sends nothing, so it is cheap to call often."""
        for node in sorted(self._raw.connected()):
            if not self.table.holds(node) and self._is_server(node):
                await self.table.admit(node)

    def tidy(self) -> None:
        """Remove expired provider records, and the response times of peers that have left the table."""
        self.providers.expire(trio.current_time())
        for node in self._answered_at_s.keys() - set(self.table.nodes()):
            del self._answered_at_s[node]

    # looking up -----------------------------------------------------------------------------------------------------

    async def find_closest(self, key: bytes) -> LookupResult:
        """Look up the peers that are closest to `key`."""
        async with self._lookup_scope():
            return await self._run_lookup(key, Message.FIND_NODE)

    async def find_providers(self, key: bytes, enough: int = FOUND_PEERS_MAX) -> LookupResult:
        """Look up the providers of `key`, excluding this node."""
        async with self._lookup_scope():
            return await self._run_lookup(key, Message.GET_PROVIDERS, lambda result: len(result.providers) >= enough)

    async def provide(self, key: bytes) -> int:
        """Advertise this node as a provider of `key`, and return how many of the closest peers accepted that."""
        addresses = self._raw.addresses()
        self.providers.add(key, self._raw.node_id, addresses, "", trio.current_time())
        return await self._send_to_closest(key, requests.provide(key, self._raw.node_id, addresses))

    async def _send_to_closest(self, key: bytes, message: Message) -> int:
        accepted_count = 0

        async def send_to(node: NodeId, limiter: trio.CapacityLimiter) -> None:
            nonlocal accepted_count
            async with limiter:
                try:
                    await self._request(node, message)
                    accepted_count += 1
                except CyxError as error:
                    _log.info("dht_store_failed", peer=base58(node), cause=cause_of(error, 200))

        async with self._lookup_scope():
            result = await self._run_lookup(key, Message.FIND_NODE)
            limiter = trio.CapacityLimiter(DHT_PARALLEL)
            with trio.move_on_after(DHT_LOOKUP_TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    for node in result.lookup.closest():
                        nursery.start_soon(send_to, node, limiter)
        return accepted_count

    async def _run_lookup(
        self, key: bytes, kind: int, is_sufficient: Callable[[LookupResult], bool] = lambda result: False
    ) -> LookupResult:
        """Run a lookup until it converges, `is_sufficient` returns True, or DHT_LOOKUP_TIMEOUT_S has passed."""
        await self.meet()
        closest_peers = self.table.find_local_closest_peers(key, self._width)
        result = LookupResult(Lookup(key, self._raw.node_id, self._width))
        result.lookup.begin([node for peer in closest_peers if (node := node_of(peer)) is not None])
        query = requests.question(kind, key)
        progress = trio.Event()
        start_s = trio.current_time()

        async def query_peers() -> None:
            nonlocal progress
            while not (result.lookup.over or is_sufficient(result)):
                node = result.lookup.next()
                if node is None:
                    await progress.wait()
                    continue
                await self._query(node, query, result)
                progress.set()
                progress = trio.Event()

        with trio.move_on_after(DHT_LOOKUP_TIMEOUT_S):
            async with trio.open_nursery() as nursery:
                for _ in range(DHT_PARALLEL):
                    nursery.start_soon(query_peers)
        result.took_s = trio.current_time() - start_s
        return result

    async def _query(self, node: NodeId, query: Message, result: LookupResult) -> None:
        """Query one peer, and merge its response into the lookup."""
        if node in result.contacts:
            self._raw.learn(node, result.contacts[node])
        try:
            answer = await self._request(node, query)
        except CyxError as error:
            _log.debug("dht_question_failed", peer=base58(node), cause=cause_of(error, 200))
            result.lookup.failed(node)
            self.table.drop(node)
            return
        for contact in answer.closer:
            result.contacts.setdefault(contact.node, contact.addresses)
        self._add_providers(answer, result)
        result.lookup.answered(node, (contact.node for contact in answer.closer))

    def _add_providers(self, answer: DhtAnswer, result: LookupResult) -> None:
        for provider in answer.providers:
            if provider.node != self._raw.node_id and len(result.providers) < FOUND_PEERS_MAX:
                result.providers.setdefault(provider.node, provider.addresses)

    async def _request(self, node: NodeId, message: Message) -> DhtAnswer:
        """Send one request. Raises PeerUnreachable, or RemoteError if the response is invalid."""
        was_connected = node in self._raw.connected()
        raw = b""
        with trio.move_on_after(DHT_QUERY_TIMEOUT_S):
            raw = await self._exchange(node, message.SerializeToString())
        if not was_connected and node in self._raw.connected():
            self._opened.add(node)
        if not raw:
            raise PeerUnreachable(f"{base58(node)} did not answer in the DHT")
        answer = requests.read_answer(raw, message, self._raw.remote_host(node))
        self._answered_at_s[node] = trio.current_time()
        await self.table.admit(node)
        return answer

    async def _exchange(self, node: NodeId, frame: bytes) -> bytes:
        stream = await self._raw.open(node, self.protocol)
        completed = False
        try:
            await stream.write(varint.encode(len(frame)) + frame)
            raw = await read_varint_prefixed_bytes_limited(stream, DHT_ANSWER_MAX_BYTES)
            await stream.close()
            completed = True
            return raw
        except Exception as error:
            # The library has many exception types for resets, early ends and malformed frames.
            raise PeerUnreachable(
                shortened(f"the DHT query to {base58(node)} failed: {cause_of(error)}", 200)
            ) from None
        finally:
            if not completed:
                with trio.CancelScope(shield=True, deadline=trio.current_time() + 1), suppress(Exception):
                    await stream.reset()

    @asynccontextmanager
    async def _lookup_scope(self) -> AsyncIterator[None]:
        """Hold the lookup lock, and afterwards close the connections that only the lookup needed."""
        async with self._lookup_lock:
            try:
                yield
            finally:
                if self._opened:
                    await trio.sleep(DHT_LINGER_S)  # let the last peers finish identifying this node
                opened = self._opened
                self._opened = set()
                with trio.CancelScope(shield=True):  # `disconnect` is bounded
                    async with trio.open_nursery() as nursery:
                        for node in opened:
                            if not (self._keeps_connection(node) or self._raw.busy(node)):
                                nursery.start_soon(self._raw.disconnect, node)
