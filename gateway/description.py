"""The OpenAPI document served at `GET /openapi.json`.

It is generated from the code: an operation's summary is the first line of its endpoint's docstring, and its request
schema comes from the `Body` that the endpoint parses.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable
from typing import Any

import msgspec

from ..frontend.spec.graph_request import graph_request_schema
from .batches.serving import BATCH, create_batch
from .dialects import anthropic, ollama, openai
from .dialects.anthropic.messages import COUNT_TOKENS, MESSAGE
from .dialects.fields import Body
from .dialects.ollama.answers import CHAT as OLLAMA_CHAT
from .dialects.ollama.answers import GENERATE, OPTIONS
from .dialects.ollama.embeddings import EMBED, EMBED_ONE
from .dialects.ollama.models import SHOW
from .dialects.openai.chat import CHAT
from .dialects.openai.completions import COMPLETION
from .dialects.openai.embeddings import EMBEDDING
from .dialects.openai.responses import RESPONSE
from .files.files import UPLOAD_PURPOSES
from .files.serving import read_file, upload
from .jobs.deciding import RETRY, retry_job
from .jobs.looking import cancel_job, fetch_result, watch_job
from .jobs.submitting import IGNORED_FIELDS, JOB, TRAINING, submit
from .runs.serving import create_run, rerun, run_schemas
from .studio.chat.routes import PROMPT, send_prompt, watch_chat
from .studio.finetune.previews import PREVIEW_SETTINGS
from .studio.finetune.routes import check_settings, poll_preview, poll_quote, show_command
from .studio.graphs import GRAPH_BODIES
from .studio.group import GROUP_BODIES
from .studio.runs.routes import TRAINING_BODIES, TRAINING_MEDIA_TYPES
from .studio.workspace import WORKSPACE_BODIES
from .tuning.serving import create_tuning
from .tuning.translation import METHOD, METHOD_OPTIONS, OBJECTIVES, TUNING

Endpoint = Callable[..., Any]
_BODIES: dict[Endpoint, Body[Any]] = {
    openai.chat: CHAT,
    openai.complete: COMPLETION,
    openai.respond: RESPONSE,
    openai.embed: EMBEDDING,
    anthropic.message: MESSAGE,
    anthropic.count_tokens: COUNT_TOKENS,
    ollama.chat: OLLAMA_CHAT,
    ollama.generate: GENERATE,
    ollama.embed: EMBED,
    ollama.embed_one: EMBED_ONE,
    ollama.show: SHOW,
    **GROUP_BODIES,
    send_prompt: PROMPT,
    create_batch: BATCH,
    **WORKSPACE_BODIES,
    create_tuning: TUNING,
    submit: JOB,
    retry_job: RETRY,
    **GRAPH_BODIES,
    **TRAINING_BODIES,
}
_JSON = "application/json"
_EVENTS = "text/event-stream"
_LINES = "application/x-ndjson"
_MEDIA_TYPES: dict[Endpoint, tuple[str, ...]] = {
    openai.chat: (_JSON, _EVENTS),
    openai.complete: (_JSON, _EVENTS),
    openai.respond: (_JSON, _EVENTS),
    anthropic.message: (_JSON, _EVENTS),
    ollama.chat: (_JSON, _LINES),
    ollama.generate: (_JSON, _LINES),
    watch_chat: (_EVENTS,),
    watch_job: (_EVENTS,),
    read_file: ("application/octet-stream",),
    fetch_result: ("application/octet-stream",),
    cancel_job: (),
    retry_job: (),
    **TRAINING_MEDIA_TYPES,
}
"""The response media types of the endpoints that do not always return JSON."""
_SCHEMAS = "#/components/schemas/{name}"
_UPLOAD_FORM = {
    "type": "object",
    "properties": {"file": {"type": "string", "format": "binary"}, "purpose": {"enum": list(UPLOAD_PURPOSES)}},
    "required": ["file", "purpose"],
}


def build_openapi(endpoints: Iterable[tuple[str, str, Endpoint]], public_paths: Collection[str]) -> dict[str, Any]:
    """Build the OpenAPI document from (method, path, endpoint) triples. `public_paths` need no API key."""
    parsers = [*_BODIES.values(), OPTIONS, TRAINING, METHOD, METHOD_OPTIONS]
    references, schemas = msgspec.json.schema_components([parser.kind for parser in parsers], ref_template=_SCHEMAS)
    _add_settings(schemas)
    for schema in schemas.values():  # every optional field also accepts null
        fields = schema["properties"]
        fields |= {
            name: {"anyOf": [fields[name], {"type": "null"}]} for name in fields.keys() - set(schema["required"])
        }
    for body, reference in zip(parsers, references, strict=True):
        _complete_schema(schemas[reference["$ref"].rpartition("/")[2]], body)
    schemas["GraphJobRequest"]["properties"] |= {name: {} for name in IGNORED_FIELDS}
    bodies = dict(zip(_BODIES, references, strict=False))
    bodies[submit] = {"anyOf": [bodies[submit], _reference("TrainingFields"), _reference("GraphJobRequest")]}
    bodies[create_run] = {"anyOf": [_reference("FinetuneSpec"), _reference("GraphSpec")]}
    bodies[poll_quote] = bodies[show_command] = bodies[create_run]
    bodies[poll_preview] = _reference("PreviewRequest")
    bodies[check_settings] = _reference("UncheckedSettings")
    bodies[rerun] = _reference("RunChanges")
    paths = dict[str, dict[str, Any]]()
    for method, path, endpoint in endpoints:
        path = path.replace(":path}", "}")
        summary = (endpoint.__doc__ or "").partition("\n")[0]
        media_types = _MEDIA_TYPES.get(endpoint, (_JSON,))
        success: dict[str, Any] = {"description": "Success"} | (
            {"content": {media_type: {} for media_type in media_types}} if media_types else {}
        )
        failure = {"description": "Error", "content": {_JSON: {}}}
        operation: dict[str, Any] = {"summary": summary, "responses": {"2XX": success, "default": failure}}
        if path in public_paths:
            operation["security"] = []
        if names := re.findall(r"\{(\w+)\}", path):
            common = {"in": "path", "required": True, "schema": {"type": "string"}}
            operation["parameters"] = [{"name": name, **common} for name in names]
        if endpoint in bodies:
            operation["requestBody"] = _body(_JSON, bodies[endpoint])
        elif endpoint is upload:
            operation["requestBody"] = _body("multipart/form-data", _UPLOAD_FORM)
        paths.setdefault(path, {})[method.lower()] = operation
    return {
        "openapi": "3.1.0",
        "info": {"title": "cyxnode gateway", "version": "1"},
        "paths": paths,
        "components": {"schemas": schemas, "securitySchemes": {"key": {"type": "http", "scheme": "bearer"}}},
        "security": [{"key": []}],
    }


def _add_settings(schemas: dict[str, Any]) -> None:
    """Add the schemas that follow from the job specification."""
    schemas |= {schema["title"]: schema for schema in run_schemas().values()}
    preview_settings = {name: schemas["FinetuneSpec"]["properties"][name] for name in PREVIEW_SETTINGS}
    schemas["PreviewRequest"] = {"type": "object", "properties": preview_settings, "required": ["model"]}
    schemas["GraphJobRequest"] = graph_request_schema()
    description = "The settings to change, from the schema of the run's kind."
    schemas["RunChanges"] = {"type": "object", "description": description, "properties": {}, "required": []}
    schemas["UncheckedSettings"] = schemas["RunChanges"] | {"description": "A run's settings, which may be wrong."}
    tuning_fields = schemas["TuningFields"]["properties"]
    for name, setting in schemas["FinetuneSpec"]["properties"].items():
        if name not in ("kind", "data"):
            tuning_fields.setdefault(name, setting)
    tuning_fields["method"] = _reference("MethodFields")
    schemas["MethodFields"]["properties"] |= dict.fromkeys(OBJECTIVES, _reference("MethodOptions"))


def _reference(name: str) -> dict[str, str]:
    return {"$ref": _SCHEMAS.format(name=name)}


def _complete_schema(schema: dict[str, Any], body: Body[Any]) -> None:
    """Add the body's neutral and ignored fields to `schema`, and forbid unknown fields as the parser does."""
    properties = schema["properties"]
    properties |= {name: {"enum": [*values, None]} for name, values in body.neutral.items()}
    properties |= {name: {} for name in body.ignored}
    schema["additionalProperties"] = False


def _body(media_type: str, schema: dict[str, Any]) -> dict[str, Any]:
    return {"required": True, "content": {media_type: {"schema": schema}}}
