"""Asks one worker for one response, and notices when it stalls or the caller wants it to stop."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import TypeVar

import trio

from ....protocol.errors import CyxError, RemoteError, TransientError
from ....protocol.inference import InferTask
from ....scheduler.wire.supervision import plain_nursery
from ..conversations.buyer import Conversation
from ..conversations.usage import MeteredResponse
from .latency import Latency, measure_latency
from .limits import FIRST_TOKEN_TIMEOUT_S, NEXT_TOKEN_TIMEOUT_S, STOP_RETRY_INTERVAL_S
from .response_stream import ResponseStream

T = TypeVar("T")


class RequestCancelled(TransientError):
    def __init__(self) -> None:
        super().__init__("the client cancelled the request")


@asynccontextmanager
async def unless_stopped(stop_requested: trio.Event, grace_s: float = 0.0) -> AsyncIterator[None]:
    """Abandon the block `grace_s` after `stop_requested` is set, and raise RequestCancelled."""

    async def raise_on_stop() -> None:
        await stop_requested.wait()
        await trio.sleep(grace_s)
        raise RequestCancelled

    if stop_requested.is_set() and not grace_s:
        raise RequestCancelled
    async with plain_nursery() as nursery:
        nursery.start_soon(raise_on_stop)
        yield
        nursery.cancel_scope.cancel()


async def ask_worker(
    conversation: Conversation, task: InferTask, stream: ResponseStream
) -> tuple[MeteredResponse, Latency]:
    """Run a task on one worker, and return its response and latency. Raises RemoteError if the worker stalls."""
    tokens_before = stream.tokens
    started_at = trio.current_time()
    first_token_at = list[float]()
    with trio.CancelScope(deadline=trio.current_time() + FIRST_TOKEN_TIMEOUT_S) as timeout:

        def on_output(take: Callable[[T], None], output: T) -> None:
            now = trio.current_time()
            timeout.deadline = now + NEXT_TOKEN_TIMEOUT_S
            if not first_token_at:
                first_token_at.append(now)
            stream.tokens = tokens_before + conversation.tokens if conversation.tokens else stream.tokens + 1
            stream.details.prompt_tokens, stream.details.cached_tokens = conversation.input_counts
            stream.details.cpu_notice = conversation.cpu_notice
            take(output)

        def on_status(status: str) -> None:
            timeout.deadline = max(timeout.deadline, trio.current_time() + NEXT_TOKEN_TIMEOUT_S)
            if first_token_at:
                stream.on_call_progress()
            stream.on_status(status)

        async with plain_nursery() as nursery:
            nursery.start_soon(_forward_stop, conversation, stream.stop_requested)
            answer = await conversation.ask(
                task,
                partial(on_output, stream.take),
                stream.logprobs.extend,
                on_reasoning=partial(on_output, stream.take_reasoning),
                on_call=partial(on_output, stream.take_call),
                on_status=on_status,
            )
            nursery.cancel_scope.cancel()
        stream.details.prompt_tokens = answer.prompt_tokens
        stream.details.cached_tokens = min(conversation.input_counts[1], answer.prompt_tokens)
        return answer, measure_latency(
            started_at, next(iter(first_token_at), None), trio.current_time(), answer.generated_tokens
        )
    raise RemoteError(
        f"the worker sent no token for {NEXT_TOKEN_TIMEOUT_S if first_token_at else FIRST_TOKEN_TIMEOUT_S:.0f} s",
        peer=conversation.contract.worker,
    )


async def _forward_stop(conversation: Conversation, stop_requested: trio.Event) -> None:
    """Tell the worker to stop once `stop_requested` is set.

    The message is repeated, because the worker ignores it until the prompt has arrived.
    """
    await stop_requested.wait()
    while True:
        with suppress(CyxError):  # the pending request notices an unreachable worker
            await conversation.stop()
        await trio.sleep(STOP_RETRY_INTERVAL_S)
