"""Serves blobs to authorized peers, and downloads blobs from other peers.

An unauthorized peer learns nothing, and costs only the authorization check. Each stream buffers one chunk, which the
receiver must accept in time. Memory use is therefore bounded by the number of streams, whatever the blobs' size.

Each downloaded chunk is verified against its hash (a Merkle leaf), and the leaves against the CID, so a source cannot
make us store other data. Several sources are used in parallel, and take over the chunks of one that fails.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Hashable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

import structlog
import trio
from msgspec.structs import replace as replace_struct

from ...protocol.envelope import codec
from ...protocol.envelope.cid import chunks_in, cid_of
from ...protocol.errors import LocalError, PeerUnreachable, Refusal, RemoteError, TransientError
from ...protocol.hub import HubFile
from ...protocol.job_kinds import traits
from ...protocol.limits import data as limits
from ...protocol.limits.shared import FRAME_MAX_BYTES, REQUEST_TIMEOUT_S
from ...protocol.limits.trade import DATA_MIN_BYTES_PER_S
from ...protocol.messages.deal import DataAnswer, DataRange, DataRequest, DataStatus, OrderAnswer, OrderRequest
from ...protocol.order import AnyOrder, as_judged, decode_order, order_hash
from ...protocol.ports.compute import Order
from ...protocol.ports.machine import Blob, Blobs, Store
from ...protocol.ports.transport import Stream
from ...protocol.units import Buffer, JobId, NodeId, base58
from ..wire.protocols import JUDGED_ORDER, ORDER
from ..wire.supervision import plain_nursery
from ..wire.wire import DATA, Wire, send_frame
from .hub import HubFetcher, Peer
from .places import PeerLimiter
from .source import BlobDownload, BlobSource, FetchCause, NotFetched
from .weights import JobWeights, Reservation

T = TypeVar("T")
AccessRule = Callable[[NodeId], Awaitable[bool]] | Collection[NodeId]
"""The peers that may download a blob: a collection of node ids, or a predicate that may query the chain."""
_REQUEST_BYTES = 512
_log = structlog.get_logger()


Download = Callable[[Callable[[], Awaitable[int]]], Awaitable[object]]
"""Runs a download that a computation has to wait for."""


@dataclass(slots=True)
class DataService:
    """One node's blob server and download client. Downloads go to `blobs`."""

    wire: Wire
    store: Store
    hub: HubFetcher = field(default_factory=HubFetcher)
    by_contract: Callable[[str, JobId, NodeId], Awaitable[Blobs | None]] | None = None
    """Returns where to read a blob if a contract entitles a node to it. It is consulted if there is no grant."""
    is_unpaid_output: Callable[[str, JobId], Awaitable[bool]] | None = None
    """Returns whether a blob that a job names as an input is the unpaid output of another job."""
    on_sent: Callable[[JobId, NodeId, int], None] = lambda job, node, size: None
    """Called with the job, the receiver and the size of each chunk that was sent."""
    _grants: dict[tuple[str, JobId], tuple[AccessRule, int]] = field(default_factory=dict)
    """The access rule and its expiry time (Unix ms) for each blob and job."""
    _upload_limiter: PeerLimiter = field(
        default_factory=lambda: PeerLimiter(limits.SERVED_PER_PEER_MAX, limits.SERVED_MAX)
    )
    _download_limiter: PeerLimiter = field(default_factory=lambda: PeerLimiter(limits.SERVED_PER_PEER_MAX))
    _namespace: Blobs | None = None
    _reservations: dict[Hashable, Reservation] = field(default_factory=dict)

    @property
    def weights(self) -> JobWeights:
        """The hub files of this node's jobs, which all buyers share."""
        return JobWeights(self.store, self.wire.clock, self.hub, self._reservations)

    @property
    def blobs(self) -> Blobs:
        """The blobs that this service may use: our own, or those of the buyer given to `of_buyer`."""
        return self.store if self._namespace is None else self._namespace

    def of_buyer(self, buyer: bytes, inherited: Collection[str] = ()) -> DataService:
        """Return a download client that sees only the blobs of one buyer, and hub files."""
        return replace(self, _namespace=None if buyer == self.wire.me else self.store.namespace(buyer, inherited))

    def keep(self, cid: str, until_ms: int) -> None:
        """Keep a blob at least until `until_ms`. Hub files are kept by reservations in `weights` instead."""
        self.blobs.keep(cid, until_ms)

    async def store_attached(self, blobs: Sequence[bytes], cids: Collection[str]) -> None:
        """Store those of the blobs that came with an order which it names by these CIDs."""
        for blob in blobs:
            if (cid := cid_of(blob)) in cids and self.blobs.size(cid) is None:
                await self.blobs.put(blob, until_ms=self._retention_deadline_ms())

    async def smallest_blobs(self, cids: Collection[str]) -> tuple[bytes, ...]:
        """Return as many of these stored blobs as can travel with their order."""
        blobs = list[bytes]()
        room = limits.ATTACHED_MAX_BYTES
        sizes = ((size, cid) for cid in cids if (size := self.blobs.size(cid)) is not None)
        for size, cid in sorted(sizes)[: limits.ATTACHED_BLOBS_MAX]:
            if size <= room and (blob := await self.blobs.read(cid)) is not None:
                blobs.append(blob)
                room -= size
        return tuple(blobs)

    def start(self) -> None:
        self.wire.transport.serve_stream(DATA, self.serve)

    def grant(self, cid: str, allowed: AccessRule, *, job: JobId, until_ms: int) -> None:
        """Let the peers in `allowed` download a blob for this job, and keep the blob stored until `until_ms`."""
        if len(self._grants) >= limits.GRANTS_MAX:
            now_ms = self.wire.clock.unix_ms()
            self._grants = {key: grant for key, grant in self._grants.items() if grant[1] > now_ms}
            if len(self._grants) >= limits.GRANTS_MAX:
                message = f"this node already shares the maximum of {limits.GRANTS_MAX} blobs"
                raise LocalError(message, field="data", fix="cancel some jobs, or wait for them to finish")
        self._grants[cid, job] = allowed, until_ms
        self.store.keep(self.store.resolve(cid), until_ms)

    def revoke(self, cid: str, job: JobId) -> None:
        self._grants.pop((cid, job), None)

    async def serve(self, stream: Stream) -> None:
        """Handle one incoming download stream."""
        frame = await self._receive(stream, REQUEST_TIMEOUT_S)
        request = codec.decode(frame or b"", DataRequest, max_bytes=_REQUEST_BYTES)
        deadline = trio.current_time() + limits.SERVE_QUEUE_TIMEOUT_S
        blobs = None
        with trio.move_on_at(deadline) as authorization:
            blobs = await self._authorize(request, stream.peer)
        if blobs is None and not authorization.cancelled_caught:
            _log.info("data_refused", peer=base58(stream.peer), job=base58(request.job), cid=request.cid)
            return await self._decline(stream, DataStatus.REFUSED)
        async with self._upload_limiter.take(stream.peer, until=deadline) as has_slot:
            request = replace_struct(request, cid=self.store.resolve(request.cid))
            if blobs is not None and has_slot and (size := blobs.size(request.cid)) is not None:
                return await self._send_blob(stream, request, blobs, size)
        await self._decline(stream, DataStatus.ABSENT if blobs is not None and has_slot else DataStatus.BUSY)

    async def _authorize(self, request: DataRequest, peer: NodeId) -> Blobs | None:
        """Return the blobs from which a request may be served, or None if the peer is not entitled."""
        allowed, until_ms = self._grants.get((request.cid, JobId(request.job)), ((), 0))
        if until_ms <= self.wire.clock.unix_ms():
            return None if self.by_contract is None else await self.by_contract(request.cid, JobId(request.job), peer)
        is_allowed = await allowed(peer) if callable(allowed) else peer in allowed
        return self.store if is_allowed else None

    async def _decline(self, stream: Stream, status: DataStatus) -> None:
        await stream.send(codec.encode(DataAnswer(given=status, size=0)))
        await self._receive(stream, REQUEST_TIMEOUT_S)  # The peer closes the stream once it has read the response.

    async def _send_blob(self, stream: Stream, request: DataRequest, blobs: Blobs, size: int) -> None:
        size_and_leaves = blobs.leaves(request.cid) if request.leaves else (size, b"")
        if size_and_leaves is None:
            return await self._decline(stream, DataStatus.ABSENT)
        await stream.send(codec.encode(DataAnswer(given=DataStatus.GRANTED, size=size)))
        for start in range(0, len(size_and_leaves[1]), FRAME_MAX_BYTES):
            await send_frame(stream, size_and_leaves[1][start : start + FRAME_MAX_BYTES], limits.CHUNK_TIMEOUT_S)
        remaining_chunks = chunks_in(size)
        while remaining_chunks > 0 and (frame := await self._receive(stream, limits.CHUNK_TIMEOUT_S)) is not None:
            chunk_range = codec.decode(frame, DataRange, max_bytes=_REQUEST_BYTES)
            for index in range(chunk_range.first, chunk_range.first + chunk_range.count):
                chunk = blobs.chunk(request.cid, index)
                if chunk is None or not remaining_chunks:
                    return
                await send_frame(stream, chunk, limits.CHUNK_TIMEOUT_S)
                self.on_sent(JobId(request.job), stream.peer, len(chunk))
                remaining_chunks -= 1
        await self._receive(stream, REQUEST_TIMEOUT_S)

    async def _receive(self, stream: Stream, timeout_s: float) -> bytes | None:
        """Return the next frame, or None after a timeout or disconnect.

        Peers disconnect once they have what they need.
        """
        with suppress(PeerUnreachable), trio.move_on_after(timeout_s):
            return await stream.receive()
        return None

    async def fetch(self, cid: str, sources: Sequence[NodeId], *, job: JobId, max_bytes: int) -> bytes:
        """Download a blob if necessary, and return its contents in memory."""
        return await self._download_and_read(self.blobs.read, cid, sources, job, max_bytes)

    async def view(self, cid: str, sources: Sequence[NodeId], *, job: JobId, max_bytes: int) -> Buffer:
        """Download a worker's result and return it, memory-mapped if it is large.

        The minimum transfer rate is lower than for other blobs.
        """
        read = self.blobs.read if max_bytes <= limits.WHOLE_MAX_BYTES else self.blobs.view
        await self.bring(cid, sources, job=job, max_bytes=max_bytes, min_bytes_per_s=limits.RESULT_MIN_BYTES_PER_S)
        buffer: Buffer = await self._download_and_read(read, cid, sources, job, max_bytes)
        return buffer

    async def lend(
        self, cid: str, sources: Sequence[NodeId], *, job: JobId, max_bytes: int, keep_cached: bool = False
    ) -> Blob:
        """Download a blob if necessary, and return a reference to it without loading it into memory.

        Set `keep_cached` if later jobs are likely to need the blob, so that it stays cached.
        """
        blob: Blob = await self._download_and_read(self.blobs.lend, cid, sources, job, max_bytes)
        if keep_cached:
            self.blobs.spare(cid, self.wire.clock.unix_ms() + round(1000 * limits.FROZEN_KEPT_S))
        return blob

    async def lend_part(self, cid: str, sources: Sequence[NodeId], *, job: JobId, download: Download) -> Blob:
        """Return a reference to a blob, downloading only the first chunks if it is large.

        Further chunks are fetched on demand through `download`, so that the wait does not count as computation time.
        """

        async def bring(chunks: Collection[int]) -> None:
            await download(partial(self.bring, cid, sources, job=job, chunks=chunks))

        if self.blobs.size(cid) is None:
            size = await self.bring(cid, sources, job=job, chunks=range(limits.HEADER_CHUNKS))
            if size > limits.WHOLE_MAX_BYTES and (part := self.blobs.lend_part(cid)) is not None:
                return replace(part, bring=bring)
        return await self.lend(cid, sources, job=job, max_bytes=limits.STORED_MAX_BYTES)

    async def lend_hub_file(self, file: HubFile, peers: Sequence[NodeId], *, job: JobId) -> Blob:
        """Return a reference to a hub file from the store, a hub or else `peers`.

        Raise HubFailed if all of them fail.
        """
        return await self.hub.lend(file, self.store, self.wire.clock, self.hub_peers(peers, job))

    def hub_peers(self, nodes: Sequence[NodeId], job: JobId) -> Sequence[Peer]:
        """Return the functions that download a job's hub files from these nodes."""

        async def download(node: NodeId, arrival: BlobDownload) -> None:
            await self._download_from(arrival, [BlobSource(self.wire, node, job, self._download_limiter)])

        return [partial(download, node) for node in dict.fromkeys(nodes) if node != self.wire.me][: limits.SOURCES_MAX]

    async def require_delivery(self, cid: str, sources: Sequence[NodeId], *, job: JobId, max_bytes: int) -> None:
        """Download a second copy of a stored blob and discard it, as proof that a source has more than its CID."""
        if self.blobs.size(cid) is not None:
            scratch = replace(self, _namespace=self.store.namespace(b"delivery/" + job))
            await scratch.bring(
                cid, sources, job=job, max_bytes=max_bytes, min_bytes_per_s=limits.RESULT_MIN_BYTES_PER_S
            )
            scratch.blobs.drop(cid)

    async def _download_and_read(
        self,
        read: Callable[[str], Awaitable[T | None]],
        cid: str,
        sources: Sequence[NodeId],
        job: JobId,
        max_bytes: int,
    ) -> T:
        """Download a blob and read it with `read`, retrying if the stored copy turns out to be corrupted."""
        for _ in range(limits.READS_MAX):
            await self.bring(cid, sources, job=job, max_bytes=max_bytes)
            if (blob := await read(cid)) is not None:
                return blob
        raise LocalError(f"{cid} is repeatedly corrupted on disk", field="disk", fix="check the disk")

    async def bring(
        self,
        cid: str,
        sources: Sequence[NodeId],
        *,
        job: JobId,
        max_bytes: int = limits.STORED_MAX_BYTES,
        chunks: Collection[int] | None = None,
        min_bytes_per_s: int = DATA_MIN_BYTES_PER_S,
    ) -> int:
        """Download a blob, or only the given `chunks`, into the store and return the blob's size.

        The data is kept for at least FETCHED_KEPT_S, which `store.keep` can extend. Raises NotFetched with each
        source's failure, or LocalError(field='disk') before the transfer begins if there is no space.
        """
        size = self.blobs.size(cid)
        try:
            if size is None:
                remote_nodes = [node for node in dict.fromkeys(sources) if node != self.wire.me][: limits.SOURCES_MAX]
                async with AsyncExitStack() as stack:
                    chunk_indices = None if chunks is None else frozenset(chunks)
                    arrival = BlobDownload(
                        self.blobs, stack, cid, max_bytes, self._retention_deadline_ms(), chunk_indices
                    )
                    blob_sources = [
                        BlobSource(self.wire, node, job, self._download_limiter, min_bytes_per_s)
                        for node in remote_nodes
                    ]
                    await self._download_from(arrival, blob_sources)
                    size = arrival.size
        finally:
            self.blobs.keep(cid, self._retention_deadline_ms())
        if size > max_bytes:
            raise NotFetched(cid, {self.wire.me: (FetchCause.TOO_LARGE, f"{size} bytes, but {max_bytes} were agreed")})
        return size

    async def _download_from(self, arrival: BlobDownload, sources: list[BlobSource]) -> None:
        """Download from the sources in rounds, until the blob is complete or every source has failed for good."""
        size_and_leaves = arrival.store.leaves(arrival.cid)
        if size_and_leaves is not None and size_and_leaves[0] <= arrival.max_bytes:
            await arrival.begin(*size_and_leaves)
        while not arrival.done:
            ready = [source for source in sources if not source.is_abandoned]
            if not ready and (ready := [source for source in sources if source.may_reconnect]):
                await trio.sleep(limits.RECONNECT_DELAY_S)
            if not ready:
                raise NotFetched(
                    arrival.cid, {source.node: source.failure for source in sources if source.failure is not None}
                )
            ready = [source for source in ready if not source.is_last_resort] or ready
            if any(source.failure for source in ready):
                await trio.sleep(limits.RETRY_S)
                with trio.move_on_after(limits.ANSWER_S):  # Unreachable sources may have new addresses.
                    await self.wire.find(*(source.node for source in ready if source.is_unreachable))
            arrival.queue_missing()
            async with plain_nursery() as nursery:
                for source in ready[: limits.CONCURRENT_SOURCES_MAX]:
                    nursery.start_soon(source.download, arrival)

    def _retention_deadline_ms(self) -> int:
        return self.wire.clock.unix_ms() + round(1000 * limits.FETCHED_KEPT_S)


async def ask_awarded_order(wire: Wire, job: JobId, spec_hash: bytes, buyer: NodeId, award: bytes) -> OrderAnswer:
    """Present an award to its buyer, and return the order that matches `spec_hash`."""
    return await _ask_for_order(wire, buyer, ORDER, OrderRequest(job=job, award=award), spec_hash)


async def _ask_for_order(
    wire: Wire, source: NodeId, protocol: str, request: OrderRequest, spec_hash: bytes
) -> OrderAnswer:
    answer = (await wire.ask(source, protocol, request, OrderAnswer)).message
    if order_hash(answer.order) != spec_hash:
        raise RemoteError("the order that was sent does not belong to this job", peer=source)
    return answer


async def ask_order(wire: Wire, job: JobId, spec_hash: bytes, sources: Sequence[NodeId]) -> bytes:
    """Return a contract's encoded order from the first source whose copy matches `spec_hash`.

    A source serves the parties and the jurors of the contract. If all sources fail, the last error is raised.
    """
    failure: Exception = Refusal("no peer is known to have the order")
    for source in sources:
        try:
            return (await _ask_for_order(wire, source, JUDGED_ORDER, OrderRequest(job=job, award=b""), spec_hash)).order
        except (RemoteError, TransientError) as error:
            failure = error
    raise failure


async def keep_fetched(data: DataService, cids: Collection[str]) -> None:
    """Keep extending the retention of downloaded blobs, because the rest of a large order can take hours."""
    while True:
        await trio.sleep(limits.FETCHED_KEPT_S / 4)
        for cid in cids:
            data.keep(cid, data._retention_deadline_ms())


async def _bring_folder(
    data: DataService, job: JobId, order: AnyOrder, nodes: Sequence[NodeId], max_total_bytes: int
) -> None:
    """Download the blobs of a script's folder, and cache them for the buyer's later jobs. None is read into memory."""
    remaining_bytes = max_total_bytes
    cids = iter(order.blobs)

    async def bring_next_blobs() -> None:
        nonlocal remaining_bytes
        for cid in cids:
            size = await data.bring(cid, nodes, job=job, max_bytes=remaining_bytes)
            remaining_bytes -= size
            if remaining_bytes < 0:
                raise RemoteError(f"the folder is larger than the {max_total_bytes} bytes that were announced")
            data.blobs.spare(cid, data.wire.clock.unix_ms() + round(1000 * limits.FROZEN_KEPT_S))

    async with plain_nursery() as nursery:
        nursery.start_soon(keep_fetched, data, order.blobs)
        async with plain_nursery() as downloads:
            for _ in range(limits.SERVED_PER_PEER_MAX):
                downloads.start_soon(bring_next_blobs)
        nursery.cancel_scope.cancel()


async def gather_order(
    data: DataService,
    job: JobId,
    encoded: bytes,
    nodes: Sequence[NodeId],
    *,
    max_total_bytes: int = 2**53,
    juror: Download | None = None,
    holders: Sequence[NodeId] = (),
    with_hub_files: bool = True,
) -> Order:
    """Download an order's blobs and hub files, which may total at most `max_total_bytes` bytes.

    `data` must be restricted to the order's buyer (`DataService.of_buyer`).

    A juror needs only part of the data. It passes as `juror` the function that runs its on-demand downloads.

    `holders` are the fallback for files that no hub delivers. The caller should reserve their space in `data.weights`.
    """
    order = decode_order(encoded)
    if traits(order.kind).runs_buyers_code:
        await _bring_folder(data, job, order, nodes, max_total_bytes)
        return Order(encoded, {}, job)
    blobs = dict[str, Blob]()
    if order.hub_bytes > max_total_bytes:
        raise RemoteError(
            f"the order references {order.hub_bytes} bytes on a hub, but only {max_total_bytes} were announced in total"
        )
    async with plain_nursery() as nursery:
        nursery.start_soon(keep_fetched, data, blobs)
        for cid in as_judged(order).blobs if juror else order.blobs:
            if juror is not None and cid in (getattr(order, "train", None), getattr(order, "data", None)):
                # A juror reads only the examples of the units that it verifies.
                blobs[cid] = await data.lend_part(cid, nodes, job=job, download=juror)
            else:
                keep_cached = cid == getattr(order, "fixed", None)  # Many jobs fine-tune the same frozen weights.
                max_bytes = max_total_bytes - order.hub_bytes - sum(map(len, blobs.values()))
                if not juror and data.is_unpaid_output is not None and await data.is_unpaid_output(cid, job):
                    await data.require_delivery(cid, nodes, job=job, max_bytes=max_bytes)
                blobs[cid] = await data.lend(cid, nodes, job=job, max_bytes=max_bytes, keep_cached=keep_cached)
        for file in order.hub_files if with_hub_files else ():
            blobs[file.cid] = await data.lend_hub_file(file, holders, job=job)
        nursery.cancel_scope.cancel()
    return Order(encoded, blobs, job)
