"""Adapts a libp2p stream to `ByteStream`, translating all of the library's errors to PeerUnreachable."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress

from libp2p.network.stream.exceptions import StreamEOF
from libp2p.network.stream.net_stream import NetStream

from ...protocol.causes import cause_of
from ...protocol.errors import PeerUnreachable
from ..patches.streams import forget

Confirmation = Callable[[], Awaitable[None]]
"""Waits until the peer has accepted a stream's protocol, or raises PeerUnreachable (see `negotiation.py`)."""


class MuxedStream:
    """A `ByteStream` over a libp2p stream. If its protocol is only proposed, `confirm` precedes the first read."""

    def __init__(self, stream: NetStream, confirm: Confirmation | None = None) -> None:
        self._stream = stream
        self._confirm = confirm

    @property
    def broken(self) -> bool:
        """Whether a reset has arrived or the connection has ended."""
        muxed = self._stream.muxed_stream
        return bool(getattr(muxed, "reset_received", False)) or self._stream.muxed_conn.is_closed

    async def read(self, count: int) -> bytes:
        """Return between 1 and `count` bytes; b'' at the end."""
        if self._confirm is not None:
            await self._confirm()
            self._confirm = None
        try:
            return await self._stream.read(count)
        except StreamEOF:
            return b""
        except Exception as error:
            # The library has many exception types for resets, closed connections and failed decryption.
            raise PeerUnreachable(f"the stream broke: {cause_of(error, 180)}") from error

    async def write(self, data: bytes) -> None:
        """Write all of `data`, waiting for the reader at most WINDOW_WAIT_S."""
        try:
            await self._stream.write(data)
        except Exception as error:
            raise PeerUnreachable(f"the stream broke: {cause_of(error, 180)}") from error

    async def close_write(self) -> None:
        """Close the sending direction."""
        try:
            await self._stream.close_write()
        except Exception as error:
            raise PeerUnreachable(f"the stream broke: {cause_of(error, 180)}") from error

    async def release(self) -> None:
        """Give the stream's slot back after both sides have ended."""
        with suppress(Exception):
            await self._stream.close()
            await forget(self._stream.muxed_stream)  # the peer may have sent data after its END

    async def reset(self) -> None:
        """Reset the stream. Errors are ignored, since they mean that it is already broken."""
        with suppress(Exception):
            await self._stream.reset()
