"""Error responses in the format of Ollama's API."""

from __future__ import annotations

from msgspec import Struct

from ....protocol.errors import CyxError
from ..context_overflow import client_message


class OllamaError(Struct, kw_only=True):
    error: str
    fix: str | None


def error_body(error: CyxError) -> OllamaError:
    """Return the JSON body for `error`."""
    return OllamaError(error=client_message(error), fix=error.fix or None)
