"""Talks to the user's Kubo daemon or chosen IPFS gateway.

There is no default gateway, and redirects are not followed.
"""

from __future__ import annotations

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import httpx2
import msgspec

from ...executor.limits import IPFS_BLOCK_MAX_BYTES, IPFS_TIMEOUT_S
from ...protocol.causes import shortened
from ...protocol.envelope.cid import CHUNK_BYTES, NODE_LINKS_MAX, cid_of
from ...protocol.errors import LocalError, TransientError
from ...protocol.retry import CLIENT_DELAYS_S, retry_blocking
from .blocks import Cid

API = "CYXNODE_IPFS_API"
GATEWAY = "CYXNODE_IPFS_GATEWAY"
START_KUBO = f"start Kubo with `ipfs daemon`, or set {API} to its RPC address"
_MULTIADDR = re.compile(r"/(?:ip4|ip6|dns[46]?)/([^/]+)/tcp/([0-9]+)(?:/(http|https|tls/http))?/?")
_ADD_OPTIONS = {
    "cid-version": "1",
    "raw-leaves": "true",
    "hash": "sha2-256",
    "chunker": f"size-{CHUNK_BYTES}",
    "max-file-links": str(NODE_LINKS_MAX),
    "trickle": "false",
    "pin": "true",
}
"""Import options that make Kubo compute the same CID as `cid_of`, regardless of its configuration."""


@dataclass(frozen=True, slots=True)
class IpfsServer:
    """Kubo's RPC API, or a gateway that serves raw blocks."""

    url: str
    is_gateway: bool = False
    sleep: Callable[[float], object] = time.sleep

    def __str__(self) -> str:
        """Describe the server, omitting any password in its URL."""
        host = urlsplit(self.url).netloc.rpartition("@")[2]
        return f"the IPFS gateway at {host}" if self.is_gateway else f"Kubo at {host}"

    def connect(self) -> httpx2.Client:
        """Open a connection pool. The user's proxy settings apply only to a remote gateway."""
        remote = self.is_gateway and urlsplit(self.url).hostname not in ("localhost", "127.0.0.1", "::1")
        return httpx2.Client(timeout=IPFS_TIMEOUT_S, trust_env=remote, headers={"accept-encoding": "identity"})

    def block(self, http: httpx2.Client, cid: Cid) -> bytes:
        """Fetch one block, without verifying it. Raises LocalError or TransientError."""
        request: dict[str, Any] = {"method": "POST", "url": f"{self.url}/api/v0/block/get", "params": {"arg": str(cid)}}
        if self.is_gateway:
            request = {"method": "GET", "url": f"{self.url}/ipfs/{cid}", "params": {"format": "raw"}}
            request["headers"] = {"accept": "application/vnd.ipld.raw"}
        return retry_blocking(lambda: self._request(http, **request), CLIENT_DELAYS_S, self.sleep)

    def check_reachable(self) -> None:
        """Raise LocalError unless Kubo's RPC API answers at this address."""
        try:
            with self.connect() as http:
                self._json_field(self._request(http, "POST", f"{self.url}/api/v0/version"), "Version")
        except TransientError as error:
            raise LocalError(str(error), field="pin", fix=START_KUBO) from None
        except LocalError as error:
            raise LocalError(error.message, field="pin", fix=START_KUBO) from None

    def pin(self, data: bytes | memoryview) -> str:
        """Add and pin a result, and return its URI, which matches the one in the receipt."""
        cid = cid_of(data)
        view = memoryview(data)
        boundary = cid  # data cannot contain its own hash

        def body() -> Iterator[bytes]:
            yield f'--{boundary}\r\nContent-Disposition: form-data; name="file"; filename="result"\r\n\r\n'.encode()
            yield from (bytes(view[offset : offset + CHUNK_BYTES]) for offset in range(0, len(view), CHUNK_BYTES))
            yield f"\r\n--{boundary}--\r\n".encode()

        def add() -> bytes:
            url = f"{self.url}/api/v0/add"
            headers = {"content-type": f"multipart/form-data; boundary={boundary}"}
            return self._request(http, "POST", url, params=_ADD_OPTIONS, headers=headers, content=body())

        with self.connect() as http:
            added_cid = self._json_field(retry_blocking(add, CLIENT_DELAYS_S, self.sleep), "Hash")
        if added_cid != cid:
            message = f"{self} stored the result as {added_cid[:80]!a}, and its receipt names {cid}"
            raise LocalError(message, field="pin", fix="update Kubo")
        return f"ipfs://{cid}"

    def _json_field(self, response: bytes, name: str) -> str:
        try:
            return str(msgspec.json.decode(response, type=dict[str, Any])[name])
        except (msgspec.DecodeError, KeyError, RecursionError):
            raise LocalError(f"{self} does not answer like Kubo's RPC API", field="ipfs", fix=START_KUBO) from None

    def _request(self, http: httpx2.Client, method: str, url: str, **options: Any) -> bytes:
        body = bytearray()
        with self._translate_errors(), http.stream(method, url, **options) as response:
            deadline = time.monotonic() + IPFS_TIMEOUT_S
            for piece in response.iter_raw():
                body += piece
                if len(body) > IPFS_BLOCK_MAX_BYTES:
                    message = f"{self} sends more than the {IPFS_BLOCK_MAX_BYTES} bytes that a block may have"
                    raise LocalError(message, field="ipfs", fix="use your own Kubo, or a trustless gateway")
                if time.monotonic() > deadline:
                    raise httpx2.ReadTimeout("too slow")
        if response.status_code == 200:
            return bytes(body)
        detail = shortened(" ".join(body.decode("ascii", "replace").split()), 200)
        message = f"{self} answers {response.status_code}: {detail or response.reason_phrase!a}"
        if response.status_code in (429, 502, 503, 504):
            raise TransientError(message)
        raise LocalError(message, field="ipfs", fix="check the CID, and that this IPFS server has it or can find it")

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (httpx2.ConnectError, httpx2.InvalidURL) as error:
            fix = f"correct {GATEWAY}" if self.is_gateway else START_KUBO
            raise LocalError(f"{self} cannot be reached: {error}", field="ipfs", fix=fix) from None
        except httpx2.TimeoutException:
            fix = "check that some IPFS node provides this CID"
            raise LocalError(f"{self} did not answer in {IPFS_TIMEOUT_S:.0f} s", field="ipfs", fix=fix) from None
        except httpx2.HTTPError as error:
            raise TransientError(f"the connection to {self} broke: {error}") from None


def find_kubo() -> IpfsServer | None:
    """Locate Kubo from the environment, or else from the `api` file that a running daemon writes."""
    if address := os.environ.get(API):
        return IpfsServer(_url_of(address, API))
    file = Path(os.environ.get("IPFS_PATH") or "~/.ipfs").expanduser() / "api"
    try:
        return IpfsServer(_url_of(file.read_text(errors="replace"), str(file)))
    except OSError:
        return None


def block_source() -> IpfsServer:
    """Return the server to download datasets from. Raises LocalError if none is configured or running."""
    if address := os.environ.get(GATEWAY):
        return IpfsServer(_url_of(address, GATEWAY).removesuffix("/ipfs"), is_gateway=True)
    if (kubo := find_kubo()) is None:
        fix = f"{START_KUBO}, or {GATEWAY} to the URL of a gateway"
        raise LocalError("no local Kubo is running, and no gateway is configured", field="ipfs", fix=fix)
    return kubo


def reachable_kubo() -> IpfsServer:
    """Return the Kubo daemon that pins results. Raises LocalError if it is down, so call this before paying."""
    if (kubo := find_kubo()) is None:
        raise LocalError("no local Kubo is running", field="pin", fix=START_KUBO)
    kubo.check_reachable()
    return kubo


def _url_of(address: str, field: str) -> str:
    address = address.strip()
    if match := _MULTIADDR.fullmatch(address):
        host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(match[1], match[1])
        scheme = "http" if match[3] in (None, "http") else "https"
        return f"{scheme}://{f'[{host}]' if ':' in host else host}:{match[2]}"
    if re.fullmatch(r"https?://(?:[^\s/\[\]]+|(?:[^\s/\[\]]*@)?\[[0-9a-fA-F:]+\](?::[0-9]+)?)(?:/[^\s?#]*)?", address):
        return address.rstrip("/")
    raise LocalError("is not a URL or a TCP multiaddress", field=field, fix="write it like http://127.0.0.1:5001")
