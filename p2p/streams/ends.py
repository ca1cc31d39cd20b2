"""The closing state of a framed stream, shared by the libp2p and in-memory implementations."""

from __future__ import annotations

import trio

from ...protocol.errors import LocalError
from ...protocol.limits.shared import FRAME_MAX_BYTES
from ...protocol.units import NodeId


class StreamState:
    """A base class for streams that tracks whether each side has closed, and whether the stream is broken."""

    def __init__(self, peer: NodeId) -> None:
        self._peer = peer
        self._sending = trio.Lock()
        self._sent_end = self._received_end = self._broken = False

    @property
    def peer(self) -> NodeId:
        """The authenticated peer at the other end."""
        return self._peer

    @property
    def broken(self) -> bool:
        """Whether the stream is known to be broken, by either side."""
        return self._broken

    @property
    def over(self) -> bool:
        """Whether the stream is broken, or closed in both directions."""
        return self.broken or (self._sent_end and self._received_end)

    def _check_sendable(self, frame: bytes) -> None:
        """Raise LocalError if a frame is too large or this side is closed."""
        if len(frame) > FRAME_MAX_BYTES:
            raise LocalError(f"{len(frame)} bytes are more than {FRAME_MAX_BYTES}", field="frame", fix="split it")
        if self._sent_end:
            raise LocalError("the stream was closed locally", field="stream", fix="send before close")
