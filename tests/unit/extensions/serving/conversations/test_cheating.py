"""Cheating in a conversation gains one response at most, whether a buyer does not sign or a worker overcharges."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from cyxnode.extensions.serving.conversations.buyer import Conversation, open_conversation
from cyxnode.protocol.contract.statements import acceptance_message
from cyxnode.protocol.errors import CyxError, RemoteError
from cyxnode.protocol.inference import Generated, TokensGenerated
from cyxnode.protocol.limits.conversation import SIGNING_TIMEOUT_S
from cyxnode.protocol.messages.deal import AcceptAnswer
from cyxnode.protocol.ports.transport import Stream
from support.market.conversation_world import MODEL, ORDER, PRICE, UNITS, conversations
from support.models.inference_models import ask
from support.serving.simulated_models import SimulatedModels

TASK = ask("Tell me more", num_predict=40, seed=2)


def price_of(units: int) -> int:
    whole = PRICE * units // UNITS
    return whole - whole // 10


class Cheat(Conversation):
    """Signs honestly for the first response, and afterwards for the units that `signs` returns."""

    signs: Callable[[int, int], int | None]
    first = 0

    async def _sign(self, stream: Stream) -> None:
        if self.usage.number == 1:
            self.first = self.usage.units
        units = self.signs(self.first, self.usage.units) if self.usage.number > 1 else self.usage.units
        if units is not None:
            message = acceptance_message(*self.chain.network, self.contract, units)
            signature = self.wire.key.sign(message)
            await self._send(stream, AcceptAnswer(job=self.contract.job, units=units, signature=signature))


@pytest.mark.parametrize(
    "signs",
    [lambda first, total: None, lambda first, total: total - 1, lambda first, total: first],
    ids=["never", "for less", "the old one again"],
)
async def test_a_buyer_that_does_not_sign_gets_only_one_unpaid_response(
    signs: Callable[[int, int], int | None], autojump_clock: MockClock
) -> None:
    async with conversations() as world:
        contract = world.start()
        honest = open_conversation(world.offices["buyer"], contract, ORDER)
        cheat = Cheat(honest.chain, honest.wire, contract, honest.usage)
        cheat.signs = signs
        first = await cheat.ask(TASK)
        assert (await cheat.ask(TASK)).units > 0
        # the worker takes no third prompt
        with pytest.raises(CyxError):
            await cheat.ask(TASK)
        await world.ended(contract.job, within_s=SIGNING_TIMEOUT_S + 10)
        assert world.earned("worker") == price_of(first.units)


async def test_a_signature_during_a_response_ends_the_conversation(autojump_clock: MockClock) -> None:
    async with conversations() as world:
        contract = world.start()
        cheat = open_conversation(world.offices["buyer"], contract, ORDER)
        first = await cheat.ask(TASK)

        async def sign() -> None:
            await trio.sleep(0.5)
            cheat.usage = replace(cheat.usage, units=cheat.usage.units + 1)
            stream = cheat._stream
            assert stream is not None
            await cheat._sign(stream)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(sign)
            with pytest.raises(CyxError):
                await cheat.ask(TASK)
        await world.ended(contract.job, within_s=SIGNING_TIMEOUT_S + 10)
        assert world.earned("worker") == price_of(first.units)


class MiscountingModels(SimulatedModels):
    """Generates honestly, but passes its token counts through `lie`."""

    def __init__(self, lie: Callable[[Generated], Generated]) -> None:
        super().__init__([(MODEL, 1, 4)])
        self._lie = lie

    @asynccontextmanager
    async def session(self, model: bytes, task: Any) -> AsyncIterator[Any]:  # type: ignore[override]
        async with super().session(model, task) as session:
            yield _Counting(session, self._lie)


class _Counting:
    def __init__(self, session: Any, lie: Callable[[Generated], Generated]) -> None:
        self._session = session
        self._lie = lie

    async def generate(self, emit: Callable[[TokensGenerated], Awaitable[None]]) -> tuple[Generated, ...]:
        return tuple(self._lie(one) for one in await self._session.generate(emit))


@pytest.mark.parametrize(
    ("lie", "reason"),
    [
        (lambda one: replace(one, generated_tokens=one.generated_tokens - 30), "tokens but delivered 40"),
        (
            lambda one: replace(one, generated_tokens=one.generated_tokens + 30),
            "the worker charged for 70 tokens but delivered 40",
        ),
        (lambda one: replace(one, prompt_tokens=one.prompt_tokens + 900), "units for"),
    ],
    ids=["other count", "tokens that never came", "a longer prompt"],
)
async def test_wrong_token_counts_are_rejected_and_not_paid(
    lie: Callable[[Generated], Generated], reason: str, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "cyxnode.extensions.serving.conversations.response.billable_tokens", lambda prompt, output, *counts: counts
    )
    async with conversations(MiscountingModels(lie)) as world:
        contract = world.start()
        conversation = open_conversation(world.offices["buyer"], contract, ORDER)
        with pytest.raises(RemoteError, match=reason):
            await conversation.ask(TASK)
        await world.ended(contract.job, within_s=SIGNING_TIMEOUT_S + 10)
        assert world.earned("worker") == 0
