"""A simulated node's model that streams fixed reasoning, text and calls, and records the tasks that it gets."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from typing import Any

import msgspec
import trio

from cyxnode.protocol.inference import CallDelta, Generated, InferTask, StopReason, TokensGenerated, merge_calls
from cyxnode.protocol.messages.presence import ModelOffer
from support.market.conversation_world import MODEL
from support.serving.simulated_models import SimulatedModels

PNG = b"\x89PNG\r\n\x1a\n" + bytes(range(200, 256))  # only the signature is real
WEATHER_CALLS: list[dict[str, Any]] = [
    {"reasoning": "Two "},
    {"reasoning": "cities."},
    {"text": "Let me "},
    {"text": "see."},
    {"calls": (CallDelta(0, "weather", '{"city":'),)},
    {"calls": (CallDelta(0, "", '"Paris"}'),)},
    {"calls": (CallDelta(1, "weather", '{"city":"Oslo"}'),)},
]


class ScriptedModels(SimulatedModels):
    """Each entry of `script` is one token, given as fields of `TokensGenerated`."""

    def __init__(self, script: Sequence[dict[str, Any]], delay_s: float = 0.5, **offer_fields: Any) -> None:
        super().__init__([(msgspec.structs.replace(MODEL, kind="server", context_length=131_072), 400_000)])
        self.tasks = list[InferTask]()
        self._script = script
        self._delay_s = delay_s
        self._offer_fields = offer_fields

    def offers(self) -> tuple[ModelOffer, ...]:
        return tuple(msgspec.structs.replace(offer, **self._offer_fields) for offer in super().offers())

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[Any]:
        self.tasks.append(task)
        yield SimpleNamespace(generate=partial(self._generate, task))

    async def _generate(self, task: InferTask, emit: Any) -> tuple[Generated, ...]:
        chunks = list[TokensGenerated]()
        for position, fields in enumerate(self._script[: task.num_predict]):
            await trio.sleep(self._delay_s)
            chunks.append(replace(TokensGenerated(0, position, (), "", False, 5), **fields))
            await emit(chunks[-1])
        reason: StopReason = "end" if len(chunks) == len(self._script) else "length"
        await emit(TokensGenerated(0, len(chunks), (), "", True, 5, reason))
        text = "".join(chunk.text for chunk in chunks)
        reasoning = "".join(chunk.reasoning for chunk in chunks)
        calls = merge_calls(delta for chunk in chunks for delta in chunk.calls)
        return (Generated(0, text, (), 5, len(chunks), reason, 0, b"", reasoning=reasoning, calls=calls),)
