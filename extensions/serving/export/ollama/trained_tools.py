"""Restores what Ollama loses of the tools that an adapter was trained with.

Ollama sorts a tool's parameters and a call's arguments, and drops schema keys such as `default` and `minimum`. A
Modelfile therefore recognises each trained tool by what is left of it, and writes the text of training.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

SIGNATURE = (
    "print (json .Name) (json .Description) (json (or .Parameters.Required 0)) (json (or .Parameters.Properties 0))"
)
"""The Go pipeline that computes `TrainedTool.signature` from the function of a request's tool."""
_GO_ESCAPES = {ord(char): f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"}


@dataclass(frozen=True, slots=True)
class TrainedTool:
    """A tool of the training data."""

    definition: dict[str, Any]
    signature: str
    parameter_names: tuple[str, ...]


def recognisable_tools(definitions: Sequence[dict[str, Any]]) -> Iterator[TrainedTool]:
    """Yield the tools that a request to Ollama can contain. Of those that look alike there, only the first counts."""
    signatures = set()
    for definition in definitions:
        try:
            function = definition.get("function", definition)
            parameters = function.get("parameters") or {}
            properties = parameters.get("properties") or {}
            remains = {name: _property_in_ollama(properties[name]) for name in sorted(properties)}
            parts = (function["name"], function.get("description") or "", parameters.get("required") or 0, remains or 0)
        except (AttributeError, KeyError, TypeError):  # This is no JSON schema, so Ollama would refuse it.
            continue
        signature = "".join(json.dumps(part, ensure_ascii=False, separators=(",", ":")) for part in parts)
        if signature not in signatures:
            signatures.add(signature)
            yield TrainedTool(definition, signature.translate(_GO_ESCAPES), tuple(properties))


def _property_in_ollama(schema: dict[str, Any]) -> dict[str, Any]:
    types = schema.get("type")
    properties = schema.get("properties")
    fields = {
        "anyOf": [_property_in_ollama(option) for option in schema.get("anyOf") or ()] or None,
        "type": types[0] if isinstance(types, list) and len(types) == 1 else types,
        "items": _value_in_ollama(schema.get("items")),
        "description": schema.get("description") or None,
        "enum": _value_in_ollama(schema.get("enum")) or None,
        "properties": properties and {name: _property_in_ollama(nested) for name, nested in properties.items()},
        "required": schema.get("required") or None,
    }
    return {key: value for key, value in fields.items() if value is not None}


def _value_in_ollama(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _value_in_ollama(value[key]) for key in sorted(value)}
    if isinstance(value, list):
        return [_value_in_ollama(item) for item in value]
    return int(value) if isinstance(value, float) and value.is_integer() else value
