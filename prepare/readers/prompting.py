"""Records how a model was prompted in training, so that inference can do the same. This module needs no torch."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import msgspec

PROMPTING_FILE = "prompting.json"
_TOOLS_MAX = 64
_TOOLS_MAX_CHARS = 64_000


class Prompting(msgspec.Struct, frozen=True):
    """A summary of the training examples, which an adapter keeps in PROMPTING_FILE."""

    uses_template: bool = True  # This is False if all examples were plain text.
    thinks: bool = False  # Some trained answer has reasoning.
    answers_directly: bool = False  # Some trained answer has no reasoning.
    calls_tools: bool = False  # Some conversation has tools or tool calls.
    template_arguments: dict[str, Any] = {}  # The variables that the chat template got for every conversation.
    stop_tokens: tuple[str, ...] = ()  # The tokens that end the trained answers.
    tools: tuple[dict[str, Any], ...] = ()  # The first distinct tool definitions, as the chat template got them.

    def combined_with(self, other: Prompting) -> Prompting:
        """Return the summary of both sets of examples."""
        arguments = self.template_arguments if self.uses_template else other.template_arguments
        if other.uses_template:
            arguments = dict(item for item in arguments.items() if item in other.template_arguments.items())
        return Prompting(
            uses_template=self.uses_template or other.uses_template,
            thinks=self.thinks or other.thinks,
            answers_directly=self.answers_directly or other.answers_directly,
            calls_tools=self.calls_tools or other.calls_tools,
            template_arguments=arguments,
            stop_tokens=tuple(dict.fromkeys((*self.stop_tokens, *other.stop_tokens))),
            tools=_with_new_tools(self.tools, other.tools),
        )


def _with_new_tools(known: tuple[dict[str, Any], ...], tools: tuple[dict[str, Any], ...]) -> tuple[dict[str, Any], ...]:
    for tool in tools:
        if len(known) < _TOOLS_MAX and tool not in known and len(repr((*known, tool))) <= _TOOLS_MAX_CHARS:
            known = (*known, tool)
    return known


def with_defaults(template: str, arguments: Mapping[str, Any]) -> str:
    """Return a chat template in which the variables that a caller leaves out have the values of `arguments`."""
    # Transformers renders with `trim_blocks`, which removes the line break after each of these lines.
    lines = [
        f"{{% set {name} = {name} if {name} is defined else {_jinja_literal(value)} %}}\n"
        for name, value in arguments.items()
        if name.isidentifier() and name in template
    ]
    return "".join(lines) + template


def _jinja_literal(value: Any) -> str:
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_jinja_literal(key)}: {_jinja_literal(item)}" for key, item in value.items()) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(map(_jinja_literal, value)) + "]"
    return "none" if value is None else json.dumps(value, ensure_ascii=False, default=str)
