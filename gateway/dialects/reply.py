"""An answer on its way to a client, in whichever dialect.

Nothing is sent before the first word is there: what fails until then has an HTTP status of its own. Later it is said
inside the stream. A client that leaves ends the answer, and what came until then is paid for.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

import msgspec
import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ...protocol.errors import CyxError
from ...protocol.inference import Odds
from ...protocol.limits.shared import MICRO
from ...protocol.units import MicroCyx, base58, format_cyx
from ...scheduler.wire.supervision import plain_nursery
from ..routing.response_stream import CompletedResponse, InferenceRequest, ResponseStream, receipt_id
from .logprobs import Margin
from .tools import Tools

Answer = Callable[
    [InferenceRequest, ResponseStream], Awaitable[CompletedResponse]
]  # has a prompt answered; see `Switchboard.answer`


class Script(Protocol):
    """How a dialect writes an answer down, whole or as a stream of events."""

    @property
    def media_type(self) -> str:
        """Of the stream."""

    def whole(self, said: CompletedResponse) -> object:
        """All at once, as JSON."""

    def begin(self) -> bytes:
        """Before the first word."""

    def piece(self, text: str, logprobs: Sequence[Odds] = ()) -> bytes:
        """More text, with the odds of tokens that end in it, if they were asked."""

    def end(self, said: CompletedResponse) -> bytes:
        """After the last word."""

    def broken(self, error: CyxError) -> bytes:
        """Instead of the end."""


@dataclass(slots=True)
class _Page:
    """Text between a worker and a client that may read more slowly. It never holds more than one answer. `silent`: only
    its end is wanted. `enough` tells the worker that there is."""

    tools: Tools
    silent: bool
    enough: trio.Event = field(default_factory=trio.Event)
    receipt: str = field(default_factory=receipt_id)
    said: CompletedResponse | None = None
    error: CyxError | None = None
    logprobs: list[Odds] = field(default_factory=list)
    _whole: str = ""
    _shown: int = 0
    _first_text_ns: int = 0
    _text: str = ""
    _changed: trio.Event = field(default_factory=trio.Event)

    def write(self, text: str) -> None:
        """More of the answer. What may be a call is not shown."""
        self._whole += text
        self._first_text_ns = self._first_text_ns or time.monotonic_ns()
        self._show(self.tools.visible(self._whole))
        if self.tools.over(self._whole):
            self.enough.set()

    def finish(self, said: CompletedResponse) -> None:
        """All of it."""
        self.said = self.tools.read(replace(said, first_text_ns=self._first_text_ns))
        self._show(self.said.text)

    def fail(self, error: CyxError) -> None:
        """There is no more."""
        self.error = error
        self._changed.set()

    def _show(self, text: str) -> None:
        if not self.silent:
            self._text, self._shown = self._text + text[self._shown :], max(self._shown, len(text))
        if self._text or self.said is not None:
            self._changed.set()

    async def read(self) -> str:
        """What is new; '' at the end. Raises why there is no more."""
        while not self._text and self.said is None and self.error is None:
            self._changed = trio.Event()
            await self._changed.wait()
        if self.error is not None and not self._text:
            raise self.error
        text = self._text
        self._text = ""
        return text


@dataclass(frozen=True, slots=True)
class Voice:
    """One answer that is wanted, and how it is written down."""

    asked: InferenceRequest
    script: Script


def _first(whole: Sequence[Any]) -> object:
    return whole[0]


@dataclass(slots=True)
class ReplyApp:
    """An ASGI application that answers one request. Several voices speak side by side; `join` makes one object of
    theirs."""

    answer: Answer
    voices: Sequence[Voice]
    streamed: bool
    tools: Tools = Tools()  # noqa: RUF009 - frozen
    join: Callable[[Sequence[Any]], object] = _first

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Raises CyxError while nothing is sent."""
        pages = [_Page(self.tools, silent=not self.streamed) for _ in self.voices]
        async with plain_nursery() as nursery:
            nursery.start_soon(notice_leaving, receive, [page.enough for page in pages])
            for voice, page in zip(self.voices, pages, strict=True):
                nursery.start_soon(self._write, voice.asked, page)
            if self.streamed:
                await self._stream(pages, send)
            else:
                await (await self._whole(pages))(scope, receive, send)
            nursery.cancel_scope.cancel()

    async def _write(self, asked: InferenceRequest, page: _Page) -> None:
        spoken = ResponseStream(asked.stop, page.write, page.enough, page.receipt, logprobs=page.logprobs)
        try:
            page.finish(await self.answer(asked, spoken))
        except CyxError as error:
            page.fail(error)

    async def _whole(self, pages: Sequence[_Page]) -> Response:
        written_down = list[Any]()
        all_said = list[CompletedResponse]()
        for voice, page in zip(self.voices, pages, strict=True):
            await page.read()
            assert page.said is not None
            all_said.append(page.said)
            written_down.append(voice.script.whole(page.said))
        headers = {f"x-cyxnode-{name}": value for name, value in origin(*all_said).items()}
        return written(self.join(written_down), headers=headers)

    async def _stream(self, pages: Sequence[_Page], send: Send) -> None:
        text = await pages[0].read()
        headers = [(b"content-type", self.voices[0].script.media_type.encode()), (b"cache-control", b"no-store")]
        headers.append((b"x-cyxnode-receipt", ", ".join(page.receipt for page in pages).encode()))
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        async with plain_nursery() as nursery:
            for voice, page in zip(self.voices, pages, strict=True):
                nursery.start_soon(_speak, voice.script, page, text if page is pages[0] else None, send)
        await send({"type": "http.response.body", "body": b"", "more_body": False})


async def _speak(script: Script, page: _Page, text: str | None, send: Send) -> None:
    """One answer from its first word, which may be here already, to its end."""
    data = script.begin()
    margin = Margin(page.logprobs)
    try:
        text = await page.read() if text is None else text
        while text:
            await _send(send, data + script.piece(text, margin.beside(text)))
            data, text = b"", await page.read()
    except CyxError as error:
        return await _send(send, data + script.broken(error))
    assert page.said is not None
    await _send(send, data + script.end(page.said))


async def _send(send: Send, data: bytes) -> None:
    await send({"type": "http.response.body", "body": data, "more_body": True})


async def notice_leaving(receive: Receive, enough: Sequence[trio.Event]) -> None:
    """Set them all once the client is gone."""
    while (await receive())["type"] != "http.disconnect":
        pass
    for event in enough:
        event.set()


def written(content: object, *, status: int = 200, headers: dict[str, str] | None = None) -> Response:
    """A JSON response."""
    return Response(msgspec.json.encode(content), status, headers, "application/json")


def origin(*answers: CompletedResponse) -> dict[str, str]:
    """What no dialect has a word for: who has answered, under which contract, for how much, and what proves it."""
    cost = sum(said.cost for said in answers)
    usd = {"usd": f"{cost * answers[0].usd_per_cyx / MICRO:.9f}"} if answers[0].usd_per_cyx else {}
    return {
        "job": ", ".join(dict.fromkeys(base58(said.job) for said in answers)),
        "worker": ", ".join(dict.fromkeys(base58(said.worker) for said in answers)),
        "cost": format_cyx(MicroCyx(cost)),
        "receipt": ", ".join(said.receipt for said in answers),
        **usd,
    }


def event(data: object, name: str = "") -> bytes:
    """One server-sent event."""
    head = f"event: {name}\n".encode() if name else b""
    return head + b"data: " + msgspec.json.encode(data) + b"\n\n"
