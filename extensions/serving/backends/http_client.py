"""An HTTP client for the operator's model server, with errors that say whose fault a failure is.

LocalError is the requester's fault, ExecutionFailed this node's, and TransientError a server that may be back later.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, TypeVar

import httpx2
import msgspec
import trio

from ....executor.limits import (
    MODEL_SERVER_CONNECT_S,
    MODEL_SERVER_REPLY_MAX_BYTES,
    MODEL_SERVER_RETRY_INTERVAL_S,
    MODEL_SERVER_TOKEN_MAX_BYTES,
)
from ....protocol.causes import cause_of, shortened
from ....protocol.errors import ExecutionFailed, TransientError
from ....protocol.inference import InferTask, max_quiet_s
from ....protocol.limits.compute import MODEL_SERVER_BUSY_S, MODEL_SERVER_SILENCE_S
from .openai_api import BUSY_STATUSES, server_error
from .repeated_text import abort_stream

T = TypeVar("T")


def root_url(url: str) -> str:
    """Return a server's root URL, given the URL of its OpenAI-compatible API."""
    return url.rstrip("/").removesuffix("/v1")


class ModelServerClient:
    """Sends requests to one server. A path that begins with / starts at the server's root, any other at `url`."""

    def __init__(self, client: httpx2.AsyncClient, url: str, silence_max_s: float, start_hint: str) -> None:
        self._client = client
        self.url = url
        self._silence_max_s = silence_max_s
        self._start_hint = start_hint
        self._reply_max_bytes = MODEL_SERVER_REPLY_MAX_BYTES

    def for_task(self, task: InferTask) -> ModelServerClient:
        """Return a client that allows the time and the response size that a long task needs."""
        extra_s = max(0.0, max_quiet_s(task) - MODEL_SERVER_SILENCE_S / 2)  # the other half is for loading the model
        client = ModelServerClient(self._client, self.url, self._silence_max_s + extra_s, self._start_hint)
        client._reply_max_bytes = max(self._reply_max_bytes, task.num_predict * MODEL_SERVER_TOKEN_MAX_BYTES)
        return client

    async def get(self, path: str) -> httpx2.Response:
        """Send a GET request and return the response, whatever its status."""
        async with self.translate_errors():
            return await self._client.get(self._resolve(path))

    async def post(self, path: str, body: dict[str, Any], response_type: type[T], index: int = 0) -> T:
        """Post `body` and decode the response as `response_type`. A refusal is attributed to prompt `index`."""
        async with self._post_with_retries(path, body, index) as response:
            return msgspec.json.decode(await response.aread(), type=response_type)

    async def lines(self, path: str, body: dict[str, Any], index: int) -> AsyncGenerator[bytes, None]:
        """Yield the lines of a streamed response. Closing the generator disconnects, which stops the generation."""
        async with self._post_with_retries(path, body, index) as response:
            parts = response.aiter_bytes()
            size = 0
            partial_line = b""
            try:
                async for part in parts:
                    size += len(part)
                    if size > self._reply_max_bytes:
                        raise ExecutionFailed(f"the model server sent more than {self._reply_max_bytes} bytes")
                    if len(partial_line) > MODEL_SERVER_REPLY_MAX_BYTES:
                        raise ExecutionFailed("the model server sent an endless line")
                    *lines, partial_line = (partial_line + part).split(b"\n")
                    for line in lines:
                        yield line
                if partial_line:
                    yield partial_line
            finally:
                await abort_stream(parts)

    @asynccontextmanager
    async def translate_errors(self) -> AsyncIterator[None]:
        """Convert connect errors and timeouts to TransientError, and other failures to ExecutionFailed."""
        try:
            yield
        except (httpx2.ConnectError, httpx2.ConnectTimeout):
            raise TransientError(f"no model server answers at {self.url}", fix=self._start_hint) from None
        except httpx2.ReadTimeout:
            message = f"timeout: the model server at {self.url} sent nothing for {self._silence_max_s:g} s"
            raise TransientError(message) from None
        except httpx2.HTTPError as error:
            raise ExecutionFailed(f"the connection to the model server broke: {cause_of(error)}") from None
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ExecutionFailed(shortened(f"the model server sent an invalid response: {error}", 200)) from None

    def _resolve(self, path: str) -> str:
        return root_url(self.url) + path if path.startswith("/") else path

    @asynccontextmanager
    async def _post_with_retries(self, path: str, body: dict[str, Any], index: int) -> AsyncIterator[httpx2.Response]:
        """Post a request and yield its successful response, retrying for a while if the server is busy."""
        deadline = trio.current_time() + MODEL_SERVER_BUSY_S
        timeout = httpx2.Timeout(self._silence_max_s, connect=MODEL_SERVER_CONNECT_S)
        while True:
            async with (
                self.translate_errors(),
                self._client.stream("POST", self._resolve(path), json=body, timeout=timeout) as response,
            ):
                if response.status_code not in BUSY_STATUSES or trio.current_time() >= deadline:
                    if not response.is_success:
                        raise server_error(response.status_code, await response.aread(), index)
                    yield response
                    return
            await trio.sleep(MODEL_SERVER_RETRY_INTERVAL_S)


@asynccontextmanager
async def open_client(url: str, silence_max_s: float, start_hint: str) -> AsyncIterator[ModelServerClient]:
    """Open a client for the server at `url`. `start_hint` tells the operator how to start it if it is down."""
    timeout = httpx2.Timeout(silence_max_s, connect=MODEL_SERVER_CONNECT_S)
    # Proxies from the environment are for the internet, not for the operator's own server. Loading the system's
    # certificates takes longer than a request on loopback.
    options: Any = {"timeout": timeout, "trust_env": False, "verify": url.startswith("https:")}
    # Some servers close the connection after each answer, and a request sent in that moment would be lost.
    no_reuse = httpx2.Limits(max_keepalive_connections=0)
    async with httpx2.AsyncClient(base_url=url.rstrip("/") + "/", limits=no_reuse, **options) as client:
        yield ModelServerClient(client, url, silence_max_s, start_hint)
