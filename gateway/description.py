"""`GET /openapi.json`: all that the gateway serves, for tools that read such a document.

It follows from the code: what an endpoint does is its own first line, and what it takes are the fields that it reads.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from typing import Any

import msgspec

from .batches.serving import BATCH, create_batch
from .dialects import anthropic, ollama, openai
from .dialects.anthropic.messages import COUNTED, MESSAGE
from .dialects.fields import Body
from .dialects.ollama.answers import CHAT as OLLAMA_CHAT
from .dialects.ollama.answers import GENERATE, OPTIONS
from .dialects.ollama.embeddings import EMBED, EMBED_ONE
from .dialects.ollama.models import SHOW
from .dialects.openai.chat import CHAT
from .dialects.openai.completions import COMPLETION
from .dialects.openai.embeddings import EMBEDDING
from .dialects.openai.responses import RESPONSE
from .files.files import UPLOADED
from .files.serving import read_file, upload
from .jobs.looking import cancel_job, fetch_result, watch_job
from .jobs.submitting import GRAPH, JOB, TRAINING, submit
from .tuning.serving import TUNING, create_tuning

Endpoint = Callable[..., Any]
_BODIES: dict[Endpoint, Body[Any]] = {
    openai.chat: CHAT,
    openai.complete: COMPLETION,
    openai.respond: RESPONSE,
    openai.embed: EMBEDDING,
    anthropic.message: MESSAGE,
    anthropic.count_tokens: COUNTED,
    ollama.chat: OLLAMA_CHAT,
    ollama.generate: GENERATE,
    ollama.embed: EMBED,
    ollama.embed_one: EMBED_ONE,
    ollama.show: SHOW,
    create_batch: BATCH,
    create_tuning: TUNING,
    submit: JOB,
}
_JSON = "application/json"
_EVENTS = "text/event-stream"
_LINES = "application/x-ndjson"
_KINDS: dict[Endpoint, tuple[str, ...]] = {
    openai.chat: (_JSON, _EVENTS),
    openai.complete: (_JSON, _EVENTS),
    openai.respond: (_JSON, _EVENTS),
    anthropic.message: (_JSON, _EVENTS),
    ollama.chat: (_JSON, _LINES),
    ollama.generate: (_JSON, _LINES),
    watch_job: (_EVENTS,),
    read_file: ("application/octet-stream",),
    fetch_result: ("application/octet-stream",),
    cancel_job: (),
}
"""Of answers that are not always JSON."""
_SCHEMAS = "#/components/schemas/{name}"
_FORM = {
    "type": "object",
    "properties": {"file": {"type": "string", "format": "binary"}, "purpose": {"enum": list(UPLOADED)}},
    "required": ["file", "purpose"],
}


def described(endpoints: Iterable[tuple[str, str, Endpoint]], free: Collection[str]) -> dict[str, Any]:
    """Of methods, paths, and what they lead to. `free` are paths that need no key."""
    told = [*_BODIES.values(), OPTIONS, TRAINING, GRAPH]
    references, schemas = msgspec.json.schema_components([one.kind for one in told], ref_template=_SCHEMAS)
    for schema in schemas.values():  # whatever may be left out may be null
        fields = schema["properties"]
        fields |= {
            name: {"anyOf": [fields[name], {"type": "null"}]} for name in fields.keys() - set(schema["required"])
        }
    for body, reference in zip(told, references, strict=True):
        _tell_all(schemas[reference["$ref"].rpartition("/")[2]], body)
    bodies = dict(zip(_BODIES, references, strict=False))
    bodies[submit] = {"anyOf": [bodies[submit], *(references[told.index(one)] for one in (TRAINING, GRAPH))]}
    paths = dict[str, dict[str, Any]]()
    for method, path, endpoint in endpoints:
        path = path.replace(":path}", "}")
        said = (endpoint.__doc__ or "").partition("\n")[0]
        kinds = _KINDS.get(endpoint, (_JSON,))
        done: dict[str, Any] = {"description": "Success"} | ({"content": {kind: {} for kind in kinds}} if kinds else {})
        refused = {"description": "Error", "content": {_JSON: {}}}
        operation: dict[str, Any] = {"summary": said, "responses": {"2XX": done, "default": refused}}
        if path in free:
            operation["security"] = []
        if names := re.findall(r"\{(\w+)\}", path):
            common = {"in": "path", "required": True, "schema": {"type": "string"}}
            operation["parameters"] = [{"name": name, **common} for name in names]
        if endpoint in bodies:
            operation["requestBody"] = _body(_JSON, bodies[endpoint])
        elif endpoint is upload:
            operation["requestBody"] = _body("multipart/form-data", _FORM)
        paths.setdefault(path, {})[method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "cyxnode gateway", "version": "1"},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"key": {"type": "http", "scheme": "bearer"}}},
        "security": [{"key": []}],
    }


def _tell_all(schema: dict[str, Any], body: Body[Any]) -> None:
    """Of a body as it is read: what nobody knows is refused."""
    told = schema["properties"]
    told |= {name: {"enum": [*values, None]} for name, values in body.neutral.items()}
    told |= {name: {} for name in body.harmless}
    schema["additionalProperties"] = False


def _body(kind: str, schema: dict[str, Any]) -> dict[str, Any]:
    return {"required": True, "content": {kind: {"schema": schema}}}
