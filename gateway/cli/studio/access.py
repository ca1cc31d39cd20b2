"""The studio's key and port. Both outlast a restart, so that an open tab carries on."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

import trio

from ....common.files import write_atomically
from ...auth.keys import Keys
from ..gateway.keys import FOLDER

HOST = "127.0.0.1"
PORT = 8322
KEY_NAME = "studio-owner"
KEY_FILE = "studio.key"
_PORT_FILE = "studio.port"


def owner_key(folder: Path) -> str:
    """Return the secret of an identity's owner key, after creating a new one if it was revoked or lost.

    The secret is stored beside the wallet's key file, whose reader could spend the same funds anyway.
    """
    key_store = Keys(folder / FOLDER)
    with suppress(FileNotFoundError):
        secret = (folder / KEY_FILE).read_text("utf-8", "replace").strip()
        if (key := key_store.authenticate(secret)) is not None and key.sees_all:
            return secret
    if any(key.name == KEY_NAME and key.sees_all for key in key_store.all()):
        key_store.remove(KEY_NAME)
    secret = key_store.add(KEY_NAME, sees_all=True)
    write_atomically(folder / KEY_FILE, f"{secret}\n".encode(), mode=0o600)
    return secret


async def listen(folder: Path, port: int | None) -> list[trio.SocketListener]:
    """Listen on `port`. Without one, take the identity's last port, or a free one if that is in use."""
    from ....common.http_server import listen_or_fall_back

    listeners = await listen_or_fall_back(HOST, port, _last_port(folder))
    write_atomically(folder / _PORT_FILE, str(listeners[0].socket.getsockname()[1]).encode())
    return listeners


def _last_port(folder: Path) -> int:
    with suppress(OSError, ValueError):
        if 0 < (port := int((folder / _PORT_FILE).read_bytes())) < 2**16:
            return port
    return PORT
