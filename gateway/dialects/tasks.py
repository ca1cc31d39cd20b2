"""Converts a client's messages and options to an inference task, in the same way for every API."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ...executor.text.grammar import check_schema
from ...executor.text.model import check_task
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask, Turn
from ...protocol.limits.compute import PREDICT_MAX
from ..limits import DEFAULT_MAX_TOKENS, STOP_WORD_MAX_CHARS, STOP_WORDS_MAX
from .sampling import SamplingOptions
from .tools import Tools, call_text, result_text

_TEXT_ONLY = "models on this network accept only text"
_REQUEST_FIELDS = {
    "begun": "messages",
    "form": "tools",
    "num_predict": "max_tokens",
    "turns": "messages",
}
"""Maps a task's field names to those of a request, for error messages."""
Text = Annotated[str, Meta(extra_json_schema={"minLength": 1})]
"""A non-empty string. The limit only appears in `/openapi.json`; `validate_task` enforces it with a clearer error."""
Content = str | list[dict[str, Any]] | None


class DialogueMessage(msgspec.Struct, kw_only=True):
    """One message of a dialogue, as OpenAI, Anthropic and Ollama write it."""

    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: Content = None
    images: list[str] | None = None
    tool_calls: list[ToolCall] | None = None
    function_call: Function | None = None  # OpenAI's older form of one call
    audio: dict[str, Any] | None = None
    refusal: str | None = None  # sent in place of `content` when the assistant refused


Messages = Annotated[list[DialogueMessage], Meta(extra_json_schema={"minItems": 1})]


class Function(msgspec.Struct):
    """The function of a tool call. OpenAI clients send the arguments as a JSON string, Ollama clients as an object."""

    name: str
    arguments: str | dict[str, Any] = ""


class CustomCall(msgspec.Struct):
    """A call of a tool that takes free text."""

    name: str
    input: str


class ToolCall(msgspec.Struct):
    """A tool call from an earlier response."""

    function: Function | None = None
    custom: CustomCall | None = None

    def as_function(self, where: str) -> Function:
        """Return the called function and its arguments. Raises LocalError if the call names no tool."""
        if self.custom is not None:
            return Function(self.custom.name, {"input": self.custom.input})
        if self.function is None:
            raise LocalError("has a call without a function", field=f"{where}.tool_calls", fix="add name and arguments")
        return self.function


def turn_of(message: DialogueMessage, where: str) -> Turn:
    """Convert a message to a turn, rendering tool calls and results as text. Raises LocalError for images or audio."""
    text = text_of(message.content, f"{where}.content") or message.refusal or ""
    if message.images:
        raise LocalError("are not text", field=f"{where}.images", fix=_TEXT_ONLY)
    if message.audio:
        raise LocalError("is not text", field=f"{where}.audio", fix=_TEXT_ONLY)
    if message.role == "tool" or message.role == "function":
        return Turn("user", result_text(text))
    functions = [call.as_function(where) for call in message.tool_calls or ()] or filter(None, [message.function_call])
    calls = [call_text(function.name, function.arguments) for function in functions]
    role = "system" if message.role == "developer" else message.role
    return Turn(role, "\n".join(filter(None, [text, *calls])))


def text_of(content: object, where: str) -> str:
    """Return the text of a message's content, which may be a list of parts. Raises LocalError for a non-text part."""
    if isinstance(content, str) or content is None:
        return content or ""
    texts = []
    for index, item in enumerate(content if isinstance(content, list) else [content]):
        part = item if isinstance(item, dict) else {}
        text = part.get("refusal" if part.get("type") == "refusal" else "text")
        if part.get("type") not in ("text", "input_text", "output_text", "refusal") or not isinstance(text, str):
            raise LocalError(f"{str(part.get('type'))[:64]!r} is not text", field=f"{where}[{index}]", fix=_TEXT_ONLY)
        texts.append(text)
    return "".join(texts)


def task_of(
    turns: Sequence[Turn],
    *,
    tokens: int | None = None,
    tools: Tools = Tools(),  # noqa: B008 - frozen
    sampling: SamplingOptions,
    logprobs: int | None = None,
    thinking: bool | UnsetType = UNSET,
) -> InferTask:
    """Build the task that responds to a dialogue.

    A final assistant turn prefills the response, and a final system turn is treated as the user's. Raises LocalError
    for an invalid dialogue.
    """
    dialogue = _merge_turns(turns)
    prefill = dialogue.pop().text if dialogue and dialogue[-1].role == "assistant" else ""
    if not dialogue or dialogue[-1].role == "assistant":
        raise LocalError("contain no user prompt", field="messages", fix="end with a user message")
    dialogue = tools.add_to_prompt([*dialogue[:-1], Turn("user", dialogue[-1].text)])
    system_turns = next(index for index, turn in enumerate(dialogue) if turn.role != "system")
    return validate_task(
        InferTask(
            prompts=(dialogue[-1].text,),
            system="\n\n".join(turn.text for turn in dialogue[:system_turns]),
            turns=tuple(dialogue[system_turns:-1]),
            begun=prefill,
            num_predict=output_token_limit(tokens),
            form=tools.schema,
            logprobs=logprobs,
            thinking=thinking,
            **sampling,
        )
    )


def _merge_turns(turns: Sequence[Turn]) -> list[Turn]:
    """Merge consecutive turns of one role, and turn system turns after the start into user turns.

    The chat templates of many models accept no other dialogues.
    """
    dialogue = list[Turn]()
    for turn in turns:
        role = "user" if turn.role == "system" and dialogue and dialogue[-1].role != "system" else turn.role
        if dialogue and dialogue[-1].role == role:
            dialogue[-1] = Turn(role, f"{dialogue[-1].text}\n\n{turn.text}")
        else:
            dialogue.append(Turn(role, turn.text))
    return dialogue


def validate_task(task: InferTask, prompt_field: str = "messages") -> InferTask:
    """Check the task's limits and return it.

    Raises a LocalError that names the field of the HTTP request. `prompt_field` is the request's name for the prompts.
    """
    try:
        check_task(task)
    except LocalError as error:
        name = error.field.removeprefix("task.").partition("[")[0]
        raise LocalError(
            error.message, field=(_REQUEST_FIELDS | {"prompts": prompt_field}).get(name, name), fix=error.fix
        ) from None
    return task


def output_token_limit(max_tokens: int | None) -> int:
    """Return the maximum number of output tokens for a request.

    Values above PREDICT_MAX are capped, and a response that reaches the cap is reported as truncated. As on many
    servers, -1 asks for the maximum.
    """
    if max_tokens is None:
        return DEFAULT_MAX_TOKENS
    return PREDICT_MAX if max_tokens == -1 else min(max_tokens, PREDICT_MAX)


def parse_stop_sequences(value: str | list[str] | None, field: str = "stop") -> tuple[str, ...]:
    """Return a request's non-empty stop sequences. Raises LocalError if they exceed the limits."""
    sequences = tuple(filter(None, [value] if isinstance(value, str) else value or ()))
    if len(sequences) > STOP_WORDS_MAX or any(len(sequence) > STOP_WORD_MAX_CHARS for sequence in sequences):
        fix = f"at most {STOP_WORDS_MAX}, of {STOP_WORD_MAX_CHARS} characters at most"
        raise LocalError("has too many stop sequences, or one that is too long", field=field, fix=fix)
    return sequences


def parse_output_schema(output_format: object, field: str) -> str:
    """Convert any API's structured output option to a JSON schema, or to '' for free text.

    Raises LocalError if constrained decoding does not support the schema.
    """
    schema = _schema(output_format, field)
    try:
        if schema:
            check_schema(schema)
    except LocalError as error:
        where = error.field.removeprefix("task.form")
        raise LocalError(error.message, field=f"{field}{where}", fix=error.fix) from None
    return schema


def _schema(output_format: object, field: str) -> str:
    if not output_format:
        return ""
    match output_format if isinstance(output_format, dict) else {"type": output_format}:
        case {"type": "text"}:
            return ""
        case {"type": "json" | "json_object"}:
            return '{"type": "object"}'
        case {"type": "json_schema", "json_schema": {"schema": dict() as schema}}:
            return msgspec.json.encode(schema).decode()
        case {"type": "json_schema", "schema": dict() as schema}:
            return msgspec.json.encode(schema).decode()
        case {"type": "json_schema", "json_schema": {"name": str(), **rest}} if rest.get("schema") is None:
            return '{"type": "object"}'
    raise LocalError("is not a supported structured output type", field=field, fix="text, json_object or json_schema")
