"""Tests how `cyxnode chat` reads prompts, applies a budget and selects its worker."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import msgspec
import pytest
import trio
from trio.testing import MockClock

from cyxnode.extensions.serving.buyer.asking import find_model
from cyxnode.extensions.serving.cli.chat.chat import ChatOptions, _Chat
from cyxnode.extensions.serving.cli.chat.terminal import InputLines
from cyxnode.extensions.serving.conversations.converse import converse
from cyxnode.extensions.serving.router.providers import CONVERSATION_S, ModelProviders, conversation_request
from cyxnode.protocol.errors import LocalError
from cyxnode.protocol.limits.compute import PROMPT_MAX_BYTES
from cyxnode.protocol.limits.conversation import IDLE_RESERVATION_S
from cyxnode.protocol.limits.shared import MICRO
from cyxnode.protocol.messages.presence import Capability, ModelOffer
from cyxnode.protocol.units import JobId, MicroCyx, NodeId
from support.harness.command_line import Command
from support.market.talkers_world import talkers
from support.network.sample_messages import MESSAGES

CAPABILITY = next(message for message in MESSAGES if isinstance(message, Capability))
OFFER = ModelOffer(
    name="tiny", kind="gguf", model=bytes(32), backend=bytes(32), quantisation="Q4_0", context_length=2_048,
    price=1, tokens_per_s_micro=20 * MICRO, warm=True,
)  # fmt: skip


@pytest.fixture
def pipe() -> Iterator[tuple[InputLines, int]]:
    reading, writing = os.pipe()
    yield InputLines(reading), writing
    os.close(reading)


async def test_each_non_blank_line_is_a_prompt(pipe: tuple[InputLines, int]) -> None:
    lines, writing = pipe
    os.write(writing, "\n  \nHello\r\nWie geht’s?\nthe end".encode())
    os.close(writing)
    assert [await lines.next() for _ in range(4)] == ["Hello", "Wie geht’s?", "the end", None]


@pytest.mark.parametrize("line", [b"\xff\n", b"x" * (PROMPT_MAX_BYTES + 1)], ids=["not UTF-8", "too long"])
async def test_an_invalid_input_line_is_refused(line: bytes) -> None:
    lines = InputLines(-1, _buffer=line)
    with pytest.raises(LocalError, match="prompt"):
        await lines.next()


def served(*prices: int) -> ModelProviders:
    """Return providers with these prices per 1,000 tokens."""
    offers = [msgspec.structs.replace(OFFER, price=price) for price in prices]
    return ModelProviders("tiny", bytes(32), {NodeId(bytes([number])): offer for number, offer in enumerate(offers)})


def test_a_budget_limits_the_whole_conversation() -> None:
    honest = served(MICRO)
    whole = conversation_request(honest, MicroCyx(0))
    assert whole.size.work_mflop == CONVERSATION_S * 5_000 and whole.size.weighed_tokens == CONVERSATION_S * 20 * 4
    part = conversation_request(honest, MicroCyx(MICRO))
    assert part.price_at(msgspec.structs.replace(CAPABILITY, models=(honest.offer,))) <= MICRO == part.terms.budget
    assert part.size.weighed_tokens == 1_000 * 4
    for liar in (0, 2**40):
        assert (
            conversation_request(served(MICRO, MICRO, liar), MicroCyx(MICRO)).size.weighed_tokens
            == part.size.weighed_tokens
        )


@pytest.mark.parametrize(
    ("option", "field"), [("--model=?", "model"), ("--temperature=9", "temperature"), ("--budget=0", "budget")]
)
def test_bad_options_are_refused_before_joining_the_network(command: Command, option: str, field: str) -> None:
    result = command("chat", "--model", "tiny", option)
    assert result.code == 2 and result.err.startswith(f"error: {field}: ")


@dataclass
class Hesitant:
    """A user who pauses for `pause_s` between two prompts. `then` is called during the pause."""

    then: Callable[[], object]
    pause_s: float = 2 * IDLE_RESERVATION_S
    prompts: list[str] = field(default_factory=lambda: ["And then?", "Hello"])
    is_interactive: bool = True

    async def next(self) -> str | None:
        if len(self.prompts) == 1:
            await trio.sleep(self.pause_s)
            self.then()
        return self.prompts.pop() if self.prompts else None


@pytest.mark.slow
async def test_a_chat_fails_over_when_its_idle_slot_was_taken(
    autojump_clock: MockClock,
) -> None:
    async with talkers() as here:

        def somebody_pays() -> None:
            worker = next(
                node for node in here.nodes.values() if node.party.me == chat.conversations[0].contract.worker
            )
            assert worker.leaser.take(JobId(b"of somebody else"), "train", b"")

        sampling = {"node": frozenset(), "system": "", "temperature": "0", "top_k": 40, "num_predict": 20, "seed": 0}
        options = ChatOptions(model="sim", profile=None, bootstrap=None, budget=None, faucet=False, **sampling)  # type: ignore[arg-type]
        chat = _Chat(options, MicroCyx(0), Hesitant(somebody_pays))  # type: ignore[arg-type]
        served = await find_model(here.service, "sim", nodes=5)
        await chat.converse(here.service, served, served.sellers)
        first, second = (conversation.contract.worker for conversation in chat.conversations)
        assert (
            first != second
            and [conversation.usage.number for conversation in chat.conversations] == [1, 1]
            and len(chat.history.turns) == 4
        )


@pytest.mark.slow
async def test_a_chat_uses_the_named_node(autojump_clock: MockClock) -> None:
    async with talkers() as here:
        only = frozenset({here.peers["node3"].node_id})
        served = await find_model(here.service, "sim", only=only)
        async with converse(here.service, conversation_request(served, MicroCyx(0))) as conversation:
            assert {conversation.contract.worker} == only == served.nodes.keys()
        with pytest.raises(LocalError, match=r"node: .* is unreachable, or unknown"):
            await find_model(here.service, "sim", only=frozenset({here.buyer.node_id}))
