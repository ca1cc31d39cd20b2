"""What a conversation adds to a model's own first token: from the prompt at the buyer to its first text there.

Both ends run in one process over the in-memory network, so that envelopes, journal and streams are what is measured; a
real network adds one round trip. With SmolLM2-135M from the hub.

    .venv/bin/python benchmarks/conversation.py [--repetitions N]
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from statistics import median

import msgspec
import trio

sys.path.insert(0, str(Path(__file__).parents[1] / "tests"))

from conversation_world import ORDER, conversations
from cyxnode.executor.backends.llama import LlamaInference, LlamaModel
from cyxnode.executor.text.model import model_id
from cyxnode.protocol.inference import InferTask, TokensGenerated
from cyxnode.protocol.messages.presence import ModelOffer
from cyxnode.protocol.ports.compute import InferenceSession
from cyxnode.scheduler.buyer.conversation import open_conversation
from small_model import small_model

FIRST_TOKEN_MAX_MS = 20.0


class OneModel:
    """The port Models over one loaded file."""

    def __init__(self, loaded: LlamaModel, offer: ModelOffer) -> None:
        self._loaded = loaded
        self._offer = offer

    def offers(self) -> tuple[ModelOffer, ...]:
        return (self._offer,)

    def prepare(self, model: bytes) -> None:
        """It is loaded."""

    @asynccontextmanager
    async def session(self, model: bytes, task: InferTask) -> AsyncIterator[InferenceSession]:
        async with self._loaded.session(task) as session:
            yield session


async def alone(loaded: LlamaModel, task: InferTask) -> float:
    """Milliseconds to the first token of the model by itself."""
    first, began = 0.0, time.perf_counter()

    async def hear(_: TokensGenerated) -> None:
        nonlocal first
        first = first or time.perf_counter()

    async with loaded.session(task) as session:
        await session.generate(hear)
    return 1000 * (first - began)


async def measure(repetitions: int) -> None:
    """In turns, with one loaded model."""
    model = small_model(512)
    loaded = await LlamaInference().load(model)
    manifest = model.manifest
    task = InferTask(prompts=("Who was Napoleon?",), num_predict=4)
    offer = ModelOffer(
        name=manifest.name, kind="gguf", model=model_id(manifest), backend=bytes(32), quantisation="Q8_0",
        context_length=manifest.context_length, price=4, tokens_per_s_micro=0, warm=True,
    )  # fmt: skip
    bare = list[float]()
    bought = list[float]()
    async with conversations(OneModel(loaded, offer)) as world:
        order = msgspec.structs.replace(ORDER, model=offer.model)
        contract = world.start(serve=False)
        world.nursery.start_soon(world.workers["worker"].serve, contract, order)
        talk = open_conversation(world.offices["buyer"], contract, order)
        for _ in range(repetitions):
            bare.append(await alone(loaded, task))
            first = list[float]()
            began = time.perf_counter()
            await talk.ask(task, lambda _, first=first: first.append(time.perf_counter()))  # type: ignore[misc]
            bought.append(1000 * (first[0] - began))
        await talk.close()
    await loaded.free()
    added = median(after - before for before, after in zip(bare, bought, strict=True))
    verdict = "kept" if added <= FIRST_TOKEN_MAX_MS else "MISSED"
    print(f"first token: {median(bare):.1f} ms alone, {median(bought):.1f} ms in a conversation (medians)")
    print(f"added: {added:.1f} ms in the median pair, at most {FIRST_TOKEN_MAX_MS:.0f} ms: {verdict}")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--repetitions", type=int, default=15)
    trio.run(measure, parser.parse_args().repetitions)
