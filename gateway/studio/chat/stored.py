"""A stored chat: its prompts, and the reply of each compared model."""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from ....protocol.inference import Turn
from ....protocol.limits.compute import TOP_K_MAX
from ...dialects.sampling import Probability, Repetition, Temperature

ReplyState = Literal["active", "complete", "length", "stopped", "interrupted", "busy", "failed"]


class ChatSettings(msgspec.Struct, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The system prompt and the sampling settings. Those left out have the defaults of the chat API."""

    system: str = ""
    temperature: Temperature | None = None
    top_p: Probability | None = None
    top_k: Annotated[int, Meta(ge=0, le=TOP_K_MAX)] | None = None
    repetition_penalty: Repetition | None = None
    max_tokens: Annotated[int, Meta(ge=1)] | None = None
    seed: Annotated[int, Meta(ge=0, le=2**53 - 1)] | None = None
    thinking: bool | None = None


class Loading(msgspec.Struct):
    """What a node is doing to prepare a model. `fraction` is None if that step has no known size."""

    activity: str
    amount: str
    fraction: float | None


class Reply(msgspec.Struct, kw_only=True):
    """One model's reply to one prompt. Its cost includes workers that failed on the way."""

    model: str
    state: ReplyState = "active"
    cpu_notice: str = ""
    is_cut_by_budget: bool = False
    text: str = ""
    reasoning: str = ""
    loading: Loading | None = None
    error: str = ""
    fix: str = ""
    cost_micro_cyx: int = 0
    usd: float | None = None
    prompt_tokens: int | None = None
    generated_tokens: int | None = None
    first_token_s: float | None = None
    duration_s: float | None = None
    worker: str = ""
    worker_name: str = ""
    quantisation: str = ""
    job: str = ""
    receipt: str = ""


class Exchange(msgspec.Struct, kw_only=True):
    """A prompt, with the settings that it was sent with and one reply per column."""

    prompt: str
    settings: ChatSettings
    seed: int = 0
    replies: list[Reply]


class ChatHeader(msgspec.Struct, kw_only=True):
    """The part of a chat that the list of chats reads."""

    id: str
    created_at: int
    updated_at_ms: int = 0
    title: str = ""


class Chat(ChatHeader, kw_only=True):
    exchanges: list[Exchange] = []
    earlier_cost_micro_cyx: int = 0  # of all replies before the last exchange, including replaced ones


def dialogue(history: list[Exchange], exchange: Exchange, column: int) -> list[Turn]:
    """Return what the model of one column is asked: the earlier prompts with its own replies, and the new prompt.

    A model that joins later continues the replies of its column. A prompt that got no text is left out.
    """
    model = exchange.replies[column].model
    turns = [Turn("system", exchange.settings.system)] if exchange.settings.system.strip() else []
    for earlier in history:
        same_column = earlier.replies[min(column, len(earlier.replies) - 1)]
        reply = next((reply for reply in (same_column, *earlier.replies) if reply.model == model), same_column)
        if reply.text.strip():
            turns += [Turn("user", earlier.prompt), Turn("assistant", reply.text)]
    return [*turns, Turn("user", exchange.prompt)]
