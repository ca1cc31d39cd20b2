"""Why a request comes to nothing, as an HTTP status: each dialect has words of its own for it."""

from __future__ import annotations

from ..protocol.errors import CyxError, DamagedRecord, ExecutionFailed, LocalError


class Refused(LocalError):
    """A request that is not served, for another reason than what it says."""

    def __init__(self, status: int, message: str, *, field: str = "", fix: str = "") -> None:
        self.status = status
        super().__init__(message, field=field, fix=fix)


def status_of(error: CyxError) -> int:
    """400 where asking otherwise helps, 503 where asking again may."""
    if isinstance(error, Refused):
        return error.status
    if isinstance(error, DamagedRecord):
        return 500
    if isinstance(error, LocalError):
        return 400
    return 500 if isinstance(error, ExecutionFailed) else 503
