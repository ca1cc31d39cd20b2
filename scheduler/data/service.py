"""Access to blobs: `grant` says who may have ours, `fetch` brings those of others.

Whoever is not entitled learns nothing, and costs no more than the question. A stream holds one chunk at a time, which
its asker has to take in time; so memory is bounded by the places, however large the blobs are.

What arrives is checked chunk by chunk against the leaves, and these against the CID, so that no source can make us hold
anything else. Several sources are asked side by side; what one leaves undone, the others do.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import TypeVar

import structlog
import trio
from msgspec.structs import replace as altered

from ...protocol.envelope import codec
from ...protocol.envelope.cid import chunks_in
from ...protocol.errors import LocalError, PeerUnreachable, Refusal, RemoteError, TransientError
from ...protocol.hub import HubFile
from ...protocol.limits import data as limits
from ...protocol.limits.shared import FRAME_MAX_BYTES, REQUEST_TIMEOUT_S
from ...protocol.limits.trade import DATA_LEAST_BYTES_PER_S
from ...protocol.messages.deal import DataAnswer, DataRange, DataRequest, Given, OrderAnswer, OrderRequest
from ...protocol.order import as_judged, decode_order, order_hash
from ...protocol.ports.compute import Order
from ...protocol.ports.machine import Blob, Store
from ...protocol.ports.transport import Stream
from ...protocol.units import Buffer, JobId, NodeId, base58
from ..wire.protocols import JUDGED_ORDER, ORDER
from ..wire.supervision import plain_nursery
from ..wire.wire import DATA, Wire, send_frame
from .hub import HubFetcher
from .places import PeerLimiter
from .source import Arrival, BlobSource, FetchCause, NotFetched

T = TypeVar("T")
May = Callable[[NodeId], Awaitable[bool]] | Collection[NodeId]
"""Who may have a blob: a question, perhaps to the chain, or the nodes themselves."""
_REQUEST_BYTES = 512
_log = structlog.get_logger()


Download = Callable[[Callable[[], Awaitable[int]]], Awaitable[object]]
"""Runs a download that a computation has to wait for."""


@dataclass(slots=True)
class DataService:
    wire: Wire
    store: Store
    hub: HubFetcher = field(default_factory=HubFetcher)
    by_contract: Callable[[str, JobId, NodeId], Awaitable[bool]] | None = None
    """Whether a contract in the journal entitles a node to a blob. Asked where there is no grant."""
    on_sent: Callable[[JobId, NodeId, int], None] = lambda job, node, size: None
    """Told of each chunk that a node has taken for a job."""
    _grants: dict[tuple[str, JobId], tuple[May, int]] = field(default_factory=dict)
    """Who may have a blob for a job, and until when (Unix ms)."""
    _places: PeerLimiter = field(default_factory=lambda: PeerLimiter(limits.SERVED_PER_PEER_MAX, limits.SERVED_MAX))
    _sources: PeerLimiter = field(
        default_factory=lambda: PeerLimiter(limits.SERVED_PER_PEER_MAX)
    )  # of streams on which we fetch

    def start(self) -> None:
        self.wire.transport.serve_stream(DATA, self.serve)

    def grant(self, cid: str, may: May, *, job: JobId, until_ms: int) -> None:
        """Give a blob to whom `may` names, for this job, and keep it until then. Each job has its own grant."""
        if len(self._grants) >= limits.GRANTS_MAX:
            now_ms = self.wire.clock.unix_ms()
            self._grants = {key: grant for key, grant in self._grants.items() if grant[1] > now_ms}
            if len(self._grants) >= limits.GRANTS_MAX:
                told = f"this node already shares the maximum of {limits.GRANTS_MAX} blobs"
                raise LocalError(told, field="data", fix="cancel some jobs, or wait for them to finish")
        self._grants[cid, job] = may, until_ms
        self.store.keep(self.store.resolve(cid), until_ms)

    def revoke(self, cid: str, job: JobId) -> None:
        self._grants.pop((cid, job), None)

    async def serve(self, stream: Stream) -> None:
        frame = await self._heard(stream, REQUEST_TIMEOUT_S)
        asked = codec.decode(frame or b"", DataRequest, max_bytes=_REQUEST_BYTES)
        until = trio.current_time() + limits.PLACE_WAIT_S
        entitled = None
        with trio.move_on_at(until):
            entitled = await self._entitled(asked, stream.peer)
        if entitled is False:
            _log.info("data_refused", peer=base58(stream.peer), job=base58(asked.job), cid=asked.cid)
            return await self._decline(stream, Given.REFUSED)
        async with self._places.take(stream.peer, until=until) as placed:
            asked = altered(asked, cid=self.store.resolve(asked.cid))
            size = self.store.size(asked.cid)
            if entitled and placed and size is not None:
                return await self._give(stream, asked, size)
        await self._decline(stream, Given.ABSENT if entitled and placed else Given.BUSY)

    async def _entitled(self, asked: DataRequest, peer: NodeId) -> bool:
        may, until_ms = self._grants.get((asked.cid, JobId(asked.job)), ((), 0))
        if until_ms <= self.wire.clock.unix_ms():
            return self.by_contract is not None and await self.by_contract(asked.cid, JobId(asked.job), peer)
        return await may(peer) if callable(may) else peer in may

    async def _decline(self, stream: Stream, given: Given) -> None:
        await stream.send(codec.encode(DataAnswer(given=given, size=0)))
        await self._heard(stream, REQUEST_TIMEOUT_S)  # its end: so it has read the answer

    async def _give(self, stream: Stream, asked: DataRequest, size: int) -> None:
        known = self.store.leaves(asked.cid) if asked.leaves else (size, b"")
        if known is None:
            return await self._decline(stream, Given.ABSENT)
        await stream.send(codec.encode(DataAnswer(given=Given.YES, size=size)))
        for start in range(0, len(known[1]), FRAME_MAX_BYTES):
            await send_frame(stream, known[1][start : start + FRAME_MAX_BYTES], limits.CHUNK_TAKEN_S)
        left = chunks_in(size)
        while left > 0 and (frame := await self._heard(stream, limits.CHUNK_TAKEN_S)) is not None:
            wanted = codec.decode(frame, DataRange, max_bytes=_REQUEST_BYTES)
            for index in range(wanted.first, wanted.first + wanted.count):
                chunk = self.store.chunk(asked.cid, index)
                if chunk is None or not left:
                    return
                await send_frame(stream, chunk, limits.CHUNK_TAKEN_S)
                self.on_sent(JobId(asked.job), stream.peer, len(chunk))
                left -= 1
        await self._heard(stream, REQUEST_TIMEOUT_S)

    async def _heard(self, stream: Stream, patience_s: float) -> bytes | None:
        """None when the asker has ended: it breaks off as soon as it has what it wants."""
        with suppress(PeerUnreachable), trio.move_on_after(patience_s):
            return await stream.receive()
        return None

    async def fetch(self, cid: str, sources: Sequence[NodeId], *, job: JobId, most_bytes: int) -> bytes:
        """As `bring`, and the whole blob in memory."""
        return await self._whole(self.store.read, cid, sources, job, most_bytes)

    async def view(self, cid: str, sources: Sequence[NodeId], *, job: JobId, most_bytes: int) -> Buffer:
        """As `fetch`, for what a worker has made: it may come more slowly, and is mapped from its file if large."""
        take = self.store.read if most_bytes <= limits.WHOLE_MAX_BYTES else self.store.view
        await self.bring(
            cid, sources, job=job, most_bytes=most_bytes, least_bytes_per_s=limits.RESULT_LEAST_BYTES_PER_S
        )
        found: Buffer = await self._whole(take, cid, sources, job, most_bytes)
        return found

    async def lend(
        self, cid: str, sources: Sequence[NodeId], *, job: JobId, most_bytes: int, again: bool = False
    ) -> Blob:
        """As `bring`, and the blob where it lies, however large. `again`: later jobs are likely to need it."""
        blob: Blob = await self._whole(self.store.lend, cid, sources, job, most_bytes)
        if again:
            self.store.spare(cid, self.wire.clock.unix_ms() + round(1000 * limits.FROZEN_KEPT_S))
        return blob

    async def lend_part(self, cid: str, sources: Sequence[NodeId], *, job: JobId, download: Download) -> Blob:
        """As `lend`, but of a large blob only its beginning is here at first. Who reads it asks for more, and that is
        fetched through `download`: a slow line is no long computation."""

        async def bring(chunks: Collection[int]) -> None:
            await download(partial(self.bring, cid, sources, job=job, chunks=chunks))

        if self.store.size(cid) is None:
            size = await self.bring(cid, sources, job=job, chunks=range(limits.BEGINNING_CHUNKS))
            if size > limits.WHOLE_MAX_BYTES and (part := self.store.lend_part(cid)) is not None:
                return replace(part, bring=bring)
        return await self.lend(cid, sources, job=job, most_bytes=limits.STORED_MAX_BYTES)

    async def lend_hub_file(self, file: HubFile, peers: Sequence[NodeId], *, job: JobId) -> Blob:
        """As `lend`, from the store, a hub, or else `peers`. Raises HubFailed instead of NotFetched."""
        others = [node for node in dict.fromkeys(peers) if node != self.wire.me][: limits.SOURCES_MAX]
        sources = [partial(self._gather, sources=[BlobSource(self.wire, node, job, self._sources)]) for node in others]
        return await self.hub.lend(file, self.store, self.wire.clock, sources)

    async def _whole(
        self, take: Callable[[str], Awaitable[T | None]], cid: str, sources: Sequence[NodeId], job: JobId, most: int
    ) -> T:
        for _ in range(limits.READS_MAX):
            await self.bring(cid, sources, job=job, most_bytes=most)
            if (blob := await take(cid)) is not None:
                return blob
        raise LocalError(f"{cid} is repeatedly corrupted on disk", field="disk", fix="check the disk")

    async def bring(
        self,
        cid: str,
        sources: Sequence[NodeId],
        *,
        job: JobId,
        most_bytes: int = limits.STORED_MAX_BYTES,
        chunks: Collection[int] | None = None,
        least_bytes_per_s: int = DATA_LEAST_BYTES_PER_S,
    ) -> int:
        """Have a blob in our store, or some of its chunks, for FETCHED_KEPT_S at least (`store.keep` for longer);
        returns its size.

        Raises NotFetched, which says why of each source, or LocalError(field='disk') before anything is begun.
        """
        size = self.store.size(cid)
        try:
            if size is None:
                others = [node for node in dict.fromkeys(sources) if node != self.wire.me][: limits.SOURCES_MAX]
                async with AsyncExitStack() as stack:
                    wanted = None if chunks is None else frozenset(chunks)
                    arrival = Arrival(self.store, stack, cid, most_bytes, self._kept_until(), wanted)
                    asked = [BlobSource(self.wire, node, job, self._sources, least_bytes_per_s) for node in others]
                    await self._gather(arrival, asked)
                    size = arrival.size
        finally:
            self.store.keep(cid, self._kept_until())
        if size > most_bytes:
            raise NotFetched(cid, {self.wire.me: (FetchCause.TOO_LARGE, f"{size} bytes, but {most_bytes} were agreed")})
        return size

    async def _gather(self, arrival: Arrival, sources: list[BlobSource]) -> None:
        known = self.store.leaves(arrival.cid)
        if known is not None and known[0] <= arrival.most_bytes:
            await arrival.begin(*known)
        while not arrival.done:
            ready = [source for source in sources if not source.given_up]
            if not ready:
                raise NotFetched(arrival.cid, {one.node: one.trouble for one in sources if one.trouble is not None})
            ready = [source for source in ready if not source.is_last_resort] or ready
            if any(source.trouble for source in ready):
                await trio.sleep(limits.RETRY_S)
                with trio.move_on_after(limits.ANSWER_S):  # some that we ask again may have moved
                    await self.wire.find(*(source.node for source in ready if source.lost))
            arrival.collect()
            async with plain_nursery() as nursery:
                for source in ready[: limits.SOURCES_AT_ONCE]:
                    nursery.start_soon(source.draw, arrival)

    def _kept_until(self) -> int:
        return self.wire.clock.unix_ms() + round(1000 * limits.FETCHED_KEPT_S)


async def ask_order(wire: Wire, job: JobId, spec_hash: bytes, sources: Sequence[NodeId], award: bytes = b"") -> bytes:
    """The encoded order, from the first source that gives the right one: to who shows an award, or is a party or juror
    of the contract. Raises what the last one answered."""
    failure: Exception = Refusal("no peer is known to have the order")
    protocol = ORDER if award else JUDGED_ORDER
    asked = OrderRequest(job=job, award=award)
    for source in sources:
        try:
            answer = await wire.ask(source, protocol, asked, OrderAnswer)
            if order_hash(answer.message.order) == spec_hash:
                return answer.message.order
            failure = RemoteError("the order that was sent does not belong to this job", peer=source)
        except (RemoteError, TransientError) as error:
            failure = error
    raise failure


async def _keep_fetched(data: DataService, cids: Collection[str]) -> None:
    """Until cancelled: the first blobs of an order must outlast the hours that a large one can take."""
    while True:
        await trio.sleep(limits.FETCHED_KEPT_S / 2)
        for cid in cids:
            data.store.keep(data.store.resolve(cid), data._kept_until())


async def gather_order(
    data: DataService,
    job: JobId,
    encoded: bytes,
    nodes: Sequence[NodeId],
    *,
    most: int = 2**53,
    juror: Download | None = None,
    holders: Sequence[NodeId] = (),
    on_hub: Callable[[], None] = lambda: None,
) -> Order:
    """An order with its blobs and hub files, which have `most` bytes together. A juror does not need all of them,
    and passes the function through which it waits for more.

    `holders` are asked for hub files that no hub gives. These come last, after `on_hub` was called: they cost the buyer
    nothing, so it has to deliver its own part first.
    """
    order = decode_order(encoded)
    blobs = dict[str, Blob]()
    if order.hub_bytes > most:
        raise RemoteError(
            f"the order references {order.hub_bytes} bytes on a hub, but only {most} were announced in total"
        )
    async with plain_nursery() as nursery:
        nursery.start_soon(_keep_fetched, data, blobs)
        for cid in as_judged(order).blobs if juror else order.blobs:
            if juror is not None and cid in (getattr(order, "train", None), getattr(order, "data", None)):
                blobs[cid] = await data.lend_part(cid, nodes, job=job, download=juror)  # only some units' examples
            else:
                again = cid == getattr(order, "fixed", None)  # the weights of a model that many fine-tune
                most_bytes = most - order.hub_bytes - sum(map(len, blobs.values()))
                blobs[cid] = await data.lend(cid, nodes, job=job, most_bytes=most_bytes, again=again)
        for file in order.hub_files:
            on_hub()
            blobs[file.cid] = await data.lend_hub_file(file, holders, job=job)
        nursery.cancel_scope.cancel()
    return Order(encoded, blobs, job)
