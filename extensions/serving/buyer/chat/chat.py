"""`cyxnode.chat`: one response of a model or an adapter, from Python."""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec
import trio
from msgspec import UNSET, Meta

from .....client.requester.client import Client, home_of, in_session
from .....client.requester.session import JobSession
from .....client.requester.stored_limits import with_stored_limits
from .....common.screen import print_notes
from .....protocol.errors import LocalError
from .....protocol.inference import InferTask, Turn
from .....protocol.language_model import check_task
from .....protocol.limits.compute import PREDICT_MAX, TEMPERATURE_MICRO_MAX
from .....protocol.limits.shared import MICRO
from .....protocol.units import base58
from .....scheduler.buyer.terms import JobTerms, terms_of
from ...router.output_limit import NO_LIMIT
from ...router.providers import HostedModel
from ...router.response_stream import ResponseStream
from ...router.router import open_router
from ..asking import checked_arguments
from .images import read_image
from .loading import showing_loading
from .naming import is_path, read_folder, resolve_model


@dataclass(frozen=True, slots=True)
class ChatResponse:
    """A model's response. `stop_reason` is "end", "length" or "context", and `node` is the worker's id."""

    text: str
    reasoning: str
    stop_reason: str
    prompt_tokens: int
    generated_tokens: int
    cost_micro_cyx: int
    node: str
    quantisation: str = ""

    def __str__(self) -> str:
        return self.text


class _Message(msgspec.Struct, forbid_unknown_fields=True):
    role: Literal["system", "user", "assistant"]
    content: str


class _Arguments(msgspec.Struct):
    model: Annotated[str, Meta(min_length=1)]
    messages: Annotated[list[_Message], Meta(min_length=1)]
    max_tokens: Annotated[int, Meta(ge=1, le=PREDICT_MAX)] | None
    temperature: Annotated[float, Meta(ge=0, le=TEMPERATURE_MICRO_MAX / MICRO)]
    seed: Annotated[int, Meta(ge=0, le=2**53)]
    thinking: bool | None


def chat(
    model: str | os.PathLike[str],
    messages: str | Sequence[Mapping[str, str]],
    *,
    images: Sequence[str | os.PathLike[str]] = (),
    max_tokens: int | None = None,
    temperature: float = 0.0,
    seed: int = 0,
    thinking: bool | None = None,
    node: str | Sequence[str] | None = None,
    budget: str | float | None = None,
    on_text: Callable[[str], object] | None = None,
    client: Client | None = None,
) -> ChatResponse:
    """Ask a model on the network, and return its `ChatResponse`. Jurors do not verify it.

    `model` is an adapter's folder, a fine-tuning's id or run name, a served model, or on a network with a member
    list OWNER/NAME or hf.co/OWNER/NAME:TAG on Hugging Face. Add ":checkpoint-STEP" or ":base" to a folder or a job for
    its checkpoint or its base model.
    `messages` is a prompt, or a list of dicts with "role" and "content" that ends with the user's. `images` are files
    for that last message. `thinking` switches a reasoning model's reasoning on or off. Without `max_tokens`, the
    response may fill the context, and a warning says if the budget or your funds have ended it earlier.

    `node` limits which nodes may get the adapter and the prompt, and `budget` limits the price in CYX. `on_text` is
    called from the network's thread with each piece of text. Pass an open `client` to keep the connection between
    calls. Raises LocalError for invalid input, and TransientError if the nodes are busy or keep failing.
    """
    fields = {
        "model": os.path.abspath(os.path.expanduser(model)) if isinstance(model, os.PathLike) else model,
        "messages": [{"role": "user", "content": messages}] if isinstance(messages, str) else messages,
        "max_tokens": max_tokens,
        "temperature": temperature,
        "seed": seed,
        "thinking": thinking,
    }
    arguments = checked_arguments(fields, _Arguments, "see help(cyxnode.chat)")
    task = _task(arguments, [images] if isinstance(images, str | os.PathLike) else images)
    client = client or Client()
    terms = terms_of(with_stored_limits(home_of(client), ("chat",), {"node": node, "budget": budget}))
    source = read_folder(arguments.model) if is_path(arguments.model) else arguments.model
    response = in_session(client, _respond, source, task, terms, on_text)
    if max_tokens is None and response.stop_reason == "length":
        message = f"the response was cut off after {response.generated_tokens} tokens to limit its cost"
        warnings.warn(f"{message} (fix: give a higher budget)", stacklevel=2)
    return response


def _task(arguments: _Arguments, images: Sequence[str | os.PathLike[str]]) -> InferTask:
    *earlier_messages, prompt = arguments.messages
    if prompt.role != "user":
        raise LocalError(f"ends with the role {prompt.role}", field="messages", fix="end it with a user's message")
    turns = [Turn(message.role, message.content) for message in earlier_messages]
    turns.append(Turn("user", prompt.content, images=tuple(map(read_image, images)) or UNSET))
    task = InferTask(
        prompts=("",),
        num_predict=arguments.max_tokens or NO_LIMIT,
        temperature_micro=round(arguments.temperature * MICRO),
        seed=arguments.seed,
        thinking=UNSET if arguments.thinking is None else arguments.thinking,
    ).with_dialogue(turns)
    check_task(task)
    return task


async def _respond(
    session: JobSession,
    source: str | HostedModel,
    task: InferTask,
    terms: JobTerms,
    on_text: Callable[[str], object] | None,
) -> ChatResponse:
    def forward_text(text: str) -> None:
        if on_text is not None:
            on_text(text)

    sellers = await session.service.resolve(terms.sellers)
    model = await resolve_model(session, source, sellers)
    async with open_router(session.service, JobTerms(budget=terms.budget)) as router:
        with showing_loading(ResponseStream(forward_text), trio.current_time()) as stream:
            response = await router.answer(await router.providers_of(model, sellers), task, stream)
    if response.details.cpu_notice:
        print_notes([f"this node is slow: {response.details.cpu_notice}"])
    return ChatResponse(
        text=response.text,
        reasoning=response.reasoning,
        stop_reason=response.outcome,
        prompt_tokens=response.prompt_tokens,
        generated_tokens=response.generated_tokens,
        cost_micro_cyx=router.spent,
        node=base58(response.worker),
        quantisation=response.quantisation,
    )
