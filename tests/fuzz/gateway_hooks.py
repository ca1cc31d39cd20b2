"""Schemathesis hooks and checks for the gateway. See gateway.toml."""

from __future__ import annotations

import re
from typing import Any

import schemathesis
from schemathesis import Case, CheckContext, GenerationMode, Response

from cyxnode.gateway.description import DECLARATIONS
from cyxnode.gateway.routes.schemas import request_schemas
from support.gateway.api_contract import without_tuples

MALFORMED = re.compile(r"is not a known field|is not supported on this network|see docs/reference/gateway\.md")
"""What the gateway says of a body whose fields are not those that it reads."""


@schemathesis.hook
def before_load_schema(_: Any, raw_schema: dict[str, Any]) -> None:
    """Restrict the schema so that requests name existing models and run quickly.

    Jobs get no existing model, because juries take long. Optional fields are dropped if they accept any value, or if
    the chat endpoint already covers them.
    """
    schemas = raw_schema["components"]["schemas"]
    (chat,) = (schema["properties"] for name, schema in schemas.items() if name == "ChatFields")
    _, requests = request_schemas([body for declaration in DECLARATIONS for body in declaration.bodies])
    schemas |= {name: without_tuples(schemas[name]) for name in schemas if name not in requests}
    for name in requests:
        schema = schemas[name]
        fields = schema["properties"]
        required_fields = schema["required"]
        chat_fields = {} if fields is chat else chat
        fuzzed_fields = {
            field: one
            for field, one in fields.items()
            if field in required_fields or (one and one != chat_fields.get(field))
        }
        if "model" in fuzzed_fields and name != "JobFields":
            fuzzed_fields["model"] = {"enum": ["vectors" if name.startswith("Embed") else "sim"]}
        schema["properties"] = fuzzed_fields


@schemathesis.check
def what_is_allowed_is_read(_: CheckContext, response: Response, case: Case) -> None:
    """Fail if the gateway calls a request malformed that its OpenAPI description allows."""
    if case.meta is None or case.meta.generation.mode is not GenerationMode.POSITIVE or response.status_code != 400:
        return
    if MALFORMED.search(response.text):
        raise AssertionError(f"allowed by the description, but refused: {response.text[:500]}")
