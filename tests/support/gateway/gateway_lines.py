"""Runs the gateway's router in a simulated market, and sends prompts to it."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager

from msgspec import UNSET

from cyxnode.extensions.serving.router.response_stream import CompletedResponse, ResponseStream
from cyxnode.gateway.routing.dispatcher import Dispatcher
from cyxnode.gateway.routing.market import Market
from cyxnode.gateway.routing.request import InferenceRequest
from cyxnode.protocol.inference import InferTask
from cyxnode.protocol.language_model import ModelManifest, model_id
from cyxnode.protocol.ports.compute import Models
from cyxnode.protocol.units import MicroCyx, NodeId
from cyxnode.scheduler.wire.supervision import plain_nursery
from support.market.conversation_world import MODEL
from support.market.talkers_world import Talkers, talkers

LONG = "Hello there"  # a prompt whose answer has 40 words


@asynccontextmanager
async def open_router(
    budget: int = 0, models: Sequence[ModelManifest] = (), serve: Callable[[str], Models] | None = None
) -> AsyncIterator[tuple[Dispatcher, Talkers]]:
    async with talkers(*models, serve=serve) as world, plain_nursery() as nursery:
        yield Dispatcher(Market(world.service), nursery, MicroCyx(budget)), world
        nursery.cancel_scope.cancel()


async def say(
    here: Dispatcher, prompt: str, pieces: list[str] | None = None, *stop: str, tokens: int = 20, to: str = "sim"
) -> CompletedResponse:
    task = InferTask(prompts=(prompt,), num_predict=tokens, seed=1, stop=stop or UNSET)
    return await here.answer(InferenceRequest(to, task), ResponseStream((pieces if pieces is not None else []).append))


def workers(here: Dispatcher) -> list[NodeId]:
    """Return the workers of the open inference sessions, in order."""
    return [connection.worker for connection in here.router.connector._pools[model_id(MODEL)]._open]
