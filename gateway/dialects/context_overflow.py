"""Reports a context overflow with the phrases that clients look for.

Clients shorten a dialogue or fall back to a larger model only when they recognise the error. LangChain and Anthropic's
clients match "prompt is too long", and LiteLLM matches "is longer than the model's context length".
"""

from __future__ import annotations

import re

from ...protocol.errors import CyxError, LocalError

CODE = "context_length_exceeded"
_PROMPT_FIELD = re.compile(r"(prompt|messages|system|input)(\[\d+\])?")
_OVERFLOW = re.compile(
    r"context of the model is"  # torch and llama.cpp
    r"|context[ _](length|size|window)|maximum model length|max_model_len|too large to process"  # model servers
    r"|^has \d+ bytes|^Expected `(str|array)` of length <=|too long for a node",  # the limits of a task
    re.IGNORECASE,
)
_COUNTS = re.compile(r"has (\d+) tokens.*context of the model is (\d+)")


def is_context_overflow(error: CyxError) -> bool:
    """Return whether `error` says that the prompt is too long.

    A worker's refusal arrives as text, and each model server words it differently.
    """
    return isinstance(error, LocalError) and bool(
        _PROMPT_FIELD.fullmatch(error.field) and _OVERFLOW.search(error.message)
    )


def client_message(error: CyxError) -> str:
    """Return the error's message for a client, with the well-known phrases added for a context overflow."""
    if not is_context_overflow(error):
        return str(error)
    counts = ""
    if match := _COUNTS.search(str(error)):
        tokens, context = map(int, match.groups())
        counts = f": {tokens} tokens > {min(context, tokens - 1)} maximum"  # the answer needs one token
    return f"prompt is too long{counts}. The input is longer than the model's context length. {error}"
