"""The usual forms of chat data, turned into the messages that chat templates take. No tokenizer is involved."""

from __future__ import annotations

import ast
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

Message = dict[str, Any]

MESSAGE_COLUMNS = ("messages", "conversations", "conversation")
_PAIR_COLUMNS = (
    ("prompt", "completion"),
    ("instruction", "output"),
    ("instruction", "response"),
    ("prompt", "response"),
    ("question", "answer"),
    ("input", "output"),
)
_CONTEXT_COLUMNS = ("input", "context")
_SYSTEM_COLUMNS = ("system", "system_prompt")
_NOT_BESIDE_TEXT = frozenset(("label", "labels", "target", "summary", "system", *chain(*_PAIR_COLUMNS)))
_MEDIA_COLUMNS = ("image", "images", "audio", "audios", "video", "videos")
_ROLES = {
    "system": "system", "developer": "developer", "user": "user", "human": "user",
    "assistant": "assistant", "gpt": "assistant", "model": "assistant", "function_call": "assistant",
    "tool": "tool", "function": "tool", "observation": "tool", "function_response": "tool", "ipython": "tool",
}  # fmt: skip
REASONING_KEYS = ("reasoning_content", "thinking", "reasoning")
_TEXT_PARTS = ("text", "input_text", "output_text")
_SURROGATE = re.compile(r"[\ud800-\udfff]")
_LITERAL_MAX_CHARS = 1 << 20  # Python's parser takes about a hundred times the memory of its input
_FORMS = 'write {"messages": [{"role": "user", "content": "…"}, …]}, or name the columns prompt and completion, or text'


@dataclass(frozen=True, slots=True)
class ChatTranscript:
    """Messages, and which of them the loss falls on."""

    messages: list[Message]
    answers: list[int]  # indices of the assistant's messages that are trained
    tools: list[dict[str, Any]]
    template_arguments: dict[str, Any]  # such as enable_thinking or documents
    is_completion: bool  # a plain prompt and completion, which a model without a chat template can learn too
    unused_columns: list[str]
    label: Any = None  # the column of that name, which may mark a bad answer


def has_messages(record: Any) -> bool:
    """Whether a record is a conversation beyond doubt, even if nobody gave a tokenizer."""
    if not isinstance(record, Mapping):
        return False
    found = [value for name, value in record.items() if str(name).lower() in MESSAGE_COLUMNS]
    return any(isinstance(value, list) and value and isinstance(value[0], Mapping | str) for value in found)


def columns_of(record: Any) -> dict[str, Any]:
    """Those that have a value, by their names in lower case. Raises ConversationError."""
    if isinstance(record, list) and record and isinstance(record[0], Mapping):
        record = {"messages": record}
    if not isinstance(record, Mapping):
        raise ConversationError(" has no messages", _FORMS)
    columns = {str(name).strip().lower(): value for name, value in record.items() if value is not None}
    if repeats_header(columns, columns.values()):
        raise ConversationError(" repeats the header", HEADER_FIX)
    return columns


def is_text(record: Any) -> bool:
    """Whether it is a plain text. Beside a whole conversation, the column text is only a rendering of it."""
    names = columns_of(record).keys()
    return "text" in names and names.isdisjoint(MESSAGE_COLUMNS) and not any(names >= {*one} for one in _PAIR_COLUMNS)


def parse_text(record: Any) -> tuple[str, list[str]]:
    """The text, and the columns that are not used. Raises ConversationError."""
    columns = columns_of(record)
    _refuse_other_tasks(columns)
    text = _cell(columns.pop("text"), "text")
    unused = _unused(columns)
    if others := [name for name in unused if name in _NOT_BESIDE_TEXT]:
        fix = "remove that column to learn the whole text, or name the two columns prompt and completion"
        raise ConversationError(f" is ambiguous: it has the columns text and {others[0]}", fix)
    if _SURROGATE.search(text):
        raise ConversationError(" has half of a surrogate pair, which is not a character", "remove it")
    return text, unused


def _unused(columns: Mapping[str, Any]) -> list[str]:
    return [name for name, value in columns.items() if not (isinstance(value, str | list) and not value)]


def parse_conversation(record: Any) -> ChatTranscript:
    """Raises ConversationError."""
    columns = columns_of(record)
    _refuse_other_tasks(columns)
    raw, is_completion = _take_messages(columns)
    system = next((columns.pop(name) for name in _SYSTEM_COLUMNS if columns.get(name)), None)
    parsed = [_message(one, f": message {number}") for number, one in enumerate(raw, 1)]
    if system is not None and (first := _message({"role": "system", "content": system}, ": its system")) != parsed[0]:
        if parsed[0][0]["role"] == "system":
            raise ConversationError(" has a system column and a different system message", "keep one of them")
        parsed.insert(0, first)
    answers = [index for index, (_, trained) in enumerate(parsed) if trained]
    if not answers:
        raise ConversationError(" has no answer to learn", "add an assistant's message whose weight is not 0")
    tools = [_tool(one) for name in ("tools", "functions") for one in _list(columns.pop(name, None), f": {name}")]
    arguments = decoded(columns.pop("chat_template_kwargs", None) or {})
    if not isinstance(arguments, Mapping):
        raise ConversationError(": chat_template_kwargs is not an object", 'write {"enable_thinking": false}')
    if documents := _list(columns.pop("documents", None), ": documents"):
        arguments = {**arguments, "documents": documents}
    messages = [message for message, _ in parsed]
    is_completion = is_completion and len(messages) == 2
    return ChatTranscript(
        messages, answers, tools, dict(arguments), is_completion, _unused(columns), columns.get("label")
    )


def _refuse_other_tasks(columns: dict[str, Any]) -> None:
    check_record_marks(columns)
    for name in _MEDIA_COLUMNS:
        if name in columns and not (isinstance(columns[name], str | list) and not columns[name]):
            raise ConversationError(f" has the column {name}, and only text is supported", "remove it")


def _take_messages(columns: dict[str, Any]) -> tuple[list[Any], bool]:
    """Remove the columns that hold the dialogue. Also tells whether it is a plain prompt and completion."""
    for name in MESSAGE_COLUMNS:
        if messages := _list(columns.pop(name, None), f": {name}"):
            return messages, False
    names = next((pair for pair in _PAIR_COLUMNS if all(name in columns for name in pair)), None)
    if names is None:
        found = f", only {shortened(', '.join(columns), 120)}" if columns else ""
        raise ConversationError(f" has no messages{found}", _FORMS)
    prompt, completion = (columns.pop(name) for name in names)
    asked = as_messages(prompt)
    answered = as_messages(completion)
    is_completion = names == _PAIR_COLUMNS[0] and asked is None and answered is None
    if asked is None:
        context = [columns.pop(name) for name in _CONTEXT_COLUMNS if name in columns]
        texts = [_cell(one, names[0]) for one in (prompt, *context)]
        asked = [{"role": "user", "content": "\n\n".join(filter(None, texts))}]
    if answered is None:
        answered = [{"role": "assistant", "content": _cell(completion, names[1])}]
    history = []
    for pair in _list(columns.pop("history", None), ": history"):
        if not isinstance(pair, list | tuple) or len(pair) != 2:
            raise ConversationError(": history is not a list of pairs", 'write [["question", "answer"], …]')
        history += [{"role": "user", "content": pair[0]}, {"role": "assistant", "content": pair[1]}]
    return [*history, *({**one, "weight": 0} for one in asked), *answered], is_completion


def as_messages(value: Any) -> list[Mapping[str, Any]] | None:
    """A conversational prompt or completion; None for plain text, which may well be other JSON."""
    value = decoded(value)
    value = [value] if isinstance(value, Mapping) else value
    if not isinstance(value, list) or not value:
        return None
    value = [decoded(one) for one in value]
    is_message = (isinstance(one, Mapping) and role_of(one) in _ROLES and len(one) > 1 for one in value)
    return value if all(is_message) else None


def _cell(value: Any, name: str) -> str:
    if type(value) is not int and not isinstance(value, str):
        raise ConversationError(f": {name} is {type(value).__name__}", "write it as text")
    return str(value)


def role_of(message: Mapping[str, Any]) -> str:
    """As the record spells it."""
    return str(message.get("role", message.get("from"))).strip().lower()


def _message(raw: Any, where: str) -> tuple[Message, bool]:
    """A message as templates take it, and whether it is trained. Keys that are not known here go to the template."""
    raw = decoded(raw)
    items = raw.items() if isinstance(raw, Mapping) else ()
    message = {str(key).lower(): value for key, value in items if value is not None}
    spelled = role_of(message)
    if spelled not in _ROLES:
        given = str(message.get("role", message.get("from")))[:40]
        raise ConversationError(f"{where} has the role {given!r}", "a role is one of system, user, assistant, tool")
    message.pop("from", None)
    role = message["role"] = _ROLES[spelled]
    content = message.pop("content" if "content" in message else "value", None)
    calls = _list(message.pop("tool_calls", None), f"{where}: tool_calls")
    if "function_call" in message:
        calls.append(message.pop("function_call"))
    if spelled == "function_call":
        called = decoded(content)
        content = None
        calls += called if isinstance(called, list) else [called]
    if calls and role != "assistant":
        raise ConversationError(f"{where} calls a tool, and is not the assistant's", "correct its role")
    if calls:
        message["tool_calls"] = [_tool_call(call, where) for call in calls]
    if role == "tool" and not isinstance(content, str | None) and not _are_parts(content):
        content = json.dumps(content, ensure_ascii=False, default=str)
    message["content"] = None if content is None and calls else _text(content, where)
    if _SURROGATE.search(message["content"] or ""):
        raise ConversationError(f"{where} has half of a surrogate pair, which is not a character", "remove it")
    if not all(isinstance(message.get(key, ""), str) for key in REASONING_KEYS):
        raise ConversationError(f"{where} has reasoning that is not text", "write it as text")
    return message, take_weight(message, content, where)


def _are_parts(content: Any) -> bool:
    return isinstance(content, list) and bool(content) and all(isinstance(p, Mapping) and "type" in p for p in content)


def _text(content: Any, where: str) -> str:
    """Parts are joined without a separator, as templates that take parts do."""
    if isinstance(content, str):
        return content
    if not isinstance(content, list) or not all(isinstance(part, Mapping | str) for part in content):
        raise ConversationError(f"{where} has no text as its content", "write a text, or a list of text parts")
    for part in content:
        if isinstance(part, Mapping) and (
            part.get("type", "text") not in _TEXT_PARTS or not isinstance(part.get("text"), str)
        ):
            kind = str(part.get("type"))[:40]
            raise ConversationError(f"{where} has a part of type {kind!r} without text", "keep only text parts")
    return "".join(part if isinstance(part, str) else part["text"] for part in content)


def _tool_call(raw: Any, where: str) -> dict[str, Any]:
    call = decoded(raw)
    if isinstance(call, Mapping) and "function" not in call:
        bare = {key: value for key, value in call.items() if key not in ("id", "type")}
        call = {**{key: call[key] for key in ("id",) if key in call}, "type": "function", "function": bare}
    function = call["function"] if isinstance(call, Mapping) else None
    if not isinstance(function, Mapping) or not isinstance(function.get("name"), str):
        raise ConversationError(f"{where} has a tool call without a name", 'write {"name": …, "arguments": {…}}')
    function = dict(function)
    arguments = function.pop("parameters", None) if "arguments" not in function else function["arguments"]
    arguments = {} if arguments in (None, "") else arguments
    if not isinstance(decoded(arguments, python_literals=False), Mapping):
        raise ConversationError(f"{where} has a tool call whose arguments are not a JSON object", "correct them")
    return {**call, "function": {**function, "arguments": arguments}}


def _tool(raw: Any) -> dict[str, Any]:
    tool = decoded(raw)
    function = tool.get("function", tool) if isinstance(tool, Mapping) else None
    if not isinstance(function, Mapping) or not isinstance(function.get("name"), str):
        raise ConversationError(" has a tool without a name", 'write {"type": "function", "function": {"name": …}}')
    return dict(tool) if "function" in tool else {"type": "function", "function": dict(tool)}


def _list(value: Any, where: str) -> list[Any]:
    if value is None or (isinstance(value, str) and not value.strip()):
        return []
    value = decoded(value)
    if not isinstance(value, list | tuple):
        raise ConversationError(f"{where} is not a list", "write it as a JSON array")
    return list(value)


def decoded(value: Any, *, python_literals: bool = True) -> Any:
    """Tables store lists and objects as JSON text, and pandas writes them as Python literals."""
    if not isinstance(value, str) or not value.lstrip().startswith(("[", "{")):
        return value
    try:
        return json.loads(value)
    except (ValueError, RecursionError):
        if (
            not python_literals
            or len(value) > _LITERAL_MAX_CHARS
            or not value.lstrip().startswith(("[{'", "{'", "[['"))
        ):
            return value
    try:
        return ast.literal_eval(value.strip())
    except (ValueError, TypeError, SyntaxError, RecursionError, MemoryError):
        return value
