"""Tracks the open framed streams of a transport, both inbound and outbound."""

from __future__ import annotations

from typing import Any

import trio
from libp2p.network.stream.net_stream import NetStream

from ...protocol.units import NodeId
from ..limits.transport import KEEPALIVE_INTERVAL_S
from .frames import FramedStream
from .muxed import Confirmation, MuxedStream


class OpenStreams:
    """Sends keepalives on open streams, and counts them by connection."""

    def __init__(self) -> None:
        self._streams: dict[int, tuple[FramedStream, Any]] = {}

    def track(self, peer: NodeId, stream: NetStream, confirm: Confirmation | None = None) -> FramedStream:
        """Wrap a libp2p stream in a `FramedStream`, and track it until it ends."""
        framed = FramedStream(peer, MuxedStream(stream, confirm))
        self._streams[id(framed)] = framed, stream.muxed_conn
        return framed

    def on(self, link: Any) -> int:
        """Return the number of open streams on a connection."""
        return sum(muxed is link.muxed_conn and not framed.over for framed, muxed in self._streams.values())

    def peers(self) -> set[NodeId]:
        """Return the peers with an open stream."""
        return {framed.peer for framed, _ in self._streams.values() if not framed.over}

    async def keep_alive(self) -> None:
        """Periodically send keepalives and drop the streams that have ended, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await trio.sleep(KEEPALIVE_INTERVAL_S)
                for key, (framed, _) in list(self._streams.items()):
                    if framed.over:
                        del self._streams[key]
                    else:
                        nursery.start_soon(framed.keep_alive)
