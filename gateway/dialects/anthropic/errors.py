"""Error responses in the format of Anthropic's API."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from ....protocol.errors import CyxError
from ...refusals import status_of
from ..context_overflow import client_message

_ERROR_TYPES = {
    401: "authentication_error",
    402: "billing_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    429: "rate_limit_error",
    503: "overloaded_error",
}


class AnthropicErrorDetail(Struct, kw_only=True):
    type: str
    message: str
    fix: str | None


class AnthropicError(Struct, kw_only=True):
    type: Literal["error"] = "error"
    error: AnthropicErrorDetail
    request_id: None = None


def error_body(error: CyxError) -> AnthropicError:
    """Return the JSON body for `error`. This format has no key for the invalid field, so the message names it."""
    status = status_of(error)
    kind = _ERROR_TYPES.get(status, "invalid_request_error" if status < 500 else "api_error")
    return AnthropicError(error=AnthropicErrorDetail(type=kind, message=client_message(error), fix=error.fix or None))
