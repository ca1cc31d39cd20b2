"""Transfers states to jurors: a stream carries one ShowRequest, then a Shown and the bytes of each requested part.

While a state is being rebuilt the server sends empty frames, and the asker waits for as long as they come. Large parts
are received into files, so no node holds a state in its memory.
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
from ...protocol.limits.compute import SIDES_MAX_BYTES
from ...protocol.limits.deal import PROOF_MAX, SHOWS_AT_ONCE, SHOWS_PER_PEER_MAX
from ...protocol.limits.verification import (
    IN_MEMORY_MAX_BYTES,
    KEEPALIVE_INTERVAL_S,
    WAITING_MOST_S,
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
Find = Callable[[int, Part, bytes], Awaitable[ShownState | None]]
"""One part of the state at a leaf, whole or as slices; None for what is not shown."""
May = Callable[[NodeId, JobId], Awaitable[Find | None]]
"""What shows somebody the states of a job; None for who may not see them."""


def state_most_bytes(terms: Terms) -> int:
    """The bound on a state and on a result: both fit into the memory that the contract names."""
    return max(limits.STATE_MAX_BYTES, terms.memory_mb * limits.MICRO)


async def check_saved_blob(blob: Buffer, claim: ClaimFile, leaf: int) -> tuple[int, int]:
    """See `check_saved`. A large one is hashed in a thread."""
    if len(blob) < SHARED_FROM_BYTES:
        return check_saved(blob, claim.root, claim.units, leaf)
    return await trio.to_thread.run_sync(check_saved, blob, claim.root, claim.units, leaf)


def serve_states(wire: Wire, protocol: str, may: May) -> None:
    """Show them to whoever asks and `may` see them."""
    places = PeerLimiter(SHOWS_PER_PEER_MAX, SHOWS_AT_ONCE)
    wire.transport.serve_stream(protocol, lambda stream: show(wire, stream, may, places))


async def show(wire: Wire, stream: Stream, may: May, places: PeerLimiter) -> None:
    """Answer the one request of a stream."""
    asked = await wire.receive(stream, ShowRequest, within_s=limits.REQUEST_TIMEOUT_S, max_bytes=limits.FRAME_MAX_BYTES)
    message = asked.message
    absent = wire.seal(Shown(size=ABSENT, parts=(), proof=()))
    find = await may(asked.sender, JobId(message.job))
    if find is None:
        await stream.send(absent)
        return await stream.close()
    # Not before: strangers who say nothing would keep the jurors waiting.
    async with places.take(asked.sender):
        for part in map(Part, dict.fromkeys(message.parts)):
            found = None
            async with plain_nursery() as nursery:
                nursery.start_soon(_keep_alive, stream, done := trio.Event())
                with trio.move_on_after(WAITING_MOST_S):
                    found = await find(message.leaf, part, message.slices)
                done.set()
            if found is None or part not in found.parts:
                await stream.send(absent)
                break
            data = found.parts[part]
            hashes = found.hashes
            head = Shown(len(data), hashes.state, found.proof, hashes.gradient, hashes.loss)
            await stream.send(wire.seal(head))
            for start in range(0, len(data), limits.BLOB_CHUNK_BYTES):
                chunk = bytes(data[start : start + limits.BLOB_CHUNK_BYTES])
                await send_frame(stream, chunk, limits.BLOB_FRAME_TIMEOUT_S)
        await stream.close()


async def _keep_alive(stream: Stream, done: trio.Event) -> None:
    """Raises PeerUnreachable once the asker has gone, which frees its place for the jurors of other claims."""
    while True:
        with trio.move_on_after(KEEPALIVE_INTERVAL_S):
            return await done.wait()
        await send_frame(stream, b"", limits.BLOB_FRAME_TIMEOUT_S)


async def fetch_state(
    wire: Wire, store: Store, node: NodeId, protocol: str, asked: ShowRequest, claim: ClaimFile, most_bytes: int,
) -> ShownState | None:  # fmt: skip
    """Ask `node` for parts of `most_bytes` together at most; None when it does not show them.

    The caller bounds the time. Raises RemoteError when what is shown is not the claim's, and LocalError when our disk
    has no room for it.
    """
    stream = await wire.transport.open_stream(node, protocol)
    parts = dict[Part, Buffer]()
    try:
        await stream.send(wire.seal(asked))
        for part in map(Part, asked.parts):
            head = await _head(wire, stream)
            if head.size == ABSENT:
                return None
            room = most_bytes - sum(map(len, parts.values())) if part in HASHED else SIDES_MAX_BYTES
            hashes = _proven_hashes(claim, asked.leaf, head, room)
            parts[part], digest = await _receive(stream, head.size, store)
            if part in HASHED and asked.slices:
                from ...protocol.evidence.slices import check_slices  # numpy: an idle node does without it

                check_slices(parts[part], asked.slices, hashes.of(part))
            elif part in HASHED and digest != hashes.of(part):
                raise RemoteError("the checkpoint part does not match the claimed hash", peer=node)
    finally:
        await stream.reset()
    return ShownState(parts, hashes, head.proof)


async def _head(wire: Wire, stream: Stream) -> Shown:
    """The next Shown, after any number of empty frames."""
    heard_s = -math.inf
    while not (frame := await next_frame(stream, limits.STREAM_IDLE_TIMEOUT_S)):
        await trio.sleep_until(heard_s + 1)  # a flood of them costs us nothing
        heard_s = trio.current_time()
    signed = open_as(frame, wire.genesis, Shown, max_bytes=16_384)
    if signed.sender != stream.peer:
        raise RemoteError("the message is signed by a different peer", peer=stream.peer)
    return signed.message


def _proven_hashes(claim: ClaimFile, leaf: int, head: Shown, room: int) -> PartHashes:
    """Before anything large is taken: are these the hashes of that leaf, and is there `room` for the part?"""
    if head.size > room or len(head.parts) != len(STATE) or len(head.proof) > PROOF_MAX:
        raise RemoteError(f"a checkpoint cannot have {head.size} bytes in {len(head.parts)} parts")
    hashes = PartHashes._make((*head.parts, head.gradient, head.loss))
    check_proof(claim.root, claim.units + 1, leaf, leaf_hash(hashes), head.proof)
    return hashes


async def _receive(stream: Stream, size: int, store: Store) -> tuple[Buffer, bytes]:
    """The next `size` bytes, and their hash."""
    hasher = blake3()

    async def fill(write: Callable[[bytes], None]) -> None:
        left = size
        while left:
            chunk = await next_frame(stream, limits.STREAM_IDLE_TIMEOUT_S)
            if not 0 < len(chunk) <= left:
                raise RemoteError("the data sent does not match the declared size", peer=stream.peer)
            hasher.update(chunk)
            write(chunk)
            left -= len(chunk)

    if size > IN_MEMORY_MAX_BYTES:
        return await store.spool(size, fill), hasher.digest()
    data = bytearray()
    await fill(data.extend)
    return bytes(data), hasher.digest()
