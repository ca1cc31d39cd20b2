"""Transfers training states to jurors.

A stream carries one ShowRequest, followed by a PartHeader and the bytes of each requested part. While the server
recomputes a state it sends empty frames as keepalives. Large parts are received into files rather than into memory,
and continue on a new stream if theirs breaks.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass

import trio
from blake3 import blake3
from msgspec.structs import replace

from ...protocol.contract.accounts import Terms
from ...protocol.errors import PeerUnreachable, Refusal, RemoteError, TransientError
from ...protocol.limits import shared as limits
from ...protocol.limits.compute import MASKS_MAX_BYTES
from ...protocol.limits.data import HUB_MIN_BYTES_PER_S, RECONNECT_DELAY_S, RECONNECT_S
from ...protocol.limits.deal import CONCURRENT_SHOWS_MAX, PROOF_MAX, SHOWS_PER_PEER_MAX, VERIFICATION_MAX_S
from ...protocol.limits.trade import HUB_CHEAPER
from ...protocol.limits.verification import (
    IN_MEMORY_MAX_BYTES,
    KEEPALIVE_INTERVAL_S,
    REBUILD_TIMEOUT_S,
)
from ...protocol.messages.deal import ClaimFile, PartHeader, ShowRequest
from ...protocol.ports.machine import Store
from ...protocol.ports.transport import Stream
from ...protocol.saved_weights import check_saved
from ...protocol.tree import HASHED, SHARED_FROM_BYTES, STATE, Part, PartHashes, ShownState, check_proof, leaf_hash
from ...protocol.units import Buffer, JobId, NodeId
from ..data.places import PeerLimiter
from ..wire.protocols import SHOW
from ..wire.supervision import plain_nursery
from ..wire.wire import Wire, next_frame, send_frame

ABSENT = -1
StateLookup = Callable[[int, Part, bytes], Awaitable[ShownState | None]]
"""Returns one part of the state at a Merkle leaf, whole or as slices, or None if it is unavailable."""
StateAuthorizer = Callable[[NodeId, JobId], Awaitable[StateLookup | None]]
"""Returns the state lookup for a peer and a job, or None if the peer may not see that job's states."""


def max_state_bytes(terms: Terms) -> int:
    """Return the maximum size of a state or result, which must fit into the memory that the contract declares."""
    return max(limits.STATE_MAX_BYTES, terms.memory_mb * limits.MICRO)


def slowest_download_s(terms: Terms) -> float:
    """Return how long a juror on a slow line may download for one claim. `fetch_mb` counts hub files at a discount."""
    return min(VERIFICATION_MAX_S, HUB_CHEAPER * terms.fetch_mb * limits.MICRO / HUB_MIN_BYTES_PER_S)


async def check_saved_blob(blob: Buffer, claim: ClaimFile, leaf: int) -> tuple[int, int]:
    """Verify a saved checkpoint against its claim with `check_saved`, in a thread if the checkpoint is large."""
    if len(blob) < SHARED_FROM_BYTES:
        return check_saved(blob, claim.root, claim.units, leaf)
    return await trio.to_thread.run_sync(check_saved, blob, claim.root, claim.units, leaf)


def serve_states(wire: Wire, protocol: str, authorize: StateAuthorizer) -> None:
    """Serve training states on `protocol` to the peers that `authorize` admits."""
    limiter = PeerLimiter(SHOWS_PER_PEER_MAX, CONCURRENT_SHOWS_MAX)
    wire.transport.serve_stream(protocol, lambda stream: show(wire, stream, authorize, limiter))


async def show(wire: Wire, stream: Stream, authorize: StateAuthorizer, limiter: PeerLimiter) -> None:
    """Handle the single ShowRequest of a stream."""
    signed = await wire.receive(
        stream, ShowRequest, within_s=limits.REQUEST_TIMEOUT_S, max_bytes=limits.FRAME_MAX_BYTES
    )
    message = signed.message
    absent = PartHeader(size=ABSENT, parts=(), proof=())
    find = await authorize(signed.sender, JobId(message.job))
    if find is None:
        await stream.send(wire.seal(absent))
        return await stream.close()
    # Take a slot only after authorization, or idle streams of untrusted peers could block the jurors.
    async with limiter.take(signed.sender):
        for part in dict.fromkeys(message.parts):
            state = None
            async with plain_nursery() as nursery:
                done = trio.Event()
                nursery.start_soon(_keep_alive, stream, done)
                with trio.move_on_after(REBUILD_TIMEOUT_S):
                    state = await find(message.leaf, part, message.slices)
                done.set()
            if state is None or part not in state.parts:
                await stream.send(wire.seal(absent))
                break
            data = state.parts[part]
            hashes = state.hashes
            header = PartHeader(len(data), hashes.state, state.proof, hashes.gradient, hashes.loss)
            await stream.send(wire.seal(header))
            offset = (message.offset or 0) if part is message.parts[0] else 0
            for start in range(offset, len(data), limits.BLOB_CHUNK_BYTES):
                chunk = bytes(data[start : start + limits.BLOB_CHUNK_BYTES])
                await send_frame(stream, chunk, limits.BLOB_FRAME_TIMEOUT_S)
        await stream.close()


async def _keep_alive(stream: Stream, done: trio.Event) -> None:
    """Send keepalives until `done` is set.

    Raises PeerUnreachable once the requester has gone, which frees its slot for the jurors of other claims.
    """
    while True:
        with trio.move_on_after(KEEPALIVE_INTERVAL_S):
            return await done.wait()
        await send_frame(stream, b"", limits.BLOB_FRAME_TIMEOUT_S)


async def fetch_state(
    wire: Wire,
    store: Store,
    node: NodeId,
    protocol: str,
    request: ShowRequest,
    claim: ClaimFile,
    max_total_bytes: int,
) -> ShownState | None:
    """Download and verify parts of a state, at most `max_total_bytes` in total.

    Returns None if `node` does not provide them. Raises RemoteError if they do not match the claim, and LocalError if
    our disk is full. The caller must apply a timeout.
    """
    reader = _PartReader(wire, await wire.transport.open_stream(node, protocol), can_resume=protocol == SHOW)
    parts = dict[Part, Buffer]()
    try:
        await reader.stream.send(wire.seal(request))
        for index, part in enumerate(request.parts):
            header = await _receive_header(wire, reader.stream)
            if header.size == ABSENT:
                return None
            max_bytes = max_total_bytes - sum(map(len, parts.values())) if part in HASHED else MASKS_MAX_BYTES
            hashes = _proven_hashes(claim, request.leaf, header, max_bytes)
            parts[part], digest = await reader.receive(replace(request, parts=request.parts[index:]), header, store)
            if part in HASHED and request.slices:
                from ...protocol.evidence.slices import check_slices  # Imported late, since it loads numpy.

                check_slices(parts[part], request.slices, hashes.of(part))
            elif part in HASHED and digest != hashes.of(part):
                raise RemoteError("the checkpoint part does not match the claimed hash", peer=node)
    finally:
        await reader.stream.reset()
    return ShownState(parts, hashes, header.proof)


async def _receive_header(wire: Wire, stream: Stream) -> PartHeader:
    """Return the next PartHeader, skipping keepalives."""
    last_frame_s = -math.inf
    while not (frame := await next_frame(stream, limits.STREAM_IDLE_TIMEOUT_S)):
        await trio.sleep_until(last_frame_s + 1)  # Read at most one keepalive per second, so that a flood costs no CPU.
        last_frame_s = trio.current_time()
    signed = wire.open_as(frame, PartHeader, max_bytes=16_384)
    if signed.sender != stream.peer:
        raise RemoteError("the message is signed by a different peer", peer=stream.peer)
    return signed.message


def _proven_hashes(claim: ClaimFile, leaf: int, header: PartHeader, max_bytes: int) -> PartHashes:
    """Check a header's size and Merkle proof before the data is downloaded, and return its hashes."""
    if header.size > max_bytes or len(header.parts) != len(STATE) or len(header.proof) > PROOF_MAX:
        raise RemoteError(f"a checkpoint cannot have {header.size} bytes in {len(header.parts)} parts")
    hashes = PartHashes._make((*header.parts, header.gradient, header.loss))
    check_proof(claim.root, claim.units + 1, leaf, leaf_hash(hashes), header.proof)
    return hashes


@dataclass(slots=True)
class _PartReader:
    """Reads the bytes of a state's parts from `stream`, which it replaces after a break if `can_resume` is set."""

    wire: Wire
    stream: Stream
    can_resume: bool

    async def receive(self, request: ShowRequest, header: PartHeader, store: Store) -> tuple[Buffer, bytes]:
        """Receive the first part of `request`, whose header has been read, and return it with its hash."""
        hasher = blake3()

        async def fill(write: Callable[[bytes], None]) -> None:
            received = 0
            resumed_at = 0
            while received < header.size:
                try:
                    chunk = await self._next_chunk(header.size - received)
                except PeerUnreachable:
                    has_progressed = received - resumed_at >= IN_MEMORY_MAX_BYTES
                    if not (self.can_resume and has_progressed and await self._resume(request, header, received)):
                        raise
                    resumed_at = received
                    continue
                hasher.update(chunk)
                write(chunk)
                received += len(chunk)

        if header.size > IN_MEMORY_MAX_BYTES:
            return await store.spool(header.size, fill), hasher.digest()
        data = bytearray()
        await fill(data.extend)
        return bytes(data), hasher.digest()

    async def _next_chunk(self, max_bytes: int) -> bytes:
        chunk = await next_frame(self.stream, limits.STREAM_IDLE_TIMEOUT_S)
        if not 0 < len(chunk) <= max_bytes:
            raise RemoteError("the data sent does not match the declared size", peer=self.stream.peer)
        return chunk

    async def _resume(self, request: ShowRequest, header: PartHeader, offset: int) -> bool:
        """Try for RECONNECT_S to open a stream that continues at `offset`."""
        peer = self.stream.peer
        deadline = trio.current_time() + RECONNECT_S
        while trio.current_time() < deadline:
            await self.stream.reset()
            with suppress(Refusal, TransientError):
                self.stream = await self.wire.transport.open_stream(peer, SHOW)
                await self.stream.send(self.wire.seal(replace(request, offset=offset)))
                if await _receive_header(self.wire, self.stream) == header:
                    return True
            await trio.sleep(RECONNECT_DELAY_S)
            await self.wire.find(peer)
        return False
