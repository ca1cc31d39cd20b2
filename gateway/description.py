"""All routes of the gateway, and their OpenAPI document. `python -m cyxnode.gateway.description` prints it."""

from __future__ import annotations

import json
import sys
from functools import cache
from typing import Any

from .batches import serving as batches
from .dialects import anthropic, ollama, openai
from .files import serving as files
from .jobs import deciding, looking, receipts, submitting
from .openapi import build_openapi
from .page import answers, metrics, network, page
from .routes.declaration import declared_in, route
from .runs import serving as runs
from .studio import graph_data, graphs, group, hub, manual, script_jobs, workspace
from .studio.chat import routes as chats
from .studio.finetune import routes as forms
from .studio.runs import routes as trainings
from .studio.setup import routes as setup
from .tuning import serving as tunings


@cache
def openapi_document() -> dict[str, Any]:
    return build_openapi(DECLARATIONS)


@route("GET", "/openapi.json", access="public")
async def describe() -> dict[str, Any]:
    """Get this document."""
    return openapi_document()


SECTIONS = {
    "OpenAI": declared_in([openai]),
    "Anthropic": declared_in([anthropic]),
    "Ollama": declared_in([ollama]),
    "OpenAI's files, batches and fine-tuning": declared_in([files, batches, tunings]),
    "Jobs and runs": declared_in([submitting, looking, deciding, receipts, runs]),
    "Studio": declared_in(
        [workspace, forms, trainings, script_jobs, chats, graphs, graph_data, group, hub, setup, manual]
    ),
    "Status": declared_in([page, network, answers, metrics, sys.modules[__name__]]),
}
"""The routes by their section of the API, in the order in which they are matched."""
DECLARATIONS = [declaration for section in SECTIONS.values() for declaration in section]

if __name__ == "__main__":
    print(json.dumps(openapi_document()))
