"""Sockets between the processes of one user, named by a path in a folder that only this user may enter.

The path is a Unix socket. Where there can be none (Windows, a deep folder on macOS, some file systems), it is a file
that holds a loopback port and two secrets. Any user can connect to a port, so each side first sends its secret.
"""

from __future__ import annotations

import errno
import os
import secrets
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from ...common.files import write_atomically

SOCKET_PATH_MAX_BYTES = 100
SECRET_BYTES = 16
GREETING_TIMEOUT_S = 30.0
_LOOPBACK = "127.0.0.1"


@dataclass(frozen=True, slots=True)
class LocalListener:
    listener: trio.SocketListener
    secret: bytes = b""  # the caller's and then the listener's; empty for a Unix socket

    async def admits(self, stream: trio.SocketStream) -> bool:
        """Return whether an accepted connection comes from this user."""
        if not self.secret:
            return True
        with suppress(trio.BrokenResourceError):
            if await _check_secret(stream, self.secret[:SECRET_BYTES]):
                await stream.send_all(self.secret[SECRET_BYTES:])
                return True
        return False


async def open_listener(path: Path) -> LocalListener:
    """Listen at `path`, replacing any earlier listener there. Raises OSError."""
    remove_listener(path)
    with suppress(OSError), _unix_address(path) as address:
        return LocalListener(await _listen(socket.AF_UNIX, address))
    local_listener = LocalListener(await _listen(socket.AF_INET, (_LOOPBACK, 0)), secrets.token_bytes(2 * SECRET_BYTES))
    try:
        write_atomically(
            path, local_listener.secret + local_listener.listener.socket.getsockname()[1].to_bytes(2, "big"), mode=0o600
        )
    except OSError:
        local_listener.listener.socket.close()
        raise
    return local_listener


def remove_listener(path: Path) -> None:
    with suppress(FileNotFoundError, PermissionError):  # Windows refuses while another process reads it
        path.unlink()


async def open_stream(path: Path) -> trio.SocketStream:
    """Connect to the listener at `path`. Raises OSError if there is none."""
    if (record := _loopback_record(path)) is None:
        with _unix_address(path) as address, _closed_on_error(socket.AF_UNIX) as connection:
            await connection.connect(address)
            return trio.SocketStream(connection)
    with _closed_on_error(socket.AF_INET) as connection:
        await connection.connect((_LOOPBACK, int.from_bytes(record[-2:], "big")))
        stream = trio.SocketStream(connection)
        with suppress(trio.BrokenResourceError):
            await stream.send_all(record[:SECRET_BYTES])
            if await _check_secret(stream, record[SECRET_BYTES:-2]):
                return stream
        raise OSError(errno.ECONNREFUSED, "another program listens on its port")


def _loopback_record(path: Path) -> bytes | None:
    record = path.read_bytes() if path.is_file() else b""
    return record if len(record) == 2 * SECRET_BYTES + 2 else None


async def _check_secret(stream: trio.SocketStream, secret: bytes) -> bool:
    received = b""
    with trio.move_on_after(GREETING_TIMEOUT_S):
        while len(received) < len(secret) and (chunk := await stream.receive_some(len(secret) - len(received))):
            received += chunk
    return secrets.compare_digest(received, secret)


async def _listen(family: int, address: str | tuple[str, int]) -> trio.SocketListener:
    with _closed_on_error(family) as server:
        await server.bind(address)
        server.listen(socket.SOMAXCONN)
        return trio.SocketListener(server)


@contextmanager
def _closed_on_error(family: int) -> Iterator[trio.socket.SocketType]:
    new_socket = trio.socket.socket(family, socket.SOCK_STREAM)
    try:
        yield new_socket
    except BaseException:
        new_socket.close()
        raise


@contextmanager
def _unix_address(path: Path) -> Iterator[str]:
    """Yield a socket address for `path`.

    Addresses are limited to about 100 bytes, so on Linux a longer path is reached through its directory's file
    descriptor.
    """
    is_short = len(os.fsencode(path.resolve())) <= SOCKET_PATH_MAX_BYTES
    if not hasattr(socket, "AF_UNIX") or not (is_short or sys.platform == "linux"):
        raise OSError(errno.ENOENT, "there is no Unix socket")
    if is_short:
        yield str(path.resolve())
        return
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
