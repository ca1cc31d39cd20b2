"""Reads a peer's refusal, which arrives as one line of text."""

from __future__ import annotations

import re
from typing import TYPE_CHECKING

from ..errors import NotReady, PromptError, Refusal
from ..members.enrolment import INVITE_REVOKED

if TYPE_CHECKING:
    from ..messages.deal import Opinion

_FIX = re.compile(r"(?s)(.*?) \(fix: (.+)\)")
_PROMPT_INDEX = re.compile(r"(?s)task\.prompts\[([0-9]{1,9})\]: (.*)")
_TOKEN_COUNTS = re.compile(r"has ([0-9]+) tokens.*context of the model is ([0-9]+)")
_OVERFLOW = re.compile(
    r"context of the model is"  # torch and llama.cpp
    r"|context[ _](length|size|window)|maximum model length|max_model_len|too large to process",  # model servers
    re.IGNORECASE,
)


def decode_refusal(text: str, *, peer: bytes = b"") -> Refusal:
    """Return the error that a refusal's wire form, `str(refusal)`, stands for."""
    if text.startswith(NotReady.WIRE_CODE):
        return NotReady(text.removeprefix(NotReady.WIRE_CODE), peer=peer)
    return Refusal(text, peer=peer)


def is_postponed(opinion: Opinion) -> bool:
    """Return whether a juror will verify the claim once its device is free."""
    return opinion.status == "unavailable" and opinion.reason.startswith(NotReady.WIRE_CODE)


def sent_fix(reason: str) -> str:
    """Return the fix at the end of a reason that a peer has sent, or an empty string."""
    match = _FIX.fullmatch(reason)
    return match[2] if match else ""


def prompt_refusal(reason: str) -> PromptError:
    """Return the error for a prompt that a worker has refused."""
    match = _FIX.fullmatch(reason)
    message, fix = match.groups() if match else (reason, "change the prompt, or use another worker")
    error = PromptError(message, field="prompt", fix=fix, is_too_long=bool(_OVERFLOW.search(reason)))
    if match := _PROMPT_INDEX.fullmatch(message):
        error.index = int(match[1])
        error.problem = match[2]
    if match := _TOKEN_COUNTS.search(message):
        error.token_counts = int(match[1]), int(match[2])
    return error


def is_invite_revoked(refusal: Refusal) -> bool:
    return INVITE_REVOKED in str(refusal)


def refuser_version(refusal: Refusal) -> int | None:
    """Return the protocol version of a peer that refused with a VersionMismatch, or None for other refusals."""
    match = re.search(r" reached a node of protocol version ([0-9]{1,5}):", str(refusal))
    return int(match[1]) if match else None


def may_be_version_1(refusal: Refusal) -> bool:
    """Return whether this is how a node of protocol 1 responds to any envelope of a later version."""
    return str(refusal) == "internal error"
