"""Tool calling as plain text, for chat templates and model servers that do not support tools.

It uses the format that most open models were trained on: a list in the system prompt, and each call as JSON between two
tags. If the task requires a call, constrained decoding guarantees one. Otherwise it depends on the model.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import groupby
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import replace

from .chat_messages import tool_definition
from .errors import LocalError
from .inference import CallDelta, Image, InferTask, ToolCall, Turn, merge_turns
from .json_text import is_json_object
from .limits.compute import CALLS_MAX, SCHEMA_MAX_BYTES

_OPEN = "<tool_call>"
_CLOSE = "</tool_call>"
_TAGGED_REASONING = re.compile(r"\s*<think>.*?</think>", re.DOTALL)  # some model servers put it before JSON
_TOOLS_PROMPT = """\
You may call one or more functions to assist with the user query.

You are provided with function signatures within <tools></tools> XML tags:
<tools>
{tools}
</tools>

For each function call, return a json object with function name and arguments within <tool_call></tool_call> XML tags:
<tool_call>
{{"name": <function-name>, "arguments": <args-json-object>}}
</tool_call>"""
_CALL_REQUIRED_PROMPT = """\
Call a function now: answer with a json object of its name and arguments, and with nothing else."""
_CALL_OR_JSON_PROMPT = """\
Answer with json and nothing else: either the name and arguments of a function to call, or what the user asked for."""


def needs_text_tools(task: InferTask) -> bool:
    """Return whether a task needs the text form even where tools are supported.

    llama.cpp and Ollama cannot let a model choose between a call and structured output. They also reject an earlier
    call whose arguments are not a JSON object, such as one that was cut off.
    """
    if task.tools and task.form:
        return True
    return not all(is_json_object(call.arguments) for turn in task.turns for call in turn.calls or ())


def task_with_text_tools(task: InferTask, check_schema: Callable[[str], object] | None) -> InferTask:
    """Return a task that has its tools, calls and results as text. `ToolTextParser` reads the response to it.

    `check_schema` raises LocalError for a schema that constrained decoding does not support. In that case, or if it is
    None, the arguments of a required call may be any object.
    """
    if not task.uses_tools:
        return task
    has_one_prompt = len(task.prompts) == 1
    turns = _text_turns(replace(task, system="").dialogue(0) if has_one_prompt else task.turns)
    text_task = replace(task, tools=UNSET, tool_choice=UNSET, single_call=UNSET)
    if task.tools and not task.system and turns and turns[0].role == "system":
        turns[0] = Turn("system", f"{turns[0].text}\n\n{_instructions(task)}")
    elif task.tools:
        text_task = replace(text_task, system="\n\n".join(filter(None, (task.system, _instructions(task)))))
    if _is_constrained(task):
        text_task = replace(text_task, form=_supported_schema(task, check_schema))
    return text_task.with_dialogue(turns) if has_one_prompt else replace(text_task, turns=tuple(turns))


class _GeneratedCall(msgspec.Struct):
    name: str
    arguments: dict[str, Any]


class ToolTextParser:
    """Splits a streamed response into text and calls. The result does not depend on how the text was chunked.

    A response without a valid call keeps its text. Only further calls may follow a call: anything else is dropped and
    sets `overrun`, upon which the generation can be stopped.
    """

    def __init__(self, task: InferTask) -> None:
        """`task` is the original task, which still has its tools."""
        self._names = {tool.name for tool in task.tools or ()}
        self._is_constrained = _is_constrained(task)
        self._calls_max = 1 if task.single_call else CALLS_MAX
        self._call_count = 0
        self._buffer = ""
        self.overrun = False

    def feed(self, text: str, last: bool = False) -> tuple[str, tuple[CallDelta, ...]]:
        """Add generated text, and return the text and the whole calls that are now certain."""
        if not self._names:
            return text, ()
        if self.overrun:
            return "", ()
        self._buffer += text
        if self._is_constrained:
            if not last:
                return "", ()
            reasoning = match[0] if (match := _TAGGED_REASONING.match(self._buffer)) else ""
            call = self._parse(self._buffer.removeprefix(reasoning))
            return (reasoning, (call,)) if call else (self._buffer, ())
        visible_text = "" if self._call_count else self._take_text()
        calls = list[CallDelta]()
        while remainder := self._buffer.lstrip():
            may_be_call = _OPEN.startswith(remainder[: len(_OPEN)]) and self._call_count < self._calls_max
            body, close_tag, following_text = remainder[len(_OPEN) :].partition(_CLOSE)
            if may_be_call and not (close_tag or last):
                break
            if may_be_call and (call := self._parse(body)):
                calls.append(call)
                self._buffer = following_text
            elif self._call_count:
                self.overrun = True
                break
            else:
                self._names = set()
                return visible_text + self._buffer, ()
        return visible_text + (self._buffer if last and not self._call_count else ""), tuple(calls)

    def _take_text(self) -> str:
        """Remove and return the buffered text that precedes any opening tag and the white space before it."""
        text, open_tag, _ = self._buffer.partition(_OPEN)
        if not open_tag and (start := text.rfind("<")) >= 0 and _OPEN.startswith(text[start:]):
            text = text[:start]
        text = text.rstrip()
        self._buffer = self._buffer[len(text) :]
        return text

    def _parse(self, text: str) -> CallDelta | None:
        try:
            call = msgspec.json.decode(text, type=_GeneratedCall)
            arguments = msgspec.json.encode(call.arguments).decode()
        except (msgspec.MsgspecError, RecursionError):
            return None
        if call.name not in self._names:
            return None
        self._call_count += 1
        return CallDelta(self._call_count - 1, call.name, arguments)


def _is_constrained(task: InferTask) -> bool:
    """Return whether there are tools and the whole response is constrained to JSON: a call, or structured output."""
    return bool(task.tools and (task.tool_choice or task.form))


def _instructions(task: InferTask) -> str:
    definitions = (msgspec.json.encode(tool_definition(tool)).decode() for tool in task.tools or ())
    text = _TOOLS_PROMPT.format(tools="\n".join(definitions))
    if task.tool_choice:
        return f"{text}\n\n{_CALL_REQUIRED_PROMPT}"
    return f"{text}\n\n{_CALL_OR_JSON_PROMPT}" if task.form else text


def _text_turns(turns: Sequence[Turn]) -> list[Turn]:
    """Write calls and results into the turns' texts. Results join the user's turn, so that roles alternate."""
    text_turns = list[Turn]()
    for is_result, group in groupby(turns, lambda turn: turn.role == "tool"):
        if is_result:
            text_turns.append(results_turn(list(group)))
            continue
        for turn in group:
            text = "\n".join(filter(None, (turn.text, *map(call_text, turn.calls or ()))))
            text_turns.append(replace(turn, text=text, calls=UNSET))
    return [merge_turns(list(group)) for _, group in groupby(text_turns, lambda turn: turn.role)]


def results_turn(results: Sequence[Turn]) -> Turn:
    """Render the results of calls as one turn of the user."""
    text = ""
    images = list[Image]()
    for result in results:
        text += "<tool_response>\n"
        images += [replace(image, offset=len(text) + image.offset) for image in result.images or ()]
        text += f"{result.text}\n</tool_response>\n"
    return Turn("user", text.rstrip(), images=tuple(images) or UNSET)


def call_text(call: ToolCall) -> str:
    """Render an earlier call as the model would have written it. Arguments that are not JSON stay verbatim."""
    try:
        arguments = msgspec.json.format(call.arguments or "{}", indent=-1)
    except (msgspec.MsgspecError, RecursionError):
        arguments = call.arguments
    text = msgspec.json.encode({"name": call.name, "arguments": msgspec.Raw(arguments)}).decode()
    return f"{_OPEN}\n{text}\n{_CLOSE}"


def _supported_schema(task: InferTask, check_schema: Callable[[str], object] | None) -> str:
    schema = _response_schema(task, any_arguments=False)
    if check_schema is not None and len(schema.encode()) <= SCHEMA_MAX_BYTES:
        with suppress(LocalError):
            check_schema(schema)
            return schema
    return _response_schema(task, any_arguments=True)


def _response_schema(task: InferTask, *, any_arguments: bool) -> str:
    """Return a schema that matches a call of any tool or, unless a call is required, the task's output schema.

    The definitions of the output schema are copied to the root, where its references point.
    """
    schemas: list[Any] = [
        {
            "type": "object",
            "properties": {
                "name": {"const": tool.name},
                "arguments": {"type": "object"} if any_arguments else msgspec.json.decode(tool.parameters),
            },
            "required": ["name", "arguments"],
            "additionalProperties": False,
        }
        for tool in task.tools or ()
    ]
    if task.tool_choice:
        return msgspec.json.encode({"anyOf": schemas}).decode()
    output_schema = msgspec.json.decode(task.form)
    definitions = {name: output_schema[name] for name in ("$defs", "definitions") if name in output_schema}
    return msgspec.json.encode({**definitions, "anyOf": [*schemas, output_schema]}).decode()
