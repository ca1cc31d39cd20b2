"""Generates Ollama's Modelfile for a GGUF file, and says where Ollama will differ from training."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from typing import Any

from .....executor.families import find_family
from .....prepare.readers.prompting import Prompting
from ..templates import NoChatFormat
from .go_template import go_template
from .go_text import is_plain
from .layout import TOOLS, Layout, infer_layout
from .parsing import AnswerParsing, infer_parsing, shows_thoughts
from .probes import ProbeRenderer, make_probe
from .trained_tools import recognisable_tools

# Nothing is known about an adapter without a record, so it may use all that its template offers.
_UNKNOWN_PROMPTING = Prompting(thinks=True, answers_directly=True, calls_tools=True)
# `ollama create` gives these GGUF architectures a built-in renderer (ollama/ollama, server/create.go).
_BUILT_IN_RENDERERS = ("gemma4", "nemotron_h")
_RENDERER_NOTE = (
    "Ollama ignores the TEMPLATE of a {family} model and applies its own, which may differ from training, "
    "and turns thinking on unless a request has think=false"
)


def modelfile_for(
    gguf_name: str, tokenizer: Any, stops: Sequence[str], prompting: Prompting | None = None, model_type: str = ""
) -> tuple[str | None, list[str]]:
    """Return the Modelfile for a GGUF file in the same folder, if there can be one, and notes for the user.

    `gguf_name` must satisfy `is_plain`.
    """
    prompting = prompting or _UNKNOWN_PROMPTING
    notes: list[str] = []
    try:
        if tokenizer.chat_template:
            lines, notes = _chat_lines(tokenizer, prompting)
        elif not prompting.uses_template:
            lines = ['TEMPLATE """{{ .Prompt }}"""']
        else:
            raise NoChatFormat("the model has no chat template")
    except NoChatFormat as reason:
        return None, [f"no Modelfile is written, because {reason}; Ollama needs a TEMPLATE from you"]
    lines += [f'PARAMETER stop "{stop}"' for stop in stops if is_plain(stop)]
    text = "\n".join([f'FROM "./{gguf_name}"', *lines, ""])
    family = find_family(model_type)
    return text, [_RENDERER_NOTE.format(family=family.title)] if family.gguf in _BUILT_IN_RENDERERS else notes


def _chat_lines(tokenizer: Any, prompting: Prompting) -> tuple[list[str], list[str]]:
    # Ollama turns `think` on unless a request says otherwise, and a template cannot tell that from a request for it.
    may_think = prompting.thinks or not prompting.uses_template
    renderer = ProbeRenderer(tokenizer, prompting.template_arguments, may_think=may_think)
    source = str(tokenizer.chat_template)
    layout = infer_layout(renderer)
    parsing = infer_parsing(
        renderer, layout, source, has_learnt_to_think=prompting.thinks and prompting is not _UNKNOWN_PROMPTING
    )
    template = go_template(layout, list(recognisable_tools(prompting.tools)), parsing.hints)
    lines = [f'TEMPLATE """{template}"""']
    if parsing.built_in_parser is not None:
        lines.append(f"PARSER {parsing.built_in_parser}")
    # The template has the default too, so one that a Modelfile cannot quote is not lost.
    if is_plain((system := _default_system_prompt(renderer)).replace("\n", " ")):
        lines.append(f'SYSTEM """{system}"""')
    notes = [*_tool_notes(layout, parsing, prompting), *_thinking_notes(renderer, parsing, prompting)]
    if kinds := [kind for kind in layout.unsupported if kind != TOOLS]:
        notes.append(f"Ollama's prompt differs from the chat template's in conversations with {', or '.join(kinds)}")
    if "strftime_now" in source:
        notes.append("if the chat template writes today's date, Ollama keeps the date of this export")
    if not prompting.uses_template:
        notes.append("the adapter was trained on plain text; for such prompts, call /api/generate with raw=true")
    return lines, notes


def _default_system_prompt(renderer: ProbeRenderer) -> str:
    """Return the system prompt that has the same effect as none, or ""."""

    def render(system: str | None, tools: bool = False, think: bool = False) -> str:
        probe = make_probe("user text user", tools=tools, think=think)
        if system is not None:
            probe.messages.insert(0, {"role": "system", "content": system})
        return renderer.render(probe) or ""

    before, _, after = render("\0").partition("\0")
    default = render(None).removeprefix(before).removesuffix(after)
    options = product((False, True), repeat=2)
    return default if all(render(default, *option) == render(None, *option) for option in options) else ""


def _tool_notes(layout: Layout, parsing: AnswerParsing, prompting: Prompting) -> Iterator[str]:
    if TOOLS in layout.unsupported:
        yield "Ollama will refuse tools, because a Modelfile cannot write them as this chat template does"
    if layout.tool_syntax is None:
        return
    if parsing.call_tag is None and parsing.built_in_parser is None:
        yield "Ollama cannot parse this model's tool calls, so they arrive as text"
    if prompting.tools:
        yield (
            f"the Modelfile holds the definitions of trained tools ({len(prompting.tools)}); Ollama reorders the keys "
            "of other tools and of earlier calls' arguments, and drops schema keys such as default"
        )
    elif prompting.calls_tools:
        yield (
            "Ollama reorders the keys of tools and of earlier calls' arguments, and drops schema keys such as default, "
            "so a prompt with tools can differ from training"
        )


def _thinking_notes(renderer: ProbeRenderer, parsing: AnswerParsing, prompting: Prompting) -> Iterator[str]:
    if parsing.thought_tags is None:
        if prompting.thinks and (renderer.follows_think or shows_thoughts(renderer)):
            yield "Ollama cannot separate this model's reasoning from its answers, and will refuse think=true"
    elif renderer.thinking_switch is None:
        if prompting.thinks:
            yield "think=false does not change this model's prompt, so any reasoning then arrives in the answer"
    elif not renderer.follows_think:
        yield "no trained answer has reasoning, so Ollama prompts as in training whatever a request's think says"
    elif not renderer.thinks_by_default:
        yield "unlike transformers, Ollama turns this model's thinking on unless a request has think=false"
