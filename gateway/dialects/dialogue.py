"""Converts a client's messages to turns, in a sequence that chat templates accept."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import sha256
from itertools import groupby
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta
from msgspec.structs import replace

from ...extensions.serving.router.response_stream import CALL_ID_PATTERN
from ...protocol.errors import LocalError
from ...protocol.inference import ToolCall, Turn, merge_turns
from ...protocol.limits.compute import CALLS_MAX, TOOL_NAME_MAX_CHARS
from ...protocol.tool_text import results_turn
from .content import Content, Role, content_turn, parse_content, parse_image

_CALL_ID_CHARS = 9  # Mistral's templates refuse any other length
_ROLES: dict[str, Role] = {
    "system": "system",
    "developer": "system",
    "user": "user",
    "assistant": "assistant",
    "tool": "tool",
    "function": "tool",
}


class DialogueMessage(msgspec.Struct, kw_only=True):
    """One message of a dialogue, as OpenAI, Anthropic and Ollama write it."""

    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: Content = None
    images: list[str] | None = None
    tool_calls: list[EarlierCall] | None = None
    function_call: Function | None = None  # OpenAI's older form of one call
    audio: dict[str, Any] | None = None
    refusal: str | None = None  # sent in place of `content` when the assistant refused
    tool_call_id: str | int = ""
    name: str = ""  # of the tool, in a result
    tool_name: str = ""  # Ollama's field for `name`
    reasoning_content: Any = None  # servers return reasoning under three names, and clients send it back
    reasoning: Any = None
    thinking: Any = None


Messages = Annotated[list[DialogueMessage], Meta(extra_json_schema={"minItems": 1})]


class Function(msgspec.Struct):
    """The function of a tool call. OpenAI clients send the arguments as a JSON string, Ollama clients as an object."""

    name: str
    arguments: str | dict[str, Any] = ""


class CustomCall(msgspec.Struct):
    """A call of a tool that takes free text."""

    name: str
    input: str


class EarlierCall(msgspec.Struct):
    """A tool call from an earlier response."""

    function: Function | None = None
    custom: CustomCall | None = None
    id: str | int = ""

    def as_call(self, where: str) -> ToolCall:
        """Return the call as a task carries it. Raises LocalError if the call names no tool."""
        if self.custom is not None:
            return earlier_call(self.custom.name, {"input": self.custom.input}, str(self.id))
        if self.function is None:
            raise LocalError("has a call without a function", field=f"{where}.tool_calls", fix="add name and arguments")
        return earlier_call(self.function.name, self.function.arguments, str(self.id))


def earlier_call(name: str, arguments: str | dict[str, Any], call_id: str = "") -> ToolCall:
    """Return a call of an earlier response. Arguments that are already text stay as they are."""
    text = arguments if isinstance(arguments, str) else msgspec.json.encode(arguments).decode()
    return ToolCall(name, text or "{}", call_id)


def turn_of(message: DialogueMessage, where: str) -> Turn:
    """Convert a message to a turn. Raises LocalError for content that is neither text nor an image."""
    if message.audio:
        raise LocalError("is not text or an image", field=f"{where}.audio", fix="send a transcript")
    images = [parse_image(image, f"{where}.images[{index}]") for index, image in enumerate(message.images or ())]
    parts = parse_content(message.content or message.refusal, f"{where}.content")
    turn = content_turn(_ROLES[message.role], [*images, *parts], where)
    if turn.role == "tool":
        return replace(turn, call_id=str(message.tool_call_id), name=message.tool_name or message.name)
    calls = message.tool_calls or ([EarlierCall(message.function_call)] if message.function_call else [])
    if turn.role != "assistant":
        if calls:
            raise LocalError("has tool calls", field=where, fix="give it the role assistant")
        return turn
    reasoning = message.reasoning_content or message.reasoning or message.thinking
    return replace(
        turn,
        reasoning=reasoning if reasoning and isinstance(reasoning, str) else UNSET,
        calls=tuple(call.as_call(where) for call in calls) or UNSET,
    )


def normalize_dialogue(turns: Sequence[Turn]) -> list[Turn]:
    """Link results to their calls, give later system turns to the user, and merge consecutive turns of one role.

    The chat templates of many models accept no other dialogues.
    """
    linked_turns = _link_results(turns)
    for index in range(1, len(linked_turns)):
        if linked_turns[index].role == "system" and linked_turns[index - 1].role != "system":
            linked_turns[index] = replace(linked_turns[index], role="user")
    dialogue = list[Turn]()
    call_ids = (call.id for turn in linked_turns for call in turn.calls or ())
    call_positions = {call_id: position for position, call_id in enumerate(call_ids)}
    for role, group in groupby(linked_turns, lambda turn: turn.role):
        if role == "tool":  # most templates show no ids, so results must have the order of their calls
            dialogue += sorted(group, key=lambda result: call_positions[result.call_id or ""])
        else:
            dialogue.append(merge_turns(list(group)))
    return dialogue


def _link_results(turns: Sequence[Turn]) -> list[Turn]:
    """Give every call an id, and every result the id and the name of its call.

    Ollama's clients send no ids, and OpenAI's no names. A result without a call, as in a history that the client has
    shortened, becomes the user's text.
    """
    linked_turns = list[Turn]()
    open_calls = list[tuple[str, ToolCall]]()  # each with the client's id
    for position, turn in enumerate(turns):
        if turn.calls:
            calls = [
                replace(call, id=_template_id(call.id, f"{position}.{index}")) for index, call in enumerate(turn.calls)
            ]
            if linked_turns and linked_turns[-1].role != "assistant":
                open_calls = [entry for entry in open_calls if entry[0]]
            open_calls += zip((call.id for call in turn.calls), calls, strict=True)
            del open_calls[:-CALLS_MAX]
            linked_turns.append(replace(turn, calls=tuple(calls)))
        elif turn.role != "tool":
            linked_turns.append(turn)
        elif call := _pop_call(open_calls, turn):
            linked_turns.append(replace(turn, call_id=call.id, name=call.name))
        else:
            linked_turns.append(results_turn([turn]))
    return linked_turns


def _pop_call(open_calls: list[tuple[str, ToolCall]], result: Turn) -> ToolCall | None:
    """Remove and return the first call that matches a result: by id if both have one, and otherwise by name."""
    for index, (call_id, call) in enumerate(open_calls):
        has_ids = call_id and result.call_id
        if call_id == result.call_id if has_ids else (result.name or call.name) == call.name:
            return open_calls.pop(index)[1]
    return None


def _template_id(call_id: str, position: str) -> str:
    """Return the client's own id, or else a short one that is the same in every request, for the prefix cache."""
    if 0 < len(call_id) <= TOOL_NAME_MAX_CHARS and not CALL_ID_PATTERN.fullmatch(call_id):
        return call_id
    return sha256((call_id or position).encode()).hexdigest()[:_CALL_ID_CHARS]
