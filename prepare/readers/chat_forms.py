"""Parses the common layouts of chat datasets into the messages that chat templates expect. No tokenizer is used."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import chain
from typing import Any

from ...protocol.causes import shortened
from ..datasets.class_checks import HEADER_FIX, repeats_header
from .chat_masks import ConversationError as ConversationError
from .chat_masks import check_record_marks, take_weight
from .nested_cells import decode_cell

Message = dict[str, Any]

MESSAGE_COLUMNS = ("messages", "conversations", "conversation")
PAIR_COLUMNS = (
    ("prompt", "completion"),
    ("instruction", "output"),
    ("instruction", "response"),
    ("prompt", "response"),
    ("question", "answer"),
    ("input", "output"),
)
PREFERENCE_COLUMNS = (("chosen", "rejected"), ("preferred_output", "non_preferred_output"))  # TRL's, OpenAI's
PROMPT_COLUMNS = tuple(dict.fromkeys(prompt for prompt, _ in PAIR_COLUMNS))
ANSWER_COLUMNS = (*dict.fromkeys(answer for _, answer in PAIR_COLUMNS), *chain(*PREFERENCE_COLUMNS))
RECORD_COLUMNS = frozenset((*MESSAGE_COLUMNS, *PROMPT_COLUMNS, *ANSWER_COLUMNS, "text"))
CONTEXT_COLUMNS = ("input", "context")
SYSTEM_COLUMNS = ("system", "system_prompt")
EXTRA_COLUMNS = ("tools", "functions", "documents", "history", "chat_template_kwargs")  # Any layout may have these.
NOT_BESIDE_TEXT = frozenset(("label", "labels", "target", "summary", "system", *chain(*PAIR_COLUMNS)))
_MEDIA_COLUMNS = ("image", "images", "audio", "audios", "video", "videos")
_ROLES = {
    "system": "system", "developer": "developer", "user": "user", "human": "user",
    "assistant": "assistant", "gpt": "assistant", "model": "assistant", "function_call": "assistant",
    "tool": "tool", "function": "tool", "observation": "tool", "function_response": "tool", "ipython": "tool",
}  # fmt: skip
REASONING_KEYS = ("reasoning_content", "thinking", "reasoning")
_TEXT_PARTS = ("text", "input_text", "output_text")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_FORMAT_FIX = (
    'write {"messages": [{"role": "user", "content": "…"}, …]}, or name the columns prompt and completion, or text'
)


@dataclass(frozen=True, slots=True)
class ChatTranscript:
    """A parsed conversation, including which of its messages the loss covers."""

    messages: list[Message]
    answers: list[int]  # indices of the assistant's messages that are trained
    tools: list[dict[str, Any]]
    template_arguments: dict[str, Any]  # such as enable_thinking or documents
    is_completion: bool  # a plain prompt and completion, which a model without a chat template can learn too
    label: Any = None  # The value of the `label` column, which may mark a bad answer.


def has_messages(record: Any) -> bool:
    """Return whether a record is clearly a conversation, even without a tokenizer to suggest it."""
    if not isinstance(record, Mapping):
        return False
    values = [value for name, value in record.items() if str(name).lower() in MESSAGE_COLUMNS]
    return any(isinstance(value, list) and value and isinstance(value[0], Mapping | str) for value in values)


def filled_columns(record: Any) -> dict[str, Any]:
    """Return a record's non-null columns under lowercase names. Raises ConversationError."""
    if isinstance(record, list) and record and isinstance(record[0], Mapping):
        record = {"messages": record}
    if not isinstance(record, Mapping):
        raise ConversationError(" has no messages", _FORMAT_FIX)
    columns = {str(name).strip().lower(): value for name, value in record.items() if value is not None}
    if repeats_header(columns, columns.values()):
        raise ConversationError(" repeats the header", HEADER_FIX)
    return columns


def is_text(record: Any) -> bool:
    """Return whether a record is plain text. A `text` column next to a conversation is only a rendering of it."""
    names = filled_columns(record).keys()
    return "text" in names and names.isdisjoint(MESSAGE_COLUMNS) and not any(names >= {*pair} for pair in PAIR_COLUMNS)


def parse_text(record: Any) -> str:
    """Return a plain-text record's text. Raises ConversationError."""
    columns = filled_columns(record)
    _refuse_other_tasks(columns)
    text = _cell_text(columns.pop("text"), "text")
    if others := [name for name, value in columns.items() if name in NOT_BESIDE_TEXT and value not in ("", [])]:
        fix = "remove that column to learn the whole text, or name the two columns prompt and completion"
        raise ConversationError(f" is ambiguous: it has the columns text and {others[0]}", fix)
    if _SURROGATE.search(text):
        raise ConversationError(" has half of a surrogate pair, which is not a character", "remove it")
    return text


def parse_conversation(record: Any) -> ChatTranscript:
    """Parse a record in any supported layout. Raises ConversationError."""
    columns = filled_columns(record)
    _refuse_other_tasks(columns)
    raw, is_completion = _take_messages(columns)
    system = next((columns.pop(name) for name in SYSTEM_COLUMNS if columns.get(name)), None)
    parsed = [_parse_message(item, f": message {number}") for number, item in enumerate(raw, 1)]
    if (
        system is not None
        and (first := _parse_message({"role": "system", "content": system}, ": its system")) != parsed[0]
    ):
        if parsed[0][0]["role"] == "system":
            raise ConversationError(" has a system column and a different system message", "keep one of them")
        parsed.insert(0, first)
    answers = [index for index, (_, is_trained) in enumerate(parsed) if is_trained]
    if not answers:
        raise ConversationError(" has no answer to learn", "add an assistant's message whose weight is not 0")
    tools = [
        _parse_tool(item)
        for name in ("tools", "functions")
        for item in _parse_list(columns.pop(name, None), f": {name}")
    ]
    arguments = decode_cell(columns.pop("chat_template_kwargs", None) or {})
    if not isinstance(arguments, Mapping):
        raise ConversationError(": chat_template_kwargs is not an object", 'write {"enable_thinking": false}')
    if documents := _parse_list(columns.pop("documents", None), ": documents"):
        arguments = {**arguments, "documents": documents}
    messages = [message for message, _ in parsed]
    is_completion = is_completion and len(messages) == 2
    return ChatTranscript(messages, answers, tools, dict(arguments), is_completion, columns.get("label"))


def _refuse_other_tasks(columns: dict[str, Any]) -> None:
    check_record_marks(columns)
    for name in _MEDIA_COLUMNS:
        if name in columns and not (isinstance(columns[name], str | list) and not columns[name]):
            raise ConversationError(f" has the column {name}, and only text is supported", "remove it")


def _take_messages(columns: dict[str, Any]) -> tuple[list[Any], bool]:
    """Remove the dialogue's columns, and return its messages and whether it is a plain prompt and completion."""
    for name in MESSAGE_COLUMNS:
        if messages := _parse_list(columns.pop(name, None), f": {name}"):
            return messages, False
    pairs = [pair for pair in PAIR_COLUMNS if all(name in columns for name in pair)]
    # In a CSV file that mixes layouts, the columns of the other layouts are empty.
    names = min(pairs, key=lambda pair: sum(columns[name] == "" for name in pair), default=None)
    if names is None:
        detail = f", only {shortened(', '.join(columns), 120)}" if columns else ""
        raise ConversationError(f" has no messages{detail}", _FORMAT_FIX)
    prompt, completion = (columns.pop(name) for name in names)
    prompt_messages = as_messages(prompt)
    answer_messages = as_messages(completion)
    is_completion = names == PAIR_COLUMNS[0] and prompt_messages is None and answer_messages is None
    if prompt_messages is None:
        texts = [_cell_text(prompt, names[0])]
        texts += [_cell_text(columns.pop(name), name) for name in CONTEXT_COLUMNS if name in columns]
        prompt_messages = [{"role": "user", "content": "\n\n".join(filter(None, texts))}]
    if answer_messages is None:
        answer_messages = [{"role": "assistant", "content": _cell_text(completion, names[1])}]
    history = []
    for pair in _parse_list(columns.pop("history", None), ": history"):
        if not isinstance(pair, list | tuple) or len(pair) != 2:
            raise ConversationError(": history is not a list of pairs", 'write [["question", "answer"], …]')
        history += [{"role": "user", "content": pair[0]}, {"role": "assistant", "content": pair[1]}]
    return [*history, *({**item, "weight": 0} for item in prompt_messages), *answer_messages], is_completion


def as_messages(value: Any) -> list[Mapping[str, Any]] | None:
    """Return a prompt or completion as a list of messages, or None if it is anything else, such as a text."""
    value = [value] if isinstance(value, Mapping) else value
    if not isinstance(value, list) or not value:
        return None
    value = [decode_cell(item) for item in value]
    is_message = (isinstance(item, Mapping) and role_of(item) in _ROLES and len(item) > 1 for item in value)
    return value if all(is_message) else None


def begins_with_answer(messages: list[Mapping[str, Any]]) -> bool:
    """Return whether the first message is the assistant's."""
    return _ROLES.get(role_of(messages[0])) == "assistant"


def check_messages(value: Any, name: str) -> None:
    """Raise ConversationError for the first faulty message in the column `name`, if that holds any messages."""
    items = value if isinstance(value, list) else [value]
    if any(isinstance(item, Mapping) and item.keys() & {"role", "from", "content"} for item in items):
        for number, item in enumerate(items, 1):
            _parse_message(item, f": message {number} of {name}")


def _cell_text(value: Any, name: str) -> str:
    if type(value) is not int and not isinstance(value, str):
        check_messages(value, name)
        raise ConversationError(f": {name} is {type(value).__name__}", "write it as text")
    return str(value)


def role_of(message: Mapping[str, Any]) -> str:
    """Return a message's role in lowercase, before aliases such as "gpt" are resolved."""
    return str(message.get("role", message.get("from"))).strip().lower()


def _parse_message(raw: Any, location: str) -> tuple[Message, bool]:
    """Normalize a message, and return it with whether it is trained. Unknown keys are passed to the template."""
    raw = decode_cell(raw)
    items = raw.items() if isinstance(raw, Mapping) else ()
    message = {str(key).lower(): value for key, value in items if value is not None}
    raw_role = role_of(message)
    if raw_role not in _ROLES:
        invalid_role = str(message.get("role", message.get("from")))[:40]
        raise ConversationError(
            f"{location} has the role {invalid_role!r}", "a role is one of system, user, assistant, tool"
        )
    message.pop("from", None)
    role = _ROLES[raw_role]
    message["role"] = role
    content = message.pop("content" if "content" in message else "value", None)
    calls = _parse_list(message.pop("tool_calls", None), f"{location}: tool_calls")
    if "function_call" in message:
        calls.append(message.pop("function_call"))
    if raw_role == "function_call":
        call_data = decode_cell(content)
        content = None
        calls += call_data if isinstance(call_data, list) else [call_data]
    if calls and role != "assistant":
        raise ConversationError(f"{location} calls a tool, and is not the assistant's", "correct its role")
    if calls:
        message["tool_calls"] = [_parse_tool_call(call, location) for call in calls]
    if role == "tool" and not isinstance(content, str | None) and not _are_parts(content):
        content = json.dumps(content, ensure_ascii=False, default=str)
    message["content"] = None if content is None and calls else _content_text(content, location)
    if _SURROGATE.search(message["content"] or ""):
        raise ConversationError(f"{location} has half of a surrogate pair, which is not a character", "remove it")
    if not all(isinstance(message.get(key, ""), str) for key in REASONING_KEYS):
        raise ConversationError(f"{location} has reasoning that is not text", "write it as text")
    return message, take_weight(message, content, location)


def _are_parts(content: Any) -> bool:
    return (
        isinstance(content, list)
        and bool(content)
        and all(isinstance(part, Mapping) and "type" in part for part in content)
    )


def _content_text(content: Any, location: str) -> str:
    """Return a message's text. Parts are joined without a separator, as templates that accept parts do."""
    if isinstance(content, str):
        return content
    if not isinstance(content, list) or not all(isinstance(part, Mapping | str) for part in content):
        raise ConversationError(f"{location} has no text as its content", "write a text, or a list of text parts")
    for part in content:
        if isinstance(part, Mapping) and (
            part.get("type", "text") not in _TEXT_PARTS or not isinstance(part.get("text"), str)
        ):
            kind = str(part.get("type"))[:40]
            raise ConversationError(f"{location} has a part of type {kind!r} without text", "keep only text parts")
    return "".join(part if isinstance(part, str) else part["text"] for part in content)


def _parse_tool_call(raw: Any, location: str) -> dict[str, Any]:
    call = decode_cell(raw)
    if isinstance(call, Mapping) and "function" not in call:
        function_fields = {key: value for key, value in call.items() if key not in ("id", "type")}
        call = {**{key: call[key] for key in ("id",) if key in call}, "type": "function", "function": function_fields}
    function = call["function"] if isinstance(call, Mapping) else None
    if not isinstance(function, Mapping) or not isinstance(function.get("name"), str):
        raise ConversationError(f"{location} has a tool call without a name", 'write {"name": …, "arguments": {…}}')
    function = dict(function)
    arguments = function.pop("parameters", None) if "arguments" not in function else function["arguments"]
    arguments = {} if arguments in (None, "") else arguments
    if not isinstance(decode_cell(arguments, python_literals=False), Mapping):
        raise ConversationError(f"{location} has a tool call whose arguments are not a JSON object", "correct them")
    return {**call, "function": {**function, "arguments": arguments}}


def _parse_tool(raw: Any) -> dict[str, Any]:
    tool = decode_cell(raw)
    function = tool.get("function", tool) if isinstance(tool, Mapping) else None
    if not isinstance(function, Mapping) or not isinstance(function.get("name"), str):
        raise ConversationError(" has a tool without a name", 'write {"type": "function", "function": {"name": …}}')
    return dict(tool) if "function" in tool else {"type": "function", "function": dict(tool)}


def _parse_list(value: Any, location: str) -> list[Any]:
    if value is None or (isinstance(value, str) and not value.strip()):
        return []
    value = decode_cell(value)
    if not isinstance(value, list | tuple):
        raise ConversationError(f"{location} is not a list", "write it as a JSON array")
    return list(value)
