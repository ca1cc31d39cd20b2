"""Transfers training states to jurors.

A stream carries one ShowRequest, followed by a Shown header and the bytes of each requested part. While the server
recomputes a state it sends empty frames as keepalives. Large parts are received into files rather than into memory.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable

import trio
from blake3 import blake3

from ...protocol.contract.accounts import Terms
from ...protocol.envelope.envelope import open_as
from ...protocol.errors import RemoteError
from ...protocol.limits import shared as limits
from ...protocol.limits.compute import MASKS_MAX_BYTES
from ...protocol.limits.deal import CONCURRENT_SHOWS_MAX, PROOF_MAX, SHOWS_PER_PEER_MAX
from ...protocol.limits.verification import (
    IN_MEMORY_MAX_BYTES,
    KEEPALIVE_INTERVAL_S,
    REBUILD_TIMEOUT_S,
)
from ...protocol.messages.deal import ClaimFile, Shown, ShowRequest
from ...protocol.ports.machine import Store
from ...protocol.ports.transport import Stream
from ...protocol.saved_weights import check_saved
from ...protocol.tree import HASHED, SHARED_FROM_BYTES, STATE, Part, PartHashes, ShownState, check_proof, leaf_hash
from ...protocol.units import Buffer, JobId, NodeId
from ..data.places import PeerLimiter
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
    absent = wire.seal(Shown(size=ABSENT, parts=(), proof=()))
    find = await authorize(signed.sender, JobId(message.job))
    if find is None:
        await stream.send(absent)
        return await stream.close()
    # Take a slot only after authorization, or idle streams of untrusted peers could block the jurors.
    async with limiter.take(signed.sender):
        for part in map(Part, dict.fromkeys(message.parts)):
            state = None
            async with plain_nursery() as nursery:
                done = trio.Event()
                nursery.start_soon(_keep_alive, stream, done)
                with trio.move_on_after(REBUILD_TIMEOUT_S):
                    state = await find(message.leaf, part, message.slices)
                done.set()
            if state is None or part not in state.parts:
                await stream.send(absent)
                break
            data = state.parts[part]
            hashes = state.hashes
            header = Shown(len(data), hashes.state, state.proof, hashes.gradient, hashes.loss)
            await stream.send(wire.seal(header))
            for start in range(0, len(data), limits.BLOB_CHUNK_BYTES):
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
    stream = await wire.transport.open_stream(node, protocol)
    parts = dict[Part, Buffer]()
    try:
        await stream.send(wire.seal(request))
        for part in map(Part, request.parts):
            header = await _receive_header(wire, stream)
            if header.size == ABSENT:
                return None
            max_bytes = max_total_bytes - sum(map(len, parts.values())) if part in HASHED else MASKS_MAX_BYTES
            hashes = _proven_hashes(claim, request.leaf, header, max_bytes)
            parts[part], digest = await _receive(stream, header.size, store)
            if part in HASHED and request.slices:
                from ...protocol.evidence.slices import check_slices  # Imported late, since it loads numpy.

                check_slices(parts[part], request.slices, hashes.of(part))
            elif part in HASHED and digest != hashes.of(part):
                raise RemoteError("the checkpoint part does not match the claimed hash", peer=node)
    finally:
        await stream.reset()
    return ShownState(parts, hashes, header.proof)


async def _receive_header(wire: Wire, stream: Stream) -> Shown:
    """Return the next Shown header, skipping keepalives."""
    last_frame_s = -math.inf
    while not (frame := await next_frame(stream, limits.STREAM_IDLE_TIMEOUT_S)):
        await trio.sleep_until(last_frame_s + 1)  # Read at most one keepalive per second, so that a flood costs no CPU.
        last_frame_s = trio.current_time()
    signed = open_as(frame, wire.genesis, Shown, max_bytes=16_384)
    if signed.sender != stream.peer:
        raise RemoteError("the message is signed by a different peer", peer=stream.peer)
    return signed.message


def _proven_hashes(claim: ClaimFile, leaf: int, header: Shown, max_bytes: int) -> PartHashes:
    """Check a header's size and Merkle proof before the data is downloaded, and return its hashes."""
    if header.size > max_bytes or len(header.parts) != len(STATE) or len(header.proof) > PROOF_MAX:
        raise RemoteError(f"a checkpoint cannot have {header.size} bytes in {len(header.parts)} parts")
    hashes = PartHashes._make((*header.parts, header.gradient, header.loss))
    check_proof(claim.root, claim.units + 1, leaf, leaf_hash(hashes), header.proof)
    return hashes


async def _receive(stream: Stream, size: int, store: Store) -> tuple[Buffer, bytes]:
    """Receive the next `size` bytes, and return them with their hash."""
    hasher = blake3()

    async def fill(write: Callable[[bytes], None]) -> None:
        remaining = size
        while remaining:
            chunk = await next_frame(stream, limits.STREAM_IDLE_TIMEOUT_S)
            if not 0 < len(chunk) <= remaining:
                raise RemoteError("the data sent does not match the declared size", peer=stream.peer)
            hasher.update(chunk)
            write(chunk)
            remaining -= len(chunk)

    if size > IN_MEMORY_MAX_BYTES:
        return await store.spool(size, fill), hasher.digest()
    data = bytearray()
    await fill(data.extend)
    return bytes(data), hasher.digest()
