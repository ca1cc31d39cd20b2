"""The port WeightHub over HTTP, for Hugging Face and its mirrors.

A stranger chooses the file, so this client is stricter than `huggingface_hub`: it follows redirects only to allowed
hosts, reads no more bytes than the order names, and streams into the node's store without a cache. It sends a token
only to the hub that issued it, and only after that hub has said that the repository is gated: never for a private one.
"""

from __future__ import annotations

import os
import re
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import TYPE_CHECKING
from urllib.parse import urljoin, urlsplit

import trio

from ..protocol.errors import LocalError
from ..protocol.hub import HubFile
from ..protocol.limits.data import HUB_PAUSES_S, HUB_REDIRECTS_MAX, HUB_TIMEOUT_S, HUB_WAIT_MAX_S
from ..protocol.ports.hub import HubBusy, HubFailed

if TYPE_CHECKING:
    import httpx2

HUGGING_FACE = "https://huggingface.co"
_STORAGE_HOSTS = ("huggingface.co", "hf.co")  # Hugging Face and its mirrors redirect there for large files
_BUSY_STATUSES = (408, 429, 500, 502, 503, 504)
_SHA256 = re.compile(r"[0-9a-f]{64}")


def allowed_hubs(urls: Sequence[str], *, gated: bool = False) -> tuple[HttpHub, ...]:
    """The hubs of `cyxnode run --hub`. Without any: HF_ENDPOINT, else Hugging Face. With `gated`, that one gets the
    operator's token, as it would from `huggingface_hub`. Raises LocalError."""
    home = (os.environ.get("HF_ENDPOINT") or HUGGING_FACE).rstrip("/")
    given = [] if list(urls) == ["none"] else [url.rstrip("/") for url in urls or (home,)]
    for url in given:
        if _origin(url) is None:
            fix = f"give a URL without credentials, such as {HUGGING_FACE}, or only `none`"
            raise LocalError(f"{url.rpartition('@')[2][:100]!r} is not allowed", field="hub", fix=fix)
    if gated and home not in given:
        fix = "add that hub to --hub, or set HF_ENDPOINT to the hub that issued the token"
        raise LocalError("the token's hub is not among the allowed ones", field="gated_models", fix=fix)
    return tuple(HttpHub(url, given, _token() if gated and url == home else "") for url in given)


def _token() -> str:
    """From where `hf auth login` puts it. Nodes do not need `huggingface_hub`."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache")
    path = Path(os.environ.get("HF_TOKEN_PATH") or Path(os.environ.get("HF_HOME") or cache / "huggingface") / "token")
    try:
        token = (os.environ.get("HF_TOKEN") or path.expanduser().read_text()).strip()
    except (OSError, ValueError):
        token = ""
    if not re.fullmatch(r"[!-~]+", token):
        fix = "run `hf auth login`, or set HF_TOKEN"
        raise LocalError("this machine has no valid Hugging Face token", field="gated_models", fix=fix)
    return token


def _origin(url: str) -> tuple[str, str, int] | None:
    """Scheme, host and port of a plain HTTP URL."""
    try:
        parts = urlsplit(url)
        if parts.scheme not in ("http", "https") or not parts.hostname or "@" in parts.netloc or "\\" in url:
            return None
        return parts.scheme, parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
    except ValueError:
        return None


class _Retry(Exception):
    """A failure that may pass. `pause_s` is how long the hub has asked to wait, if it has."""

    def __init__(self, problem: str, pause_s: float = 0) -> None:
        super().__init__(problem)
        self.pause_s = pause_s


class HttpHub:
    """The hub at `url`. It may redirect to any of `allowed`, and over HTTPS to their subdomains and to Hugging Face."""

    def __init__(self, url: str, allowed: Sequence[str], token: str = "") -> None:
        self.url = url
        self._token = token
        self._origins = {origin for one in allowed if (origin := _origin(one)) is not None}
        hosts = {host for _, host, _ in self._origins}
        self._domains = tuple(f".{host}" for host in (*hosts, *_STORAGE_HOSTS))

    @property
    def has_token(self) -> bool:
        """See the port."""
        return bool(self._token)

    def allows(self, url: str) -> bool:
        """Whether a redirect to `url` is followed."""
        origin = _origin(url)
        if origin is None:
            return False
        scheme, host, port = origin
        return origin in self._origins or ((scheme, port) == ("https", 443) and f".{host}".endswith(self._domains))

    async def download(self, file: HubFile, *, wait: bool = True) -> AsyncGenerator[bytes, None]:
        """See the port. It pauses and retries as `huggingface_hub` does, and resumes where a connection broke."""
        import httpx2

        from ..common.proxies import AsyncRoutedTransport

        received = 0
        pauses = iter(HUB_PAUSES_S)
        asked_s = 0.0
        async with httpx2.AsyncClient(
            timeout=HUB_TIMEOUT_S, transport=AsyncRoutedTransport(), trust_env=False
        ) as client:
            while True:
                try:
                    async with aclosing(await self._open(client, file, received)) as response:
                        at = received if response.status_code == 206 else 0  # a server may ignore Range
                        async for piece in response.aiter_raw():
                            if (at := at + len(piece)) > file.size:
                                raise HubFailed(f"{self.url} sends more than {file.size} bytes")
                            if at > received:
                                yield piece[received - at :]
                                received, pauses = at, iter(HUB_PAUSES_S)
                    retry = _Retry(f"sends {received} bytes instead of {file.size}")
                except _Retry as error:
                    retry = error
                except (LocalError, httpx2.InvalidURL) as error:  # such as a bad proxy; peers may still have the file
                    raise HubFailed(f"{self.url} cannot be reached: {error}") from None
                except httpx2.HTTPError as error:
                    retry = _Retry(f"does not respond: {str(error) or type(error).__name__}")
                if received == file.size:
                    return
                pause_s = next(pauses, None)
                asked_s = asked_s + retry.pause_s
                if pause_s is None or asked_s > HUB_WAIT_MAX_S:
                    raise HubFailed(f"{self.url} {retry}")
                if not wait and not received:
                    raise HubBusy(f"{self.url} {retry}")
                await trio.sleep(retry.pause_s or pause_s)

    async def _open(self, client: httpx2.AsyncClient, file: HubFile, start: int) -> httpx2.Response:
        """A response whose body is the whole file or its part from `start` on, by its headers."""
        url = f"{self.url}/{file.repository}/resolve/{file.revision}/{file.path}"
        headers = {"Accept-Encoding": "identity"} | ({"Range": f"bytes={start}-"} if start else {})
        for hop in range(HUB_REDIRECTS_MAX + 1):
            response = await client.send(client.build_request("GET", url, headers=headers), stream=True)
            if file.gated and self._token and _origin(url) == _origin(self.url) and _is_gated(response):
                await response.aclose()
                signed = headers | {"Authorization": f"Bearer {self._token}"}
                response = await client.send(client.build_request("GET", url, headers=signed), stream=True)
            if response.status_code in _BUSY_STATUSES:
                await response.aclose()
                raise _Retry(f"answers HTTP {response.status_code}", _asked_pause_s(response))
            moved = response.has_redirect_location
            # the ETag of the storage behind a hub is not the file's hash
            tag = response.headers.get("x-linked-etag") or ("" if hop or moved else response.headers.get("etag", ""))
            problem = _wrong_hash(tag or "", file) or ("" if moved else _wrong_body(response, file.size, start))
            if not problem and not moved:
                return response
            await response.aclose()
            url = urljoin(url, response.headers["location"]) if moved else url
            if not problem and not self.allows(url):
                origin = "://".join(urlsplit(url)[:2])[:80]
                problem = f"redirects to {origin}, which --hub does not allow: add --hub {origin} if you trust it"
            if problem:
                raise HubFailed(f"{self.url} {problem}")
        raise HubFailed(f"{self.url} redirects more than {HUB_REDIRECTS_MAX} times")


def _asked_pause_s(response: httpx2.Response) -> float:
    """A second more than the headers say, since they round down."""
    limit = re.search(r";\s*r\s*=\s*0\s*;\s*t\s*=\s*([0-9]{1,9})", response.headers.get("ratelimit", ""))
    seconds = limit or re.fullmatch(r"\s*([0-9]{1,9})\s*", response.headers.get("retry-after", ""))
    return int(seconds[1]) + 1 if seconds else 0


def _is_gated(response: httpx2.Response) -> bool:
    return response.status_code in (401, 403) and response.headers.get("x-error-code") == "GatedRepo"


def _wrong_hash(etag: str, file: HubFile) -> str:
    digest = etag.removeprefix("W/").strip('"')
    return "has a file with a different hash" if _SHA256.fullmatch(digest) and digest != file.sha256.hex() else ""


def _wrong_body(response: httpx2.Response, size: int, start: int) -> str:
    if response.status_code not in (200, 206):
        return f"answers HTTP {response.status_code}"
    expected = str(size - start if response.status_code == 206 else size)
    length = response.headers.get("content-length", expected)
    return "" if length == expected else f"offers {length[:20]} bytes instead of {expected}"
