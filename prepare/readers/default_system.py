"""Makes a system message the default of a chat template, which is how a fine-tuning applies `--system`.

The template travels with the adapter, so a chat, an export and a continued run all prompt the model as in training.
The records stay as they are stored, so the keys of their prompts do not depend on the message.
"""

from __future__ import annotations

import re
from typing import Any

from ...protocol.errors import LocalError
from .chat_rendering import EMPTY_CONVERSATION, MARK, QUESTION, ChatRenderer

SYSTEM_ROLES = ("system", "developer")
_BEFORE = (
    "{% if messages and messages[0]['role'] not in ['system', 'developer'] %}"
    "{% set messages = [{'role': 'system', 'content': \""
)
_AFTER = '"}] + messages %}{% endif %}\n'  # `trim_blocks` removes the line break.
_STATEMENT = re.compile(rf'{re.escape(_BEFORE)}((?:[^"\\]|\\[\\"nr])*){re.escape(_AFTER)}')
_ESCAPES = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r"}  # Jinja and llama.cpp both read these.
_UNESCAPES = {escape: character for character, escape in _ESCAPES.items()}


def set_default_system(tokenizer: Any, system: str) -> None:
    """Replace the default system message of a tokenizer's templates. Raises LocalError if they would not show it."""
    if system.encode(errors="replace").decode() != system:
        raise LocalError("is not valid Unicode", field="system", fix="write it in UTF-8")
    templates = tokenizer.chat_template
    if not _shows_system(tokenizer, templates):
        fix = "leave it out and begin each prompt with that text, or give a chat template with a system role"
        raise LocalError("cannot be used, since the model has no template for system messages", field="system", fix=fix)
    tokenizer.chat_template = _with_system(templates, system)


def split_default_system(template: str) -> tuple[str, str]:
    """Return the system message that a fine-tuning has added to a template, or "", and the template without it."""
    if (match := _STATEMENT.search(template)) is None:
        return "", template
    system = re.sub(r"\\.", lambda escape: _UNESCAPES[escape[0]], match[1])
    return system, template[: match.start()] + template[match.end() :]


def _shows_system(tokenizer: Any, templates: str | dict[str, str] | None) -> bool:
    if not templates:
        return False
    tokenizer.chat_template = _with_system(templates, MARK)
    return MARK in ChatRenderer(tokenizer).probe(EMPTY_CONVERSATION, [QUESTION], prompted=True)


def _with_system(templates: str | dict[str, str], system: str) -> Any:
    if isinstance(templates, dict):
        return {name: _with_system(template, system) for name, template in templates.items()}
    literal = "".join(_ESCAPES.get(character, character) for character in system)
    return _BEFORE + literal + _AFTER + split_default_system(templates)[1]
