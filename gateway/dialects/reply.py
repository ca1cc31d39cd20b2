"""Sends generated text to an HTTP client, streamed or complete, in the format of any supported API.

Nothing is sent before the first token arrives, so an earlier failure gets its own HTTP status. A later failure is
reported inside the stream. If the client disconnects, generation stops and the tokens so far are paid for.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Literal, Protocol

import msgspec
import trio
from starlette.responses import Response
from starlette.types import ASGIApp, Receive, Scope, Send

from ...extensions.serving.router.response_stream import CompletedResponse, ResponseDetails, ResponseStream, receipt_id
from ...protocol.errors import CyxError
from ...protocol.inference import TokenLogprobs
from ...protocol.limits.shared import MICRO
from ...protocol.units import MicroCyx, base58, format_cyx
from ...scheduler.wire.supervision import plain_nursery
from ..limits import KEEP_ALIVE_INTERVAL_S
from ..routing.request import InferenceRequest
from .logprobs import LogprobAligner
from .notices import notice_headers

Answer = Callable[[InferenceRequest, ResponseStream], Awaitable[CompletedResponse]]
"""A function that runs an inference request, like `Dispatcher.answer`."""
SendEvents = Callable[[bytes], Awaitable[None]]
_ChunkKind = Literal["text", "reasoning", "keep-alive"]


class ResponseFormatter(Protocol):
    """Encodes a response in the format of one API, as a single object or as a stream of events."""

    @property
    def media_type(self) -> str:
        """The content type of the stream."""

    def format_response(self, response: CompletedResponse) -> object:
        """Return the JSON body of a non-streaming response."""

    def format_start(self, details: ResponseDetails) -> bytes:
        """Encode the events that precede the first text."""

    def format_delta(self, text: str, logprobs: Sequence[TokenLogprobs] = ()) -> bytes:
        """Encode the next piece of text, with the log-probabilities of the tokens that end in it if requested."""

    def format_reasoning(self, text: str) -> bytes:
        """Encode the next piece of reasoning."""

    def format_keep_alive(self) -> bytes:
        """Encode an event without content, so that the client does not time out during a long tool call."""

    def format_end(self, response: CompletedResponse) -> bytes:
        """Encode the events that follow the last text."""

    def format_error(self, error: CyxError) -> bytes:
        """Encode an error that ends the stream early."""


@dataclass(slots=True)
class _ResponseBuffer:
    """Buffers the text of one response between the worker and a client that may read more slowly.

    With `final_only`, readers wait for the complete response. Setting `stop_requested` makes the worker stop
    generating.
    """

    final_only: bool
    shows_reasoning: bool
    stop_requested: trio.Event = field(default_factory=trio.Event)
    receipt: str = field(default_factory=receipt_id)
    response: CompletedResponse | None = None
    error: CyxError | None = None
    logprobs: list[TokenLogprobs] = field(default_factory=list)
    details: ResponseDetails = field(default_factory=ResponseDetails)
    _first_text_ns: int = 0
    _unread: deque[tuple[_ChunkKind, str]] = field(default_factory=deque)
    _keep_alive_at: float = 0.0
    _changed: trio.Event = field(default_factory=trio.Event)

    def write(self, text: str) -> None:
        """Append a piece of the answer."""
        self._append("text", text)

    def write_reasoning(self, text: str) -> None:
        """Append a piece of reasoning, if the client is to see it."""
        if self.shows_reasoning:
            self._append("reasoning", text)
        else:
            self.keep_alive()

    def keep_alive(self) -> None:
        """Note output that is withheld, and append a keep-alive event if the stream has been silent for long."""
        if trio.current_time() >= self._keep_alive_at:
            self._append("keep-alive", "")

    def finish(self, response: CompletedResponse) -> None:
        """Store the complete response."""
        reasoning = response.reasoning if self.shows_reasoning else ""
        self.response = replace(response, first_text_ns=self._first_text_ns, reasoning=reasoning)
        self._changed.set()

    def fail(self, error: CyxError) -> None:
        """End the response with an error."""
        self.error = error
        self._changed.set()

    def _append(self, kind: _ChunkKind, text: str) -> None:
        self._first_text_ns = self._first_text_ns or time.monotonic_ns()
        self._keep_alive_at = trio.current_time() + KEEP_ALIVE_INTERVAL_S
        if self.final_only:
            return
        if self._unread and self._unread[-1][0] == kind:
            text = self._unread.pop()[1] + text
        self._unread.append((kind, text))
        self._changed.set()

    async def wait(self) -> None:
        """Wait for a chunk or the end. If the response has failed and all chunks are read, raise its error."""
        while not self._unread and self.response is None and self.error is None:
            self._changed = trio.Event()
            await self._changed.wait()
        if self.error is not None and not self._unread:
            raise self.error

    async def read(self) -> tuple[_ChunkKind, str] | None:
        """Wait for the next chunk and return it, or None at the end."""
        await self.wait()
        return self._unread.popleft() if self._unread else None


@dataclass(frozen=True, slots=True)
class Generation:
    """One inference request and the formatter for its response."""

    request: InferenceRequest
    formatter: ResponseFormatter


def _first(bodies: Sequence[Any]) -> object:
    return bodies[0]


@dataclass(slots=True)
class ReplyApp:
    """An ASGI application that responds to one request.

    The generations run concurrently. Without streaming, `join` merges their JSON objects into one.
    """

    answer: Answer
    generations: Sequence[Generation]
    streamed: bool
    join: Callable[[Sequence[Any]], object] = _first
    shows_reasoning: bool = True

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response. Raises CyxError if generation fails before anything has been sent."""
        buffers = [
            _ResponseBuffer(final_only=not self.streamed, shows_reasoning=self.shows_reasoning)
            for _ in self.generations
        ]
        async with plain_nursery() as nursery:
            nursery.start_soon(watch_disconnect, receive, [buffer.stop_requested for buffer in buffers])
            for generation, buffer in zip(self.generations, buffers, strict=True):
                nursery.start_soon(self._generate, generation.request, buffer)
            if self.streamed:
                await self._stream(buffers, scope, send)
            else:
                http_response = await self._collect(buffers)
                http_response.headers.update(notice_headers(scope, [buffer.details for buffer in buffers]))
                await http_response(scope, receive, send)
            nursery.cancel_scope.cancel()

    async def _generate(self, request: InferenceRequest, buffer: _ResponseBuffer) -> None:
        stream = ResponseStream(
            buffer.write,
            buffer.stop_requested,
            buffer.receipt,
            logprobs=buffer.logprobs,
            details=buffer.details,
            on_reasoning=buffer.write_reasoning,
            on_call_progress=buffer.keep_alive,
        )
        try:
            buffer.finish(await self.answer(request, stream))
        except CyxError as error:
            buffer.fail(error)

    async def _collect(self, buffers: Sequence[_ResponseBuffer]) -> Response:
        bodies = list[Any]()
        responses = list[CompletedResponse]()
        for generation, buffer in zip(self.generations, buffers, strict=True):
            await buffer.wait()
            assert buffer.response is not None
            responses.append(buffer.response)
            bodies.append(generation.formatter.format_response(buffer.response))
        headers = {f"x-cyxnode-{name}": value for name, value in billing_metadata(*responses).items()}
        return json_response(self.join(bodies), headers=headers)

    async def _stream(self, buffers: Sequence[_ResponseBuffer], scope: Scope, send: Send) -> None:
        await buffers[0].wait()
        headers = [
            (b"content-type", self.generations[0].formatter.media_type.encode()),
            (b"cache-control", b"no-store"),
        ]
        headers.append((b"x-cyxnode-receipt", ", ".join(buffer.receipt for buffer in buffers).encode()))
        notices = notice_headers(scope, [buffer.details for buffer in buffers])
        headers += [(name.encode(), value.encode()) for name, value in notices.items()]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        async with plain_nursery() as nursery:
            for generation, buffer in zip(self.generations, buffers, strict=True):
                nursery.start_soon(_stream_response, generation.formatter, buffer, send)
        await send({"type": "http.response.body", "body": b"", "more_body": False})


async def _stream_response(formatter: ResponseFormatter, buffer: _ResponseBuffer, send: Send) -> None:
    """Stream one response to its end."""
    data = b""
    aligner = LogprobAligner(buffer.logprobs)
    try:
        await buffer.wait()
        data = formatter.format_start(buffer.details)
        while chunk := await buffer.read():
            match chunk:
                case "text", text:
                    data += formatter.format_delta(text, aligner.advance(text))
                case "reasoning", text:
                    data += formatter.format_reasoning(text)
                case _:
                    data += formatter.format_keep_alive()
            await _send(send, data)
            data = b""
    except CyxError as error:
        return await _send(send, data + formatter.format_error(error))
    assert buffer.response is not None
    await _send(send, data + formatter.format_end(buffer.response))


async def _send(send: Send, data: bytes) -> None:
    await send({"type": "http.response.body", "body": data, "more_body": True})


async def watch_disconnect(receive: Receive, stop_events: Sequence[trio.Event]) -> None:
    """Wait until the client disconnects, then set all `stop_events`."""
    while (await receive())["type"] != "http.disconnect":
        pass
    for stop_event in stop_events:
        stop_event.set()


def event_stream(produce: Callable[[SendEvents], Awaitable[bytes]]) -> ASGIApp:
    """Return a stream of the events that `produce` sends, which ends with the event that it returns.

    If the client disconnects, `produce` is cancelled.
    """

    async def respond(scope: Scope, receive: Receive, send: Send) -> None:
        async def cancel_on_disconnect() -> None:
            await watch_disconnect(receive, ())
            nursery.cancel_scope.cancel()

        headers = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-store")]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        async with plain_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect)
            last_event = await produce(partial(_send, send))
            await send({"type": "http.response.body", "body": last_event, "more_body": False})
            nursery.cancel_scope.cancel()

    return respond


def json_response(content: object, *, status: int = 200, headers: dict[str, str] | None = None) -> Response:
    """Return `content` as a JSON response."""
    return Response(msgspec.json.encode(content), status, headers, "application/json")


def billing_metadata(*responses: CompletedResponse) -> dict[str, str]:
    """Return the metadata that no API has fields for: the responses' contracts, workers, cost and receipts."""
    cost = sum(response.cost for response in responses)
    usd = {"usd": f"{cost * responses[0].usd_per_cyx / MICRO:.9f}"} if responses[0].usd_per_cyx else {}
    return {
        "job": ", ".join(dict.fromkeys(base58(response.job) for response in responses)),
        "worker": ", ".join(dict.fromkeys(base58(response.worker) for response in responses)),
        "cost": format_cyx(MicroCyx(cost)),
        "receipt": ", ".join(response.receipt for response in responses),
        "quantisation": ", ".join(dict.fromkeys(response.quantisation for response in responses)),
        **usd,
    }


def encode_event(data: object, name: str = "") -> bytes:
    """Encode a server-sent event."""
    head = f"event: {name}\n".encode() if name else b""
    return head + b"data: " + msgspec.json.encode(data) + b"\n\n"
