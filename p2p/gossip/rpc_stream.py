"""Splits the bytes of a gossip stream into RPCs, without doing I/O.

On the wire every RPC is preceded by its length, an unsigned varint. A length that is too large or too long ends the
stream before any of its body is kept.
"""

from __future__ import annotations

from ...protocol.errors import RemoteError

_VARINT_BYTES_MAX = 10  # enough for 64 bits


class RpcStream:
    """The receiving end of one stream, for RPCs of at most `max_bytes`."""

    def __init__(self, max_bytes: int) -> None:
        self._max_bytes = max_bytes
        self._pending = bytearray()
        self._offset = 0

    def __len__(self) -> int:
        """Return the number of buffered bytes."""
        return len(self._pending) - self._offset

    def add(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        self._pending += data

    def take(self) -> bytes | None:
        """Return the next RPC, or None if it is still incomplete. Raises RemoteError for an invalid length."""
        pending = self._pending
        header = _read_length(pending, self._offset)
        if header is not None:
            length, start = header
            if length > self._max_bytes:
                raise RemoteError(f"a gossip RPC of {length} bytes is more than {self._max_bytes}")
            if len(pending) - start >= length:
                self._offset = start + length
                return bytes(pending[start : self._offset])
        if self._offset:
            del pending[: self._offset]
            self._offset = 0
        return None


def _read_length(data: bytearray, offset: int) -> tuple[int, int] | None:
    """Return the varint at `offset` and the offset after it, or None if it is still incomplete."""
    length = 0
    for index, byte in enumerate(data[offset : offset + _VARINT_BYTES_MAX]):
        length |= (byte & 0x7F) << (7 * index)
        if byte < 0x80:
            return length, offset + index + 1
    if len(data) - offset >= _VARINT_BYTES_MAX:
        raise RemoteError("the length of a gossip RPC has more than 64 bits")
    return None
