"""What schemathesis is told of the gateway beside its description: see gateway.toml."""

from __future__ import annotations

import re
from typing import Any

import schemathesis
from schemathesis import Case, CheckContext, GenerationMode, Response

from cyxnode.gateway.description import DECLARATIONS
from cyxnode.gateway.routes.schemas import request_schemas
from support.gateway.api_contract import without_tuples

MALFORMED = re.compile(r"is not a known field|is not supported on this network|see docs/gateway\.md")
"""What the gateway says of a body whose fields are not those that it reads."""


@schemathesis.hook
def before_load_schema(_: Any, raw_schema: dict[str, Any]) -> None:
    """Requests ask for models that are there, so that they come to an answer. What would take long is left out: jobs
    with their juries, fields that may have any value, since nobody reads them, and those that are tried in a chat."""
    schemas = raw_schema["components"]["schemas"]
    (chat,) = (schema["properties"] for name, schema in schemas.items() if name == "ChatFields")
    _, requests = request_schemas([body for declaration in DECLARATIONS for body in declaration.bodies])
    schemas |= {name: without_tuples(schemas[name]) for name in schemas if name not in requests}
    for name in requests:
        schema = schemas[name]
        fields, kept = schema["properties"], schema["required"]
        tried = {} if fields is chat else chat
        told = {field: one for field, one in fields.items() if field in kept or (one and one != tried.get(field))}
        if "model" in told and name != "JobFields":
            told["model"] = {"enum": ["vectors" if name.startswith("Embed") else "sim"]}
        schema["properties"] = told


@schemathesis.check
def what_is_allowed_is_read(_: CheckContext, response: Response, case: Case) -> None:
    """A request may ask for nothing that makes sense, but none is malformed that the description allows."""
    if case.meta is None or case.meta.generation.mode is not GenerationMode.POSITIVE or response.status_code != 400:
        return
    if MALFORMED.search(response.text):
        raise AssertionError(f"allowed by the description, but refused: {response.text[:500]}")
