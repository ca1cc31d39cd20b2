"""Determines how Ollama can separate thoughts and tool calls from the text of a model's answers."""

from __future__ import annotations

import re
from dataclasses import dataclass
from os.path import commonprefix

from .go_text import action, block, is_plain
from .layout import Layout
from .probes import MARK, ProbeRenderer, make_probe

_THOUGHT_TAGS = (("<think>", "</think>"), ("[THINK]", "[/THINK]"))
_XML_CALL = re.compile(r"<tool_call>\s*<function=\w+>\s*<parameter=")


@dataclass(frozen=True, slots=True)
class AnswerParsing:
    """The settings of Ollama's parsers for one model."""

    thought_tags: tuple[str, str] | None
    call_tag: str | None  # the text that begins a call with JSON arguments
    built_in_parser: str | None

    @property
    def hints(self) -> str:
        """Template code in the form from which Ollama reads the tags."""
        code = ""
        if self.thought_tags is not None:
            code += block("if true", action(".Thinking").join(self.thought_tags))
        if self.call_tag is not None:
            code += block("if .ToolCalls", f"{self.call_tag} ")
        return block("range .Messages", code)


def infer_parsing(
    renderer: ProbeRenderer, layout: Layout, template_source: str, *, has_learnt_to_think: bool
) -> AnswerParsing:
    """Find the tags around a thought and before a call."""
    thought_tags = _thought_tags(renderer, template_source)
    if thought_tags is None and has_learnt_to_think and not shows_thoughts(renderer):
        thought_tags = _THOUGHT_TAGS[0]  # The reasoning was part of the trained answers' text.
    if not layout.shows("name") or layout.tool_syntax is None:
        return AnswerParsing(thought_tags, None, None)
    call = _answer_text(renderer, "call")
    if _XML_CALL.search(call):
        # The parser for Qwen 3.5 takes everything up to </think> as a thought.
        opens_thought = (renderer.render(make_probe("user", think=True)) or "").rstrip().endswith("<think>")
        return AnswerParsing(thought_tags, None, "qwen3.5" if opens_thought else "qwen3-coder")
    before_name = MARK.split(call)[0]
    header = commonprefix([before_name, MARK.split(_answer_text(renderer, "text"))[0]])  # noqa: RUF071
    header = re.sub(r"[<\[][^>\]]*$", "", header)  # Two different tags may begin alike.
    opening = before_name.removeprefix(header).strip()
    tag = "{" if opening.startswith("{") else re.split(r"[{\n]", opening)[0].strip()
    is_parsed = layout.tool_syntax.arguments == "object" and is_plain(tag)
    return AnswerParsing(thought_tags, tag if is_parsed else None, None)


def shows_thoughts(renderer: ProbeRenderer) -> bool:
    """Return whether the template writes the reasoning of the last answer."""
    return MARK.findall(_answer_text(renderer, "thought+text")) != MARK.findall(_answer_text(renderer, "text"))


def _thought_tags(renderer: ProbeRenderer, template_source: str) -> tuple[str, str] | None:
    thought = _answer_text(renderer, "thought+text")
    if match := re.search(rf"(<([\w:]+)>)\s*{MARK.pattern}.*(</\2>)\s*{MARK.pattern}", thought, re.DOTALL):
        return match[1], match[3]
    return next((tags for tags in _THOUGHT_TAGS if any(tag in template_source for tag in tags)), None)


def _answer_text(renderer: ProbeRenderer, answer: str) -> str:
    """Return what follows the question in a conversation that ends with an answer of this shape."""
    probe = make_probe(f"user {answer}", think="thought" in answer)
    return (renderer.render(probe, prompted=False) or "").partition(probe.messages[0]["content"])[2]
