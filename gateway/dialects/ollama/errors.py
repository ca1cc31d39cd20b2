"""Error responses in the format of Ollama's API."""

from __future__ import annotations

from ....protocol.errors import CyxError
from ..context_overflow import client_message


def error_body(error: CyxError) -> object:
    """Return the JSON body for `error`."""
    return {"error": client_message(error)}
