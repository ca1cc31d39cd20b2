"""Delays a worker's responses to jurors by the time that real training states would need on its uplink."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast

import trio

from ...executor.inprocess.costs import STATES_SHOWN, carries_upload
from ...protocol.limits import shared as limits
from ...protocol.limits.verification import KEEPALIVE_INTERVAL_S
from ...protocol.messages.deal import ShowRequest
from ...protocol.ports.transport import Stream, StreamHandler, Transport
from ...protocol.units import NodeId
from ...scheduler.node import Node
from ...scheduler.wire.protocols import SHOW
from ...scheduler.wire.supervision import plain_nursery
from ...scheduler.wire.wire import next_frame
from .compute import WorldCompute


class UplinkTransport:
    """A transport wrapper that adds the upload time of training states.

    The delay is here rather than in the compute session, because a worker also serves states from its disk.
    """

    def __init__(self, inner: Transport, compute: WorldCompute, node: Callable[[], Node | None]) -> None:
        self._inner = inner
        self._compute = compute
        self._node = node
        self._results_sent = set[bytes]()  # by the digest of the claim

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    def serve_stream(self, protocol: str, handler: StreamHandler) -> None:
        async def after_upload(stream: Stream) -> None:
            frame = await next_frame(stream, limits.REQUEST_TIMEOUT_S)
            if mb := self._state_mb(stream.peer, frame):
                async with plain_nursery() as nursery:
                    nursery.start_soon(_keep_alive, stream)
                    await self._compute.uplink.send(mb, self._compute.hardware.uplink_bytes_per_s)
                    nursery.cancel_scope.cancel()
            await handler(cast(Stream, _RewoundStream(stream, frame)))

        self._inner.serve_stream(protocol, after_upload if protocol == SHOW else handler)

    def _state_mb(self, juror: NodeId, frame: bytes) -> float:
        """Return the megabytes to upload for one request of a juror.

        The first request for a claim also counts the buyer's download of the result, which shares the uplink.
        """
        if (node := self._node()) is None:
            return 0.0
        for run in node.worker.runs.values():
            claim = run.contract.claim
            workload = self._compute.workloads.get(run.job)
            if claim is None or workload is None or juror not in claim.jury:
                continue
            request = node.party.wire.open_as(frame, ShowRequest).message
            if request.job == run.job and any(carries_upload(request.leaf, part) for part in request.parts):
                is_first = self._compute.times_results and claim.digest not in self._results_sent
                result_mb = workload.weights_mb if is_first else 0.0
                self._results_sent.add(claim.digest)
                return workload.juror_states_mb / STATES_SHOWN + result_mb
        return 0.0


class _RewoundStream:
    """A stream that returns its first frame once more, after the uplink has read it."""

    def __init__(self, inner: Stream, first_frame: bytes) -> None:
        self._inner = inner
        self._unread_frames = [first_frame]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._inner, name)

    async def receive(self) -> bytes | None:
        return self._unread_frames.pop() if self._unread_frames else await self._inner.receive()


async def _keep_alive(stream: Stream) -> None:
    while True:
        await trio.sleep(KEEPALIVE_INTERVAL_S)
        await stream.send(b"")
