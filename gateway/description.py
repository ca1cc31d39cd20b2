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
from .studio import graph_data, graphs, group, hub, manual, workspace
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


_COMPATIBLE_APIS = (openai, anthropic, ollama, files, batches, tunings)
_JOBS_AND_RUNS = (submitting, looking, deciding, receipts, runs)
_STUDIO = (workspace, forms, trainings, chats, graphs, graph_data, group, hub, setup, manual)
_DASHBOARD = (page, network, answers, metrics)
DECLARATIONS = declared_in([*_COMPATIBLE_APIS, *_JOBS_AND_RUNS, *_STUDIO, *_DASHBOARD, sys.modules[__name__]])

if __name__ == "__main__":
    print(json.dumps(openapi_document()))
