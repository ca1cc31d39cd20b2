"""A circuit relay v2 server, which forwards streams to nodes that cannot be dialled.

It sees only encrypted packets and buffers one chunk per direction, so a slow reader blocks the sender through flow
control. It uses only existing connections and never dials for others. Its limits are in `quota.py`, and docs/adr/0011
explains why py-libp2p's own relay is not used.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Awaitable, Callable

import structlog
import trio
from libp2p.network.swarm import Swarm

from ...protocol.errors import CyxError, PeerUnreachable, RemoteError
from ...protocol.units import NodeId, base58
from ..admission.buckets import Buckets
from ..admission.connection_limits import host_of
from ..host.links import has_direct, links, remote_of
from ..limits.reach import (
    RELAY_CHUNK_BYTES,
    RELAY_CIRCUIT_S,
    RELAY_IN_USE_BYTES,
    RELAY_LINGER_S,
    RELAY_MESSAGE_TIMEOUT_S,
    RELAY_PENDING_MAX,
    RELAY_RESERVATION_S,
    RELAY_STALL_S,
    RELAY_STREAMS,
)
from ..streams.muxed import MuxedStream
from .quota import RelayQuota
from .wire import HopMessage, Status, StopMessage, called_by, peer_of, read_message, write_message

OpenStop = Callable[[NodeId], Awaitable[MuxedStream]]
"""Opens a STOP stream on an existing direct connection, without dialling."""
_log = structlog.get_logger()


class Relay:
    """Serves HOP streams. `granted` and `refused` count by kind and by cause; `bytes` is what circuits carried."""

    def __init__(self, network: Swarm, open_stop: OpenStop) -> None:
        self._network = network
        self._open_stop = open_stop
        self._quota = RelayQuota()
        self._rates = Buckets[NodeId](RELAY_STREAMS)
        self.granted: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        self.bytes = 0
        self._pending = 0

    @property
    def holders(self) -> list[NodeId]:
        """The nodes that have a valid reservation."""
        self._cancel_disconnected()
        return self._quota.holders(trio.current_time())

    @property
    def circuits(self) -> int:
        """The number of established and pending circuits."""
        return self._quota.circuits

    async def serve(self, peer: NodeId, stream: MuxedStream) -> None:
        """Serve a HOP stream until it ends. Only cancellation propagates."""
        if self._pending >= RELAY_PENDING_MAX:
            self.refused["pending"] += 1
            await stream.reset()
            return
        self._pending += 1
        try:
            await self._answer(peer, stream)
        finally:
            self._pending -= 1

    async def _answer(self, peer: NodeId, stream: MuxedStream) -> None:
        try:
            cause, status = await self._dispatch(peer, stream)
        except CyxError as error:
            cause = "malformed" if isinstance(error, RemoteError) else "broken"
            status = Status.MALFORMED_MESSAGE
        if cause:
            self.refused[cause] += 1
            _log.info("relay_refused", peer=base58(peer), cause=cause)
            try:
                await write_message(stream, HopMessage(type=HopMessage.STATUS, status=status))
                await stream.close_write()
            except CyxError as error:
                _log.debug("relay_refusal_unheard", peer=base58(peer), cause=str(error))
            with trio.move_on_after(RELAY_LINGER_S):
                await _drain(stream)  # a reset would overtake the answer
        await stream.reset()

    async def _dispatch(self, peer: NodeId, stream: MuxedStream) -> tuple[str, Status.ValueType]:
        if not has_direct(self._network, peer):
            return "relayed", Status.PERMISSION_DENIED
        if not self._rates.take(peer, trio.current_time()):
            return "rate", Status.RESOURCE_LIMIT_EXCEEDED
        request = await read_message(stream, HopMessage)
        if not request.HasField("type"):
            return "malformed", Status.MALFORMED_MESSAGE
        if request.type == HopMessage.RESERVE:
            return await self._reserve(peer, stream)
        if request.type == HopMessage.CONNECT:
            return await self._connect(peer, peer_of(request), stream)
        return "malformed", Status.UNEXPECTED_MESSAGE

    async def _reserve(self, peer: NodeId, stream: MuxedStream) -> tuple[str, Status.ValueType]:
        self._cancel_disconnected()
        remote = next(
            (address for link in links(self._network, peer) if (address := remote_of(link)) is not None), None
        )
        cause = self._quota.reserve(peer, host_of(remote), trio.current_time())
        if cause:
            return f"reservation_{cause}", Status.RESERVATION_REFUSED
        self.granted["reservation"] += 1
        answer = HopMessage(type=HopMessage.STATUS, status=Status.OK)
        answer.reservation.expire = int(time.time() + RELAY_RESERVATION_S)
        await write_message(stream, answer)
        await stream.close_write()
        with trio.move_on_after(RELAY_LINGER_S):
            await _drain(stream)
        return "", Status.OK

    async def _connect(self, source: NodeId, target: NodeId, stream: MuxedStream) -> tuple[str, Status.ValueType]:
        self._cancel_disconnected()
        cause = self._quota.open_circuit(source, target, trio.current_time())
        if cause == "reservation":
            return "circuit_reservation", Status.NO_RESERVATION
        if cause:
            return f"circuit_{cause}", Status.RESOURCE_LIMIT_EXCEEDED
        target_stream: MuxedStream | None = None
        try:
            target_stream = await self._open_target(source, target)
            if target_stream is None:
                return "circuit_failed", Status.CONNECTION_FAILED
            answer = HopMessage(type=HopMessage.STATUS, status=Status.OK)
            await write_message(stream, answer)
            self.granted["circuit"] += 1
            self._pending -= 1  # from here on it counts as a circuit, not as a pending request
            try:
                await self._run_circuit(stream, target_stream)
            finally:
                self._pending += 1
        finally:
            self._quota.close_circuit(source, target)
            if target_stream is not None:
                await target_stream.reset()
        return "", Status.OK

    async def _open_target(self, source: NodeId, target: NodeId) -> MuxedStream | None:
        """Open the target's end of a circuit. Returns None if the target does not accept it."""
        target_stream: MuxedStream | None = None
        accepted = False
        try:
            with trio.fail_after(RELAY_MESSAGE_TIMEOUT_S):
                target_stream = await self._open_stop(target)
                await write_message(target_stream, called_by(source))
                answer = await read_message(target_stream, StopMessage)
                accepted = answer.type == StopMessage.STATUS and answer.status == Status.OK
        except (CyxError, trio.TooSlowError) as error:
            _log.info("circuit_not_taken", peer=base58(target), cause=str(error))
        finally:
            if target_stream is not None and not accepted:
                await target_stream.reset()
        return target_stream if accepted else None

    async def _run_circuit(self, source_stream: MuxedStream, target_stream: MuxedStream) -> None:
        """Pass bytes both ways until both sides have ended, one of them breaks, or the circuit has long been idle."""
        with trio.CancelScope() as lifetime, trio.move_on_after(RELAY_CIRCUIT_S) as idle_scope:

            async def forward(source: MuxedStream, sink: MuxedStream) -> None:
                try:
                    await self._forward(source, sink, idle_scope)
                except PeerUnreachable:
                    lifetime.cancel()
                else:  # the other direction may finish what it has begun
                    lifetime.deadline = min(lifetime.deadline, trio.current_time() + RELAY_LINGER_S)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(forward, source_stream, target_stream)
                nursery.start_soon(forward, target_stream, source_stream)

    async def _forward(self, source: MuxedStream, sink: MuxedStream, idle_scope: trio.CancelScope) -> None:
        forwarded_bytes = 0
        while data := await source.read(RELAY_CHUNK_BYTES):
            forwarded_bytes += len(data)
            if forwarded_bytes >= RELAY_IN_USE_BYTES:
                forwarded_bytes = 0
                idle_scope.deadline = trio.current_time() + RELAY_CIRCUIT_S
            self.bytes += len(data)
            delay_s = self._quota.delay_s(len(data), trio.current_time())
            if delay_s:
                await trio.sleep(delay_s)
            try:
                with trio.fail_after(RELAY_STALL_S):
                    await sink.write(data)
            except trio.TooSlowError:
                raise PeerUnreachable("the receiver of the circuit stopped reading") from None
        await sink.close_write()

    def _cancel_disconnected(self) -> None:
        for node in self._quota.holders(trio.current_time()):
            if not has_direct(self._network, node):
                self._quota.cancel(node)


async def _drain(stream: MuxedStream) -> None:
    """Discard input until the peer closes the stream."""
    try:
        while await stream.read(RELAY_CHUNK_BYTES):
            pass
    except PeerUnreachable:
        return
