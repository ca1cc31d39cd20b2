"""The result of an inference job that was sold as a conversation: one signed response for each prompt."""

from __future__ import annotations

import msgspec

from ..inference import ToolCall


class SignedResponse(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One response, as the job's result file has it.

    `signed` is the worker's Answered envelope in hexadecimal, which covers the output's hash and the token counts.
    """

    text: str
    prompt_tokens: int
    tokens_generated: int
    stop_reason: str
    reasoning: str = ""
    tool_calls: tuple[ToolCall, ...] = ()
    signed: str
