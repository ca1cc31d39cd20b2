"""Reports a context overflow with the phrases that clients look for.

Clients shorten a dialogue or fall back to a larger model only when they recognise the error. LangChain and Anthropic's
clients match "prompt is too long", and LiteLLM matches "is longer than the model's context length".
"""

from __future__ import annotations

import re

from ...protocol.errors import CyxError, LocalError, PromptError

CODE = "context_length_exceeded"
_PROMPT_FIELD = re.compile(r"(prompt|messages|system|input)(\[\d+\])?")
_TOO_LONG = "has more than its limit"


def is_context_overflow(error: CyxError) -> bool:
    """Return whether `error` says that the prompt is too long."""
    if not isinstance(error, LocalError) or not _PROMPT_FIELD.fullmatch(error.field):
        return False
    return error.is_too_long if isinstance(error, PromptError) else error.message.startswith(_TOO_LONG)


def client_message(error: CyxError) -> str:
    """Return the error's message for a client, with the well-known phrases added for a context overflow."""
    if not is_context_overflow(error):
        return str(error)
    counts = ""
    if isinstance(error, PromptError) and error.token_counts is not None:
        tokens, context = error.token_counts
        counts = f": {tokens} tokens > {min(context, tokens - 1)} maximum"  # the answer needs one token
    return f"prompt is too long{counts}. The input is longer than the model's context length. {error}"
