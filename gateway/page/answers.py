"""`GET /v1/answers`: where the last prompts went, and what their answers cost. Not what was said: nobody keeps that."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ...protocol.units import base58
from ..auth.keys import Key
from ..dialects.reply import written
from ..limits import ANSWERS_LISTED_MAX
from ..routing.response_stream import CompletedResponse


class ResponseRecord(msgspec.Struct, frozen=True, kw_only=True):
    """One answer. `ms` is from the request to its last word, `first_ms` to its first."""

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
class Answers:
    """The last ones of this life of the gateway, and what all have come to."""

    count: int = 0
    tokens: int = 0
    cost_micro_cyx: int = 0
    _kept: deque[ResponseRecord] = field(default_factory=lambda: deque(maxlen=ANSWERS_LISTED_MAX))

    def add(self, key: Key, model: str, said: CompletedResponse, *, first_s: float, took_s: float) -> None:
        """One more."""
        self.count += 1
        self.tokens += said.generated_tokens
        self.cost_micro_cyx += said.cost
        self._kept.appendleft(
            ResponseRecord(
                at_ms=time.time_ns() // 1_000_000,
                key=key.name,
                model=model,
                worker=base58(said.worker),
                job_id=base58(said.job),
                receipt_id=said.receipt,
                prompt_tokens=said.prompt_tokens,
                generated_tokens=said.generated_tokens,
                cost_micro_cyx=said.cost,
                first_ms=round(first_s * 1_000),
                ms=round(took_s * 1_000),
            )
        )

    async def show(self, request: Request) -> Response:
        """The newest first."""
        key: Key = request.scope["key"]
        return written({"data": [one for one in self._kept if key.sees_all or one.key == key.name]})
