"""Error responses in the format of OpenAI's API."""

from __future__ import annotations

from msgspec import Struct

from ....protocol.errors import CyxError, LocalError
from ...refusals import status_of
from ..context_overflow import CODE, client_message, is_context_overflow

_ERROR_TYPES = {
    401: ("authentication_error", "invalid_api_key"),
    402: ("insufficient_quota", "insufficient_quota"),
    403: ("permission_error", None),
    404: ("invalid_request_error", None),
    429: ("rate_limit_error", "rate_limit_exceeded"),
}


class ErrorDetail(Struct, kw_only=True):
    """`message` is the whole text. `param`, `reason` and `fix` are its parts."""

    message: str
    type: str
    param: str | None
    code: str | None
    reason: str
    fix: str | None


class ErrorResponse(Struct, kw_only=True):
    error: ErrorDetail


def error_body(error: CyxError) -> ErrorResponse:
    """Return the JSON body for `error`, with the invalid field in `param`."""
    status = status_of(error)
    kind, code = _ERROR_TYPES.get(status, ("invalid_request_error" if status < 500 else "server_error", None))
    field = error.field if isinstance(error, LocalError) else None
    if status == 404 and field == "model":
        code = "model_not_found"
    elif is_context_overflow(error):
        code = CODE
    detail = ErrorDetail(
        message=client_message(error),
        type=kind,
        param=field or None,
        code=code,
        reason=error.message,
        fix=error.fix or None,
    )
    return ErrorResponse(error=detail)
