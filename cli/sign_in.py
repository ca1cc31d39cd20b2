"""Signs a browser in without putting the key on its command line, which all users of a machine can read.

The browser gets a one-time address that redirects to the link with the key. A private file with the link would not do,
because sandboxed browsers such as Ubuntu's cannot read the home.
"""

from __future__ import annotations

import os
import secrets
import sys
from collections.abc import Callable
from pathlib import Path

import trio
from starlette.responses import PlainTextResponse, RedirectResponse
from starlette.types import Receive, Scope, Send

from ..common.http_server import HttpLimits, open_listeners, serve_asgi, url_of
from ..common.wsl import is_wsl2

SIGN_IN_TIMEOUT_S = 120.0
_LIMITS = HttpLimits(connections=16, idle_s=5.0, request_s=5.0, keep_alive=False)
_TCP_TABLE = Path("/proc/net/tcp")


async def sign_in(link: str, open_page: Callable[[str], None]) -> None:
    """Pass a one-time address for `link` to `open_page`, and serve it until it is used or has expired."""
    path = f"/{secrets.token_urlsafe(24)}"
    is_used = False

    async def redirect(scope: Scope, receive: Receive, send: Send) -> None:
        nonlocal is_used
        if scope["type"] != "http":
            return
        is_valid = not is_used and secrets.compare_digest(scope["raw_path"], path.encode())
        if not (is_valid and _is_own_connection(scope["client"], scope["server"])):
            await PlainTextResponse("Open the link that the command has printed.\n", 403)(scope, receive, send)
            return
        is_used = True
        await RedirectResponse(link, 303, {"cache-control": "no-store"})(scope, receive, send)
        lifetime.cancel()

    listeners = await open_listeners("127.0.0.1", 0, field="browser")
    open_page(url_of(listeners) + path)
    with trio.move_on_after(SIGN_IN_TIMEOUT_S) as lifetime:
        await serve_asgi(redirect, listeners, _LIMITS)


def _is_own_connection(client: tuple[str, int], server: tuple[str, int]) -> bool:
    """Return whether this user has opened a loopback connection, since another could be quicker than the browser.

    Only Linux needs the check: macOS gets the address through a pipe, and Windows hides other users' command lines.
    """
    if sys.platform == "linux":
        endpoints = [_table_address(*client), _table_address(*server)]
        rows = map(str.split, _TCP_TABLE.read_text("ascii").splitlines())
        users = {int(row[7]) for row in rows if row[1:3] == endpoints}
        # Under WSL, a connection from Windows is either relayed by root or not listed.
        return users == {os.getuid()} or (is_wsl2() and users <= {0})
    return True


def _table_address(host: str, port: int) -> str:
    return f"{int.from_bytes(bytes(map(int, host.split('.'))), sys.byteorder):08X}:{port:04X}"
