"""From a client's messages and options to a task: the same for every dialect."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ...executor.text.json_form import json_form
from ...executor.text.model import check_task
from ...protocol.errors import LocalError
from ...protocol.inference import InferTask, Turn
from ...protocol.limits.compute import PREDICT_MAX
from ..limits import ANSWER_TOKENS, STOP_WORD_MAX_CHARS, STOP_WORDS_MAX
from .sampling import SamplingOptions
from .tools import Tools, call_text, result_text

_TEXT_ALONE = "models on this network accept only text"
_CALLED = {
    "begun": "messages",
    "form": "tools",
    "num_predict": "max_tokens",
    "turns": "messages",
}
"""What askers call the fields of a task."""
Text = Annotated[str, Meta(extra_json_schema={"minLength": 1})]
"""`task_of` and `checked` say better than a type what is wrong with an empty one; `/openapi.json` has it from here."""
Content = str | list[dict[str, Any]] | None


class DialogueMessage(msgspec.Struct, kw_only=True):
    """One message of a dialogue, as OpenAI, Anthropic and Ollama write it."""

    role: Literal["system", "developer", "user", "assistant", "tool", "function"]
    content: Content = None
    images: list[str] | None = None
    tool_calls: list[ToolCall] | None = None
    function_call: Function | None = None  # OpenAI's older form of one call
    audio: dict[str, Any] | None = None
    refusal: str | None = None  # what the assistant said instead of a content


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

    def called(self, where: str) -> Function:
        """Raises LocalError if it names no tool."""
        if self.custom is not None:
            return Function(self.custom.name, {"input": self.custom.input})
        if self.function is None:
            raise LocalError("has a call without a function", field=f"{where}.tool_calls", fix="add name and arguments")
        return self.function


def turn_of(message: DialogueMessage, where: str) -> Turn:
    """Its text, for what it is."""
    text = text_of(message.content, f"{where}.content") or message.refusal or ""
    if message.images:
        raise LocalError("are not text", field=f"{where}.images", fix=_TEXT_ALONE)
    if message.audio:
        raise LocalError("is not text", field=f"{where}.audio", fix=_TEXT_ALONE)
    if message.role == "tool" or message.role == "function":
        return Turn("user", result_text(text))
    functions = [call.called(where) for call in message.tool_calls or ()] or filter(None, [message.function_call])
    calls = [call_text(function.name, function.arguments) for function in functions]
    role = "system" if message.role == "developer" else message.role
    return Turn(role, "\n".join(filter(None, [text, *calls])))


def text_of(content: object, where: str) -> str:
    """The text of a content, which may come in parts. LocalError for a picture or a sound."""
    if isinstance(content, str) or content is None:
        return content or ""
    texts = []
    for index, given in enumerate(content if isinstance(content, list) else [content]):
        part = given if isinstance(given, dict) else {}
        text = part.get("refusal" if part.get("type") == "refusal" else "text")
        if part.get("type") not in ("text", "input_text", "output_text", "refusal") or not isinstance(text, str):
            raise LocalError(f"{str(part.get('type'))[:64]!r} is not text", field=f"{where}[{index}]", fix=_TEXT_ALONE)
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
    """A dialogue whose last turn is to be answered. One of the assistant is how the answer begins; one of the system
    counts as asked by the user. Raises LocalError.
    """
    said = _joined(turns)
    begun = said.pop().text if said and said[-1].role == "assistant" else ""
    if not said or said[-1].role == "assistant":
        raise LocalError("contain no user prompt", field="messages", fix="end with a user message")
    said = tools.told([*said[:-1], Turn("user", said[-1].text)])
    first = next(index for index, turn in enumerate(said) if turn.role != "system")
    return checked(
        InferTask(
            prompts=(said[-1].text,),
            system="\n\n".join(turn.text for turn in said[:first]),
            turns=tuple(said[first:-1]),
            begun=begun,
            num_predict=tokens_of(tokens),
            form=tools.form,
            logprobs=logprobs,
            thinking=thinking,
            **sampling,
        )
    )


def _joined(turns: Sequence[Turn]) -> list[Turn]:
    """What one speaker said in a row is one turn, and the system speaks first and never again: the templates of many
    models know no other dialogues."""
    said = list[Turn]()
    for turn in turns:
        role = "user" if turn.role == "system" and said and said[-1].role != "system" else turn.role
        if said and said[-1].role == role:
            said[-1] = Turn(role, f"{said[-1].text}\n\n{turn.text}")
        else:
            said.append(Turn(role, turn.text))
    return said


def checked(task: InferTask, prompts: str = "messages") -> InferTask:
    """The same, within its bounds. Raises LocalError that names a field of the request; `prompts` is that of its
    prompts."""
    try:
        check_task(task)
    except LocalError as error:
        name = error.field.removeprefix("task.").partition("[")[0]
        raise LocalError(error.message, field=(_CALLED | {"prompts": prompts}).get(name, name), fix=error.fix) from None
    return task


def tokens_of(wished: int | None) -> int:
    """How long an answer may be. Who asks for more than PREDICT_MAX hears that the answer was cut; -1 is
    many servers' word for as many as there is room for."""
    return ANSWER_TOKENS if wished is None else PREDICT_MAX if wished == -1 else min(wished, PREDICT_MAX)


def stop_words(given: str | list[str] | None, field: str = "stop") -> tuple[str, ...]:
    """Texts before which an answer ends."""
    words = tuple(filter(None, [given] if isinstance(given, str) else given or ()))
    if len(words) > STOP_WORDS_MAX or any(len(word) > STOP_WORD_MAX_CHARS for word in words):
        fix = f"at most {STOP_WORDS_MAX}, of {STOP_WORD_MAX_CHARS} characters at most"
        raise LocalError("has too many stop sequences, or one that is too long", field=field, fix=fix)
    return words


def form_of(wished: object, field: str) -> str:
    """What OpenAI, Anthropic and Ollama write for an answer in JSON, as a schema; '' for a free text. Raises LocalError
    for what nobody could keep to."""
    form = _schema(wished, field)
    try:
        if form:
            json_form(form)
    except LocalError as error:
        where = error.field.removeprefix("task.form")
        raise LocalError(error.message, field=f"{field}{where}", fix=error.fix) from None
    return form


def _schema(wished: object, field: str) -> str:
    if not wished:
        return ""
    match wished if isinstance(wished, dict) else {"type": wished}:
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
