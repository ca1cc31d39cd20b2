"""Splits the bytes of a stream into frames, without doing I/O.

A frame is a 4-byte big-endian length followed by up to FRAME_MAX_BYTES of data. Two reserved lengths are signals: END
marks a clean close, and KEEPALIVE shows that the sender is alive. Any other oversized length is an immediate error, so
the buffer never holds much more than one frame.
"""

from __future__ import annotations

from enum import Enum

from ...protocol.errors import RemoteError
from ...protocol.limits.shared import FRAME_MAX_BYTES

HEADER_BYTES = 4


class Signal(Enum):
    """A reserved length value, which no data follows."""

    END = (0xFFFF_FFFF).to_bytes(HEADER_BYTES, "big")
    KEEPALIVE = (0xFFFF_FFFE).to_bytes(HEADER_BYTES, "big")


_SIGNALS = {signal.value: signal for signal in Signal}


def framed(data: bytes) -> bytes:
    """Prefix `data` with its length."""
    return len(data).to_bytes(HEADER_BYTES, "big") + data


class FrameCutter:
    """An incremental parser for the frames of one stream."""

    def __init__(self) -> None:
        self._buffer = bytearray()

    def __len__(self) -> int:
        """Return the number of buffered bytes."""
        return len(self._buffer)

    def add(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        self._buffer += data

    def take(self) -> bytes | Signal | None:
        """Return the next frame or signal, or None if it is still incomplete. Raises RemoteError if it is too large."""
        if len(self._buffer) < HEADER_BYTES:
            return None
        header = bytes(self._buffer[:HEADER_BYTES])
        signal = _SIGNALS.get(header)
        if signal is not None:
            del self._buffer[:HEADER_BYTES]
            return signal
        length = int.from_bytes(header, "big")
        if length > FRAME_MAX_BYTES:
            raise RemoteError(f"the peer announced a frame of {length} bytes")
        end = HEADER_BYTES + length
        if len(self._buffer) < end:
            return None
        frame = bytes(self._buffer[HEADER_BYTES:end])
        del self._buffer[:end]
        return frame
