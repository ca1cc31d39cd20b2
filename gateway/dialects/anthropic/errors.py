"""Error responses in the format of Anthropic's API."""

from __future__ import annotations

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


def error_body(error: CyxError) -> object:
    """Return the JSON body for `error`. This format has no key for the invalid field, so the message names it."""
    status = status_of(error)
    kind = _ERROR_TYPES.get(status, "invalid_request_error" if status < 500 else "api_error")
    return {"type": "error", "error": {"type": kind, "message": client_message(error)}, "request_id": None}
