"""`GET /v1/answers`: the workers, costs and timings of recent responses. Their text is never stored."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field

import msgspec
from starlette.requests import Request

from ...extensions.serving.router.response_stream import CompletedResponse
from ...protocol.units import base58
from ..auth.keys import Key
from ..limits import ANSWERS_LISTED_MAX
from ..routes.declaration import route
from ..routes.responses import Items


class ResponseRecord(msgspec.Struct, frozen=True, kw_only=True):
    """The metadata of one response. `first_ms` is the time to its first token, and `ms` the time to its last."""

    at_ms: int
    key: str
    model: str
    worker: str
    job_id: str
    receipt_id: str
    prompt_tokens: int
    generated_tokens: int
    cost_micro_cyx: int
    first_ms: int
    ms: int


@dataclass(slots=True)
class ResponseHistory:
    """The most recent responses, and totals since the gateway started."""

    count: int = 0
    tokens: int = 0
    cost_micro_cyx: int = 0
    _recent: deque[tuple[str, ResponseRecord]] = field(default_factory=lambda: deque(maxlen=ANSWERS_LISTED_MAX))
    """Each record follows its key's digest, since a later key may get the name of a removed one."""

    def add(self, key: Key, model: str, response: CompletedResponse, *, first_s: float, took_s: float) -> None:
        """Record a completed response."""
        self.count += 1
        self.tokens += response.generated_tokens
        self.cost_micro_cyx += response.cost
        record = ResponseRecord(
            at_ms=time.time_ns() // 1_000_000,
            key=key.name,
            model=model,
            worker=base58(response.worker),
            job_id=base58(response.job),
            receipt_id=response.receipt,
            prompt_tokens=response.prompt_tokens,
            generated_tokens=response.generated_tokens,
            cost_micro_cyx=response.cost,
            first_ms=round(first_s * 1_000),
            ms=round(took_s * 1_000),
        )
        self._recent.appendleft((key.digest, record))

    def visible_to(self, key: Key) -> list[ResponseRecord]:
        return [record for digest, record in self._recent if key.sees_all or digest == key.digest]


@route("GET", "/v1/answers")
async def list_answers(history: ResponseHistory, request: Request) -> Items[ResponseRecord]:
    """List the recent responses that the request's API key may see, newest first."""
    return Items(history.visible_to(request.scope["key"]))
