"""Prepares a model's Jinja chat template so that llama.cpp renders it as Transformers does.

Unlike Transformers, the server always defines `enable_thinking` and `date_string`, which hides a template's own
defaults. Its `strftime_now` reads the clock, so a juror could get another prompt than the worker. A preamble undoes
both. It does nothing while the server analyses the template to derive its parsers.

A template sees the date, but the time is always 00:00, so that jurors render the same prompt. If a template rejects the
order of the roles, consecutive messages of one role are joined. Tools are described in the system prompt if the
template has no format for them, or if the request also has a JSON schema.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from .....protocol.errors import LocalError
from .....protocol.inference import InferTask, Turn

_PREAMBLE = (
    "{% if cyxnode is defined %}"
    "{% set enable_thinking = cyxnode.thinking %}"
    "{% set date_string = cyxnode.absent %}"
    "{% set datetime = cyxnode.datetime %}"
    "{% macro strftime_now(format) %}"
    "{% set result = namespace(text=format) %}"
    "{% for pair in cyxnode.date %}{% set result.text = result.text.replace(pair[0], pair[1]) %}{% endfor %}"
    "{{ result.text }}"
    "{% endmacro %}"
    "{% endif %}\n"
)
_DATE_DIRECTIVES = ("%-d", "%-m", *(f"%{letter}" for letter in "aAbBcdDeFHIjmMpRSTuwxXyYzZ"))
_TEXTS_ONLY = "{% for message in messages %}{{ '' if loop.first else '\\n\\n' }}{{ message.content }}{% endfor %}"


@dataclass(frozen=True, slots=True)
class ReasoningTags:
    """The markup around a model's reasoning."""

    start: str
    end: str
    before_answer: str = ""


_REASONING_TAGS = (
    ReasoningTags("<think>", "</think>"),
    ReasoningTags("[THINK]", "[/THINK]"),
    ReasoningTags("<|channel>thought", "<channel|>"),
    ReasoningTags("<|channel|>analysis<|message|>", "<|end|><|start|>assistant", "<|channel|>final<|message|>"),
)


def reasoning_tags(template: str) -> ReasoningTags | None:
    """Return the reasoning markup that a chat template uses, or None if it has none that is known."""
    return next((tags for tags in _REASONING_TAGS if tags.start in template), None)


def prepare_template(template: str, tool_template: str = "") -> str:
    """Return the template for the server. A model without one reads the texts alone, separated by blank lines."""
    if template and tool_template:
        branches = [text.removesuffix("\n") + "{{ '' }}" for text in (tool_template, template)]
        template = "{% if tools %}\n" + "{% else %}\n".join(branches) + "{% endif %}"
    return _PREAMBLE + (template or tool_template or _TEXTS_ONLY)


def supports_tools(template: str) -> bool:
    """Return whether a template renders both tools and their calls. Otherwise the server would drop them silently."""
    return bool(re.search(r"\{[{%][^{}]{0,200}\btools\b", template)) and "tool_calls" in template


def template_arguments(task: InferTask) -> dict[str, Any]:
    """Return the `chat_template_kwargs` of a task. Raises LocalError for a date that does not exist."""
    try:
        date = datetime.date.fromisoformat(task.date) if task.date else datetime.date.today()
    except ValueError:
        raise LocalError("is not a date", field="task.date", fix="write it as YYYY-MM-DD") from None
    settings = {
        "date": [[directive, date.strftime(directive)] for directive in _DATE_DIRECTIVES],
        "datetime": date.strftime("%b %d %Y"),
    }
    effort = {"reasoning_effort": task.effort} if task.effort else {}
    if task.thinking is msgspec.UNSET:
        return {"cyxnode": settings, **effort}
    return {"cyxnode": {**settings, "thinking": task.thinking}, "enable_thinking": task.thinking, **effort}


def alternating_turns(dialogue: Sequence[Turn]) -> list[Turn]:
    """Rearrange a dialogue for a strict template: one system turn, and then user and assistant in alternation."""
    turns = list[Turn]()
    for turn in sorted(dialogue, key=lambda turn: turn.role != "system"):
        previous = turns[-1] if turns else None
        if turn.role == "assistant" and (previous is None or previous.role == "system"):
            turns += [Turn("user", ""), turn]
        elif previous and previous == Turn(turn.role, previous.text) and turn.role != "tool" and not turn.images:
            turns[-1] = msgspec.structs.replace(turn, text=f"{previous.text}\n\n{turn.text}")
        else:
            turns.append(turn)
    return turns
