"""Infers how a chat template lays out a prompt, by rendering test conversations.

A prompt is a sequence of slots, such as a question or the name of a called tool, with fixed text between them. Whether
a slot is shown, and which text precedes it, may depend on the previous slot and on a few conditions. If two test
conversations disagree about that, the template cannot be reproduced for conversations of their kind.

Templates order some values differently, so these have several slots (`system`, `system_2`), of which they use one.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise, product
from typing import Any, Literal, NamedTuple

from ..templates import NoChatFormat
from .probes import MARK, Probe, ProbeRenderer, make_probe

Trim = Literal["none", "newlines", "spaces"]
_PADDING = "\n\t"
_PADDING_LEFT_BY: dict[Trim, str] = {"none": _PADDING, "newlines": "\t", "spaces": ""}
_TEXT_CALL_SHAPES = ("user text tool", "user text tool tool text user", "user text tool text user text tool")
_ALWAYS_SHOWN = ("question", "later_system", "value")


class Conditions(NamedTuple):
    """What the text before a slot may depend on, in order of likelihood."""

    think: bool
    has_tools: bool
    has_system: bool
    is_current_turn: bool  # No question follows the message.
    has_calls: bool
    is_last_answer: bool
    ends_with_result: bool
    has_one_question: bool


class Placement(NamedTuple):
    """The text before a slot, and the whitespace that is removed from each side of its value."""

    prefix: str
    left: Trim = "none"
    right: Trim = "none"


@dataclass(frozen=True, slots=True)
class ToolSyntax:
    """How a template writes tools, the arguments of calls, and results."""

    indent: int | None = None  # of a tool's JSON
    function_only: bool = False  # A tool lacks its outer object.
    # Arguments are one JSON object, or pairs of key and value. A value is JSON, except for the named types.
    arguments: Literal["object", "pairs", "pairs_plain_strings", "pairs_plain_scalars"] = "object"
    quotes_results: bool = False

    def tool_text(self, tool: dict[str, Any]) -> str:
        """Return a tool's definition as the template writes it."""
        definition = tool.get("function", tool) if self.function_only else tool
        return json.dumps(definition, indent=self.indent, ensure_ascii=False)

    def value_text(self, value: object) -> str:
        """Return an argument's value as the template writes it."""
        is_plain_string = self.arguments == "pairs_plain_strings" and isinstance(value, str)
        is_plain_scalar = self.arguments == "pairs_plain_scalars" and not isinstance(value, dict | list)
        return str(value) if is_plain_string or is_plain_scalar else json.dumps(value, ensure_ascii=False)


Placements = dict[tuple[str, str, Conditions], Placement | None]
"""Each slot's placement, by slot, previous slot and conditions. None means that the slot is not shown."""


@dataclass(slots=True)
class Layout:
    """What has been inferred about a chat template."""

    placements: Placements = field(default_factory=dict)
    tool_syntax: ToolSyntax | None = None  # It is None if the template has no tools, or they cannot be reproduced.
    unsupported: list[str] = field(default_factory=list)  # the kinds of conversation that cannot be reproduced

    def shows(self, slot: str, after: str | None = None) -> bool:
        """Return whether a slot is ever shown, optionally directly after another."""
        return any(
            name == slot and after in (None, previous) and placement is not None
            for (name, previous, _), placement in self.placements.items()
        )


TOOLS = "tools"
THOUGHTS = "reasoning in earlier answers"
LATER_SYSTEM = "a system message after the first message"
GREETING = "an answer before the first question"
PARALLEL_CALLS = "several calls in one answer"
REPEATED_CALLS = "calls in several answers"
TEXT_WITH_CALLS = "text or reasoning beside a call"
TEXT_CALLS = "a tool's result after a call that is written as text"
INTERRUPTED_CALLS = "a question directly after a tool's result"


def infer_layout(renderer: ProbeRenderer) -> Layout:
    """Infer a template's layout. Raises NoChatFormat if not even plain conversations can be reproduced."""
    layout = Layout()
    plain_shapes = ["user" + " text user" * rounds for rounds in range(5)]
    if not _learn(layout, renderer, plain_shapes):
        raise NoChatFormat("its chat template drops or changes messages, or adds text that depends on them")
    if not layout.shows("question") or not layout.shows("answer"):
        raise NoChatFormat("its chat template fails or drops messages")
    has_tools, has_calls = _tool_support(renderer)
    if has_tools or has_calls:
        call_shapes = [*_one_call_shapes("call"), *_one_call_shapes("bare_call")] if has_calls else []
        for syntax in _tool_syntaxes():
            layout.tool_syntax = syntax
            if _learn(layout, renderer, call_shapes + plain_shapes):
                break
        else:
            layout.tool_syntax = None
            layout.unsupported.append(TOOLS)
    for kind, shapes in _optional_shapes(with_calls=layout.shows("name")).items():
        if not _learn(layout, renderer, shapes):
            layout.unsupported.append(kind)
    if TOOLS not in layout.unsupported and not _learn(layout, renderer, _TEXT_CALL_SHAPES):
        layout.unsupported.append(TEXT_CALLS)
    return layout


def _tool_support(renderer: ProbeRenderer) -> tuple[bool, bool]:
    """Return whether the template writes the definitions of tools, and whether it writes calls."""
    probe = make_probe("user call tool", tools=True)
    text = renderer.render(probe) or renderer.render(replace(probe, messages=probe.messages[:1])) or ""
    return probe.tools[0]["function"]["name"] in text, probe.messages[1]["tool_calls"][0]["function"]["name"] in text


def _tool_syntaxes() -> Iterator[ToolSyntax]:
    for arguments in ("object", "pairs_plain_strings", "pairs_plain_scalars", "pairs"):
        for function_only, indent, quotes_results in product((False, True), (None, 4, 2), (False, True)):
            yield ToolSyntax(indent, function_only, arguments, quotes_results)


def _one_call_shapes(answer: str) -> list[str]:
    exchange = answer + " tool" * answer.count("call")
    return [
        f"user {exchange}",
        f"user text user {exchange}",
        f"user {exchange} text user",
        f"user text user text user {exchange}",
    ]


def _optional_shapes(*, with_calls: bool) -> dict[str, list[str]]:
    shapes = {
        THOUGHTS: ["user" + " thought+text user" * rounds for rounds in (1, 3)],
        LATER_SYSTEM: ["user text system user", "user text system user text system user text user"],
        GREETING: ["text user", "text user text user"],
    }
    if not with_calls:
        return shapes
    shapes[THOUGHTS] += ["user thought+text user call tool", "user call tool thought+text user"]
    mixed_answers = ("text+call", "thought+call", "thought+text+call")
    return shapes | {
        PARALLEL_CALLS: _one_call_shapes("call+bare_call+call"),
        TEXT_WITH_CALLS: [shape for answer in mixed_answers for shape in _one_call_shapes(answer)],
        INTERRUPTED_CALLS: ["user call tool user", "user call tool user text user"],
        REPEATED_CALLS: [
            f"user {f'{answer} tool ' * 3}{ending}"
            for answer in ("call", *mixed_answers)
            for ending in ("", "text user", f"text user {answer} tool {answer} tool")
        ],
    }


def _learn(layout: Layout, renderer: ProbeRenderer, shapes: Sequence[str]) -> bool:
    """Add what conversations of these shapes show to `layout`. If they contradict it, add nothing and return False."""
    placements = dict(layout.placements)
    tool_options = (True, False) if layout.tool_syntax else (False,)
    think_options = (True, False) if renderer.follows_think else (False,)
    for shape, system, tools, think in product(shapes, ("", "system "), tool_options, think_options):
        probe = make_probe(system + shape, tools=tools, think=think)
        if (text := renderer.render(probe)) is None:
            continue  # Such a conversation cannot have been trained either.
        slots = list(_slots(probe, layout.tool_syntax or ToolSyntax()))
        if (observed := _locate(slots, text)) is None:
            return False
        padded_text = renderer.render(make_probe(system + shape, tools=tools, think=think, padding=_PADDING))
        _add_trimming(observed, slots, padded_text or text)
        previous = "start"
        for slot, placement in zip(slots, observed, strict=True):
            if placements.setdefault((slot.name, previous, slot.conditions), placement) != placement:
                return False
            if placement is not None:
                previous = slot.name
    layout.placements = placements
    return True


class _Slot(NamedTuple):
    name: str
    value: str
    conditions: Conditions


def _slots(probe: Probe, syntax: ToolSyntax) -> Iterator[_Slot]:
    """Yield a conversation's slots. The generated Go template visits them in the same order."""
    roles = [message["role"] for message in probe.messages]
    last_index = {role: index for index, role in enumerate(roles)}
    system = [probe.messages[0]["content"]] if roles[0] == "system" else []
    tools = [syntax.tool_text(tool) for tool in probe.tools]
    outside = Conditions(
        think=probe.think,
        has_tools=bool(tools),
        has_system=bool(system),
        is_current_turn=False,
        has_calls=False,
        is_last_answer=False,
        ends_with_result=roles[-1] == "tool",
        has_one_question=roles.count("user") == 1,
    )
    for name, values in (("system", system), ("tool", tools), ("system_2", system)):
        yield from (_Slot(name, value, outside) for value in values)
    for index, message in list(enumerate(probe.messages))[len(system) :]:
        conditions = outside._replace(
            is_current_turn=index >= last_index["user"],
            has_calls="tool_calls" in message,
            is_last_answer=index == last_index.get("assistant"),
        )
        if index == last_index["user"]:
            for name, values in (("tool_2", tools), ("system_3", system)):
                yield from (_Slot(name, value, conditions) for value in values)
        yield from (_Slot(name, value, conditions) for name, value in _message_values(message, syntax))
    yield _Slot("end", "", outside)


def _message_values(message: dict[str, Any], syntax: ToolSyntax) -> Iterator[tuple[str, str]]:
    content = message["content"]
    if message["role"] == "tool":
        yield "result_id", message["tool_call_id"]
        yield "result_name", message["name"]
        yield "result", json.dumps(content, ensure_ascii=False) if syntax.quotes_results else content
        yield "result_id_2", message["tool_call_id"]
        return
    if "thinking" in message:
        yield "thought", message["thinking"]
    if content:
        yield {"system": "later_system", "user": "question", "assistant": "answer"}[message["role"]], content
    for call in message.get("tool_calls", ()):
        arguments = call["function"]["arguments"]
        yield "name", call["function"]["name"]
        yield "call_id", call["id"]
        if syntax.arguments == "object":
            yield "arguments", syntax.value_text(arguments)
        else:
            for key, value in arguments.items():
                yield "key", key
                yield "value", syntax.value_text(value)
        yield "call_id_2", call["id"]


def _locate(slots: list[_Slot], text: str) -> list[Placement | None] | None:
    """Find each slot in a prompt. Returns None if the prompt has a text in another place or form."""
    placements: list[Placement | None] = []
    position = 0
    for slot in slots:
        start = text.find(slot.value, position) if slot.value else len(text)
        if start >= 0 and not MARK.search(text, position, start):
            placements.append(Placement(text[position:start]))
            position = start + len(slot.value)
        elif slot.name in (*_ALWAYS_SHOWN, "end"):
            return None
        else:
            placements.append(None)
    return placements


def _add_trimming(placements: list[Placement | None], slots: list[_Slot], padded_text: str) -> None:
    """Record which whitespace the template removes, given the prompt of the same conversation with padded texts."""
    visible_slots = [(index, placement) for index, placement in enumerate(placements) if placement is not None]
    for (index, placement), (_, following) in pairwise(visible_slots):
        before, value, after = padded_text.partition(slots[index].value)
        if value and "\n\n" in value:  # Only the texts of messages have a blank line.
            rests = _PADDING_LEFT_BY.items()
            left = [trim for trim, rest in rests if before.endswith(placement.prefix + rest)]
            right = [trim for trim, rest in rests if after.startswith(rest[::-1] + following.prefix)]
            if left and right:
                placements[index] = Placement(placement.prefix, left[0], right[0])
