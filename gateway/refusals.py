"""Maps errors to HTTP status codes. Each API formats the error's body in its own way."""

from __future__ import annotations

from ..protocol.errors import CyxError, DamagedRecord, ExecutionFailed, LocalError


class Refused(LocalError):
    """A refusal with its own HTTP status, such as a missing API key or an exhausted budget."""

    def __init__(self, status: int, message: str, *, field: str = "", fix: str = "") -> None:
        self.status = status
        super().__init__(message, field=field, fix=fix)


def status_of(error: CyxError) -> int:
    """Return the HTTP status for `error`: by default 400 for an invalid request, and 503 if a retry may help."""
    if isinstance(error, Refused):
        return error.status
    if isinstance(error, DamagedRecord):
        return 500
    if isinstance(error, LocalError):
        return 400
    return 500 if isinstance(error, ExecutionFailed) else 503
