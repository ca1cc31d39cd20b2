"""Carries a worker's refusal of a prompt to its buyer, as the fields of an Answered."""

from __future__ import annotations

import re

from msgspec import UNSET, UnsetType

from ....protocol.causes import shortened
from ....protocol.errors import LocalError, PromptError
from ....protocol.messages.conversation import PromptRefusal

_PROMPT_FIELD = re.compile(r"task\.prompts\[([0-9]+)\]")


def encode_refusal(error: LocalError) -> tuple[str, PromptRefusal]:
    """Return the reason and the details that a worker sends."""
    match = _PROMPT_FIELD.fullmatch(error.field)
    refusal = PromptRefusal(
        fix=shortened(error.fix),
        index=int(match[1]) if match else None,
        is_too_long=isinstance(error, PromptError) and error.is_too_long,
        token_counts=error.token_counts if isinstance(error, PromptError) else None,
    )
    return (f"{error.field}: {error.message}" if error.field and not match else error.message), refusal


def decode_refusal(reason: str, refusal: PromptRefusal | UnsetType) -> PromptError:
    """Return the error that a buyer raises."""
    if refusal is UNSET:
        refusal = PromptRefusal(fix="", index=None, is_too_long=False, token_counts=None)
    return PromptError(
        reason,
        field="prompt",
        fix=refusal.fix or "change the prompt, or use another worker",
        is_too_long=refusal.is_too_long,
        token_counts=refusal.token_counts,
        index=refusal.index,
    )
