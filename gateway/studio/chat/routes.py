"""The routes of the Chat screen."""

from __future__ import annotations

from functools import partial
from typing import Annotated

import msgspec
import trio
from msgspec import Meta, Struct, inspect
from starlette.requests import Request
from starlette.types import ASGIApp

from ....protocol.errors import LocalError
from ...dialects.reply import SendEvents, encode_event, event_stream
from ...dialects.sampling import DEFAULT_TEMPERATURE, DEFAULT_TOP_K
from ...limits import PROMPT_BODY_MAX_BYTES
from ...routes.body import Body
from ...routes.declaration import EVENTS, route
from ...routes.responses import Deleted, Items
from ...runs.catalogue import Catalogue
from .chats import Chats
from .choices import ChoiceGroup, choice_groups
from .stored import Chat, ChatHeader, ChatSettings, Exchange, Reply

COLUMNS_MAX = 3
EVENT_INTERVAL_S = 0.05
ModelName = Annotated[str, Meta(min_length=1, max_length=256)]


class PromptFields(msgspec.Struct, kw_only=True):
    """A prompt for one or more models. With `replaces_last`, it takes the place of the chat's last prompt."""

    prompt: str
    models: Annotated[list[ModelName], Meta(min_length=1, max_length=COLUMNS_MAX)]
    settings: ChatSettings = msgspec.field(default_factory=ChatSettings)
    replaces_last: bool = False


class ChatChoices(Struct, kw_only=True):
    groups: list[ChoiceGroup]
    defaults: ChatSettings
    columns_max: int


PROMPT = Body(PromptFields, max_bytes=PROMPT_BODY_MAX_BYTES)


@route("GET", "/v1/studio/chat_models")
async def list_choices(chats: Chats, catalogue: Catalogue) -> ChatChoices:
    """List the fine-tunes, checkpoints, bases and served models to chat with, and the default settings."""
    groups = await choice_groups(catalogue, chats.market)
    defaults = ChatSettings(temperature=DEFAULT_TEMPERATURE, top_p=1, top_k=DEFAULT_TOP_K, repetition_penalty=1)
    return ChatChoices(groups=groups, defaults=defaults, columns_max=COLUMNS_MAX)


@route("GET", "/v1/studio/chats")
async def list_chats(chats: Chats, request: Request) -> Items[ChatHeader]:
    """List the stored chats, the most recently used first."""
    return Items(data=await trio.to_thread.run_sync(chats.headers, request.scope["key"]))


@route("POST", "/v1/studio/chats", PROMPT, status=202)
@route("POST", "/v1/studio/chats/{name}", PROMPT, status=202)
async def send_prompt(chats: Chats, request: Request) -> Chat:
    """Send a prompt to several models, in a new chat or the one in the path. They reply in the background."""
    try:
        body = await PROMPT.read(request)
    except LocalError as error:
        raise _in_plain_words(error) from None
    if not body.prompt.strip():
        raise LocalError("is empty", field="prompt", fix="write a message")
    exchange = Exchange(prompt=body.prompt, settings=body.settings, replies=[Reply(model=name) for name in body.models])
    return chats.ask(request.scope["key"], request.path_params.get("name"), exchange, replaces_last=body.replaces_last)


@route("GET", "/v1/studio/chats/{name}")
async def show_chat(chats: Chats, request: Request) -> Chat:
    """Get a chat with all its prompts, replies and costs."""
    return chats.get(request.scope["key"], request.path_params["name"])


@route("POST", "/v1/studio/chats/{name}/stop")
async def stop_chat(chats: Chats, request: Request) -> Chat:
    """Stop a chat's replies. Their text so far is kept and paid for."""
    return await chats.stop(request.scope["key"], request.path_params["name"])


@route("DELETE", "/v1/studio/chats/{name}")
async def remove_chat(chats: Chats, request: Request) -> Deleted:
    """Stop and delete a chat."""
    await chats.remove(request.scope["key"], request.path_params["name"])
    return Deleted(id=request.path_params["name"])


@route("GET", "/v1/studio/chats/{name}/events", media=(EVENTS,))
async def watch_chat(chats: Chats, request: Request) -> ASGIApp:
    """Stream a chat, and then its last exchange after each change, until all replies have ended."""
    return event_stream(partial(_send_events, chats.get(request.scope["key"], request.path_params["name"])))


def _in_plain_words(error: LocalError) -> LocalError:
    """Replace the parser's message about a numeric setting, which names Python types, with the setting's range."""
    for setting in msgspec.structs.fields(ChatSettings):
        if error.field == f"settings.{setting.name}":
            match inspect.type_info(setting.type):
                case inspect.UnionType(types=(inspect.IntType() | inspect.FloatType() as number, _)):
                    kind = "a whole number" if isinstance(number, inspect.IntType) else "a number"
                    limits = f"from {number.ge:g}" + ("" if number.le is None else f" to {number.le:.16g}")
                    return LocalError(f"must be {kind} {limits}", field=error.field, fix="correct it, or leave it out")
    return error


async def _send_events(chat: Chat, send: SendEvents) -> bytes:
    await send(encode_event(chat, "chat"))
    exchange = chat.exchanges[-1]
    last_event = b""
    while any(reply.state == "active" for reply in exchange.replies):
        if (event := encode_event(exchange, "exchange")) != last_event:
            await send(event)
            last_event = event
        await trio.sleep(EVENT_INTERVAL_S)
    return encode_event(exchange, "end")
