"""Builds test conversations whose texts can be recognised in a prompt, and renders them as training does."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import count
from typing import Any

from .....prepare.readers.chat_forms import REASONING_KEYS, ChatTranscript
from .....prepare.readers.chat_template import ChatEncoder
from .....prepare.readers.reasoning import THINKING_SWITCHES
from ..templates import Template

MARK = re.compile(r"zqj\d{3}jqz")  # It has nine characters, as Mistral requires of a call's id.


@dataclass(frozen=True, slots=True)
class Probe:
    """A test conversation, and whether the model is asked to think about it."""

    messages: list[dict[str, Any]]
    tools: list[dict[str, Any]]
    think: bool


def make_probe(shape: str, *, tools: bool = False, think: bool = False, padding: str = "") -> Probe:
    """Build a conversation with one message for each word of `shape`.

    The words are `system`, `user`, `tool`, and an assistant's parts joined by `+`: `thought`, `text`, `call` and
    `bare_call`, which has no arguments. `padding` precedes each text, and follows it in reverse.
    """
    marks = (f"zqj{number:03}jqz" for number in count())

    def text() -> str:
        return f"{padding}{next(marks)} \"<é> & 'b'\"\n\n {next(marks)}{padding[::-1]}"

    messages = []
    for word in shape.split():
        parts = word.split("+")
        message: dict[str, Any]
        if word in ("system", "user"):
            message = {"role": word, "content": text()}
        elif word == "tool":
            message = {"role": word, "content": text(), "name": next(marks), "tool_call_id": next(marks)}
        else:
            message = {"role": "assistant", "content": text() if "text" in parts else ""}
        if "thought" in parts:
            message |= dict.fromkeys(REASONING_KEYS, text())
        if calls := [_call(marks, has_arguments=part == "call") for part in parts if part.endswith("call")]:
            message["tool_calls"] = calls
        messages.append(message)
    return Probe(messages, [_tool(marks), _tool(marks)] if tools else [], think)


def _call(marks: Iterator[str], *, has_arguments: bool) -> dict[str, Any]:
    values = [f'{next(marks)} "é"', True, [next(marks), {"a": 1}], 1234.5, next(marks)] if has_arguments else []
    function = {"name": next(marks), "arguments": {next(marks): value for value in values}}
    return {"id": next(marks), "type": "function", "function": function}


def _tool(marks: Iterator[str]) -> dict[str, Any]:
    name = next(marks)
    properties = {name: {"type": "string", "description": f"{next(marks)} <é>"}}
    parameters = {"type": "object", "properties": properties, "required": [name]}
    return {"type": "function", "function": {"name": next(marks), "description": next(marks), "parameters": parameters}}


class ProbeRenderer:
    """Renders test conversations with a tokenizer's chat template.

    `arguments` are the template's variables in training. Unless `may_think`, a request to think is ignored.
    """

    def __init__(self, tokenizer: Any, arguments: Mapping[str, Any], *, may_think: bool) -> None:
        self._tokenizer = tokenizer
        self._arguments = dict(arguments)
        self._may_think = may_think
        self._encoder = ChatEncoder(tokenizer)
        self._bos = Template(tokenizer).bos

    @cached_property
    def thinking_switch(self) -> str | None:
        """The variable that turns thinking on and off, if the template has one."""
        messages = make_probe("user").messages
        for name in THINKING_SWITCHES:
            if self._apply(messages, {name: True}) != self._apply(messages, {name: False}):
                return name
        return None

    @property
    def follows_think(self) -> bool:
        """Whether the prompt depends on a request's `think`."""
        return self._may_think and self.thinking_switch is not None

    @property
    def thinks_by_default(self) -> bool:
        """Whether transformers gives the prompt for thinking when the caller does not choose."""
        probe = make_probe("user", think=True)
        return self.render(probe) == self._apply(probe.messages, {})

    def render(self, probe: Probe, *, prompted: bool = True) -> str | None:
        """Return a conversation's text without the BOS token, or None if the template rejects the conversation."""
        messages = self._encoder.adapt_calls(ChatTranscript(probe.messages, [], [], {}, False))[0].messages
        if not self._has_system_role and [message["role"] for message in messages[:2]] == ["system", "user"]:
            # Like llama.cpp, put the system prompt at the start of the first user message.
            content = f"{messages[0]['content']}\n\n{messages[1]['content']}"
            messages = [{"role": "user", "content": content}, *messages[2:]]
        arguments: dict[str, Any] = {"tools": probe.tools or None, "add_generation_prompt": prompted}
        if self._may_think and self.thinking_switch is not None:
            arguments[self.thinking_switch] = probe.think
        return self._apply(messages, arguments)

    @cached_property
    def _has_system_role(self) -> bool:
        messages = make_probe("system user").messages
        return MARK.findall(messages[0]["content"])[0] in (self._apply(messages, {}) or "")

    def _apply(self, messages: list[dict[str, Any]], arguments: dict[str, Any]) -> str | None:
        arguments = self._arguments | {"add_generation_prompt": True, "tokenize": False} | arguments
        try:
            text: str = self._tokenizer.apply_chat_template(messages, **arguments)
        except Exception:  # A Jinja template can raise any exception.
            return None
        return text.removeprefix(self._bos)
