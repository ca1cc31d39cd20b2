"""How a stream of frames ends, and what may be sent until then: the same in memory as over libp2p."""

from __future__ import annotations

import trio

from ...protocol.errors import LocalError
from ...protocol.limits.shared import FRAME_MAX_BYTES
from ...protocol.units import NodeId


class Ends:
    """Of a `Stream` (see ports): whether we have sent our end, received the peer's, or it broke before."""

    def __init__(self, peer: NodeId) -> None:
        self._peer = peer
        self._sending = trio.Lock()
        self._sent_end = self._received_end = self._broken = False

    @property
    def peer(self) -> NodeId:
        """Who is at the other end; authenticated."""
        return self._peer

    @property
    def broken(self) -> bool:
        """Whether the stream is known to be broken, by either side."""
        return self._broken

    @property
    def over(self) -> bool:
        """Whether nothing can travel any more in either direction."""
        return self.broken or (self._sent_end and self._received_end)

    def _check_sendable(self, frame: bytes) -> None:
        """LocalError when a frame is too large, or we have closed our side."""
        if len(frame) > FRAME_MAX_BYTES:
            raise LocalError(f"{len(frame)} bytes are more than {FRAME_MAX_BYTES}", field="frame", fix="split it")
        if self._sent_end:
            raise LocalError("the stream was closed locally", field="stream", fix="send before close")
