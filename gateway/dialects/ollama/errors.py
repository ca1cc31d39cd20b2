"""How Ollama's clients hear of a refusal."""

from __future__ import annotations

from ....protocol.errors import CyxError
from ..context_overflow import client_message


def error_body(error: CyxError) -> object:
    """One line."""
    return {"error": client_message(error)}
