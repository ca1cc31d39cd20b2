"""Error responses, in the format of the API that a path belongs to."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, get_type_hints

from msgspec import Struct
from starlette.responses import Response

from ..extensions.serving.conversations.busy import NodesBusy
from ..protocol.errors import CyxError
from .dialects import anthropic, ollama, openai
from .dialects.reply import json_response
from .refusals import status_of


def error_response(path: str, error: CyxError) -> Response:
    """Return `error` in the format of the API that `path` belongs to, with a header that says whether to retry."""
    body = _formatter(path)(error)
    status = status_of(error)
    headers = {"x-should-retry": "true" if status in (429, 503) else "false"}
    if isinstance(error, NodesBusy):  # An SDK's own retries would only keep the message from its user.
        headers["x-should-retry"] = "false"
        if error.wait_s is not None:
            headers["retry-after"] = str(error.wait_s)
    return json_response(body, status=status, headers=headers)


def error_type(path: str) -> Any:
    """Return the struct of a path's error responses."""
    return get_type_hints(_formatter(path))["return"]


def _formatter(path: str) -> Callable[[CyxError], Struct]:
    if path.startswith("/v1/messages"):
        return anthropic.error_body
    return ollama.error_body if path.startswith("/api/") else openai.error_body
