"""How other processes find a running node: it writes its dashboard's URL into its folder, and holds a lock on it."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import httpx2
import msgspec
import trio

from ...client.programs import RUN_FOLDER
from ...ledger.locks import PROBE_WAIT_S, FileLock
from ...protocol.errors import TransientError
from ...protocol.hosts import is_loopback
from .key_file import read_key
from .limits import NODE_REPORT_MAX_BYTES, NODE_TIMEOUT_S
from .status import NodeReport

NODE_PATH = "/dashboard/node"


def _lock(folder: Path) -> FileLock:
    return FileLock(folder / RUN_FOLDER / "dashboard.url")


@contextmanager
def publish_url(folder: Path, url: str) -> Iterator[None]:
    """Publish the node's dashboard URL while the context is open.

    The operating system releases the lock if the node is killed, so a stale URL is never used.
    """
    lock = _lock(folder)
    lock.path.parent.mkdir(mode=0o700, exist_ok=True)
    lock.acquire(10 * PROBE_WAIT_S)
    try:
        with suppress(OSError):  # a full disk must not stop the node
            lock.path.write_text(url)
        yield
    finally:
        lock.release(remove=True)


def node_url(folder: Path) -> str:
    """Return the dashboard URL of the node running under this identity, or '' if none is."""
    lock = _lock(folder)
    try:
        url = lock.path.read_text(errors="replace")[:100] if lock.held_by_another() else ""
        return url if is_loopback(urlsplit(url).hostname or "") else ""
    except (OSError, ValueError):
        return ""


async def ask_node(url: str, folder: Path) -> NodeReport:
    """Fetch a local node's report, without proxies or TLS certificates. Raises TransientError if that fails."""
    body = bytearray()
    headers = {"x-api-key": read_key(folder)}
    try:
        with trio.fail_after(NODE_TIMEOUT_S):
            async with (
                httpx2.AsyncClient(trust_env=False, verify=False) as client,
                client.stream("GET", url + NODE_PATH, headers=headers) as response,
            ):
                response.raise_for_status()
                async for part in response.aiter_raw():
                    body += part
                    if len(body) > NODE_REPORT_MAX_BYTES:
                        break
        return msgspec.json.decode(body, type=NodeReport)
    except (httpx2.HTTPError, trio.TooSlowError, msgspec.MsgspecError) as error:
        raise TransientError(str(error) or f"no answer within {NODE_TIMEOUT_S:.0f} s") from None
