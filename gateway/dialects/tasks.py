"""Converts a client's messages and options to an inference task, in the same way for every API."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec
import trio
from msgspec import UNSET, Meta, UnsetType, structs
from starlette.types import Scope

from ...extensions.serving.router.output_limit import NO_LIMIT
from ...extensions.serving.text.grammar import check_schema
from ...protocol.errors import LocalError
from ...protocol.inference import Effort, InferTask, Turn
from ...protocol.language_model import check_task
from ...protocol.limits.compute import STOP_SEQUENCE_MAX_CHARS, STOP_SEQUENCES_MAX
from ...protocol.token_ids import TOKEN_ID_MAX, write_token_ids
from ...protocol.tool_text import call_text
from .dialogue import normalize_dialogue
from .notices import note_ignored
from .sampling import SamplingOptions
from .tools import Tools

_REQUEST_FIELDS = {
    "begun": "messages",
    "form": "response_format",
    "num_predict": "max_tokens",
    "turns": "messages",
}
"""Maps a task's field names to those of a request, for error messages."""
Text = Annotated[str, Meta(extra_json_schema={"minLength": 1})]
"""A non-empty string. The limit only appears in `/openapi.json`; `validate_task` enforces it with a clearer error."""
TokenId = Annotated[int, Meta(ge=0, le=TOKEN_ID_MAX)]
_LIST_SCHEMAS = [{"items": {"type": kind, "minItems": 1}} for kind in ("string", "integer", "array")]
Prompts = (
    Text
    | Annotated[list[Text | TokenId | list[TokenId]], Meta(extra_json_schema={"minItems": 1, "anyOf": _LIST_SCHEMAS})]
)
"""A text, a list of token ids, or a list of several prompts of one of these kinds."""


def task_of(
    turns: Sequence[Turn],
    *,
    tokens: int | None = None,
    tools: Tools = Tools(),  # noqa: B008 - frozen
    output_schema: str = "",
    sampling: SamplingOptions,
    logprobs: int | None = None,
    thinking: bool | UnsetType = UNSET,
    effort: Effort | UnsetType = UNSET,
) -> InferTask:
    """Build the task that responds to a dialogue.

    A final assistant turn prefills the response, and a final system turn is treated as the user's. Raises LocalError
    for an invalid dialogue.
    """
    dialogue = normalize_dialogue(turns)
    prefill = dialogue.pop() if dialogue and dialogue[-1].role == "assistant" else Turn("assistant", "")
    if not dialogue:
        raise LocalError("contain no user prompt", field="messages", fix="end with a user message")
    if dialogue[-1].role == "system":
        dialogue[-1] = Turn("user", dialogue[-1].text)
    system = dialogue.pop(0).text if dialogue[0].role == "system" else ""
    task = InferTask(
        prompts=("",),
        system=system,
        begun="\n".join(filter(None, (prefill.text, *map(call_text, prefill.calls or ())))),
        num_predict=output_token_limit(tokens),
        form="" if tools.required else output_schema,
        logprobs=logprobs,
        thinking=thinking,
        effort=effort,
        tools=tools.definitions or UNSET,
        tool_choice="required" if tools.required else UNSET,
        single_call=tools.single or UNSET,
        **sampling,
    )
    return validate_task(task.with_dialogue(dialogue))


def validate_task(task: InferTask, prompt_field: str = "messages") -> InferTask:
    """Check the task's limits and return it.

    Raises a LocalError that names the field of the HTTP request. `prompt_field` is the request's name for the prompts.
    """
    try:
        check_task(task)
    except LocalError as error:
        name = error.field.removeprefix("task.").partition("[")[0]
        raise error.for_field((_REQUEST_FIELDS | {"prompts": prompt_field}).get(name, name)) from None
    return task


def output_token_limit(max_tokens: int | None) -> int:
    """Return the maximum number of output tokens for a request.

    As on many servers, -1 is the same as no limit. The router lowers it to what the model and the budgets allow.
    """
    return NO_LIMIT if max_tokens is None or max_tokens == -1 else min(max_tokens, NO_LIMIT)


def parse_prompts(value: Prompts, field: str) -> tuple[tuple[str, ...], bool]:
    """Return one or several prompts as a task carries them, and whether they are token ids. Raises LocalError."""
    items = [value] if isinstance(value, str) else value
    texts = [item for item in items if isinstance(item, str)]
    tokens = [item for item in items if isinstance(item, int)]
    token_lists = [item for item in items if isinstance(item, list)]
    if len(items) not in (len(texts), len(tokens), len(token_lists)):
        raise LocalError("mixes texts, token ids or lists of them", field=field, fix="send only one of these")
    return tuple(texts or map(write_token_ids, [tokens] if tokens else token_lists)), not texts


def with_stop_sequences(task: InferTask, value: str | list[str] | None, field: str = "stop") -> InferTask:
    """Return the task with a request's non-empty stop sequences. Raises LocalError if they exceed the limits."""
    sequences = tuple(filter(None, [value] if isinstance(value, str) else value or ()))
    if len(sequences) > STOP_SEQUENCES_MAX or any(len(sequence) > STOP_SEQUENCE_MAX_CHARS for sequence in sequences):
        fix = f"at most {STOP_SEQUENCES_MAX}, of {STOP_SEQUENCE_MAX_CHARS} characters at most"
        raise LocalError("has too many stop sequences, or one that is too long", field=field, fix=fix)
    return structs.replace(task, stop=sequences or UNSET)


async def parse_output_schema(output_format: object, field: str, scope: Scope | None = None) -> str:
    """Convert any API's structured output option to a JSON schema, or to '' for free text.

    Raises LocalError if constrained decoding does not support the schema. Such a schema beside `json_object` is only
    noted as ignored in the request's `scope`.
    """
    schema = _schema(output_format, field)
    try:
        if schema:
            await trio.to_thread.run_sync(check_schema, schema)
    except LocalError as error:
        if scope is not None and isinstance(output_format, dict) and output_format["type"] != "json_schema":
            note_ignored(scope, [f"{field}.schema"])
            return _schema("json", field)
        where = error.field.removeprefix("task.form")
        raise LocalError(error.message, field=f"{field}{where}", fix=error.fix) from None
    return schema


def _schema(output_format: object, field: str) -> str:
    if not output_format:
        return ""
    match output_format if isinstance(output_format, dict) else {"type": output_format}:
        case {"type": "text"}:
            return ""
        case {"type": "json" | "json_object", "schema": dict() as schema} if schema:
            return msgspec.json.encode(schema).decode()
        case {"type": "json" | "json_object"}:
            return '{"type": "object"}'
        case {"type": "json_schema", "json_schema": {"schema": dict() as schema}}:
            return msgspec.json.encode(schema).decode()
        case {"type": "json_schema", "schema": dict() as schema}:
            return msgspec.json.encode(schema).decode()
        case {"type": "json_schema", "json_schema": {"name": str(), **rest}} if rest.get("schema") is None:
            return '{"type": "object"}'
    raise LocalError("is not a supported structured output type", field=field, fix="text, json_object or json_schema")
