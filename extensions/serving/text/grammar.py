"""Turns a JSON schema into the llguidance grammar that constrains a response, and checks that it compiles.

A keyword that llguidance cannot enforce is refused by name, never ignored.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from functools import lru_cache
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from ....executor.limits import (
    SCHEMA_CACHE_SIZE,
    SCHEMA_CHECK_TIMEOUT_S,
    SCHEMA_DEPTH_MAX,
    SCHEMA_INTEGER_MAX,
    SCHEMA_PARTS_MAX,
)
from ....protocol.causes import shortened
from ....protocol.errors import LocalError

Schema = dict[str, Any]

_COMBINATORS = ("anyOf", "oneOf", "allOf")
_NUMBER_CONSTRAINTS = {"minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum", "multipleOf"}
_COMPILER_OPTIONS = {"coerce_one_of": True, "whitespace_pattern": r"[\x20\x0A\x09]+"}
_KEYWORDS_WITHOUT_EFFECT = {"uniqueItems": False, "propertyNames": {"type": "string"}}
_TYPES = ("string", "number", "integer", "boolean", "null", "object", "array")


def json_rule(schema_text: str) -> str:
    """Return the Lark expression for a schema's documents. Raises LocalError for a malformed or oversized schema."""
    subschemas = [schema for _, schema in _parse(schema_text)]
    # Closing both sides of an intersection would leave no valid document.
    close_objects = not any(map(_is_intersection, subschemas))
    for schema in subschemas:
        _narrow(schema, close_objects)
    return "%json " + json.dumps({**subschemas[0], "x-guidance": _COMPILER_OPTIONS})


def lark_grammar(schema_text: str) -> str:
    """Return the llguidance grammar of a schema's documents."""
    return f"%llguidance {{}}\nstart: {json_rule(schema_text)}"


def check_schema(schema_text: str) -> None:
    """Raise LocalError, with a field below `task.form`, unless a response can be constrained to the schema.

    The first check of a schema blocks while a child process compiles it. A sandboxed process cannot call this.
    """
    error = _compile(schema_text)
    if error:
        raise compilation_error(schema_text, error)


def compilation_error(schema_text: str, message: str) -> LocalError:
    """Translate llguidance's error message, naming the offending keyword where it can be found."""
    reason = message.partition("\n")[0].rpartition("failed to compile JSON schema: ")[2].rstrip(":")
    for path, schema in _parse(schema_text):
        for keyword, value in schema.items():
            is_unimplemented = reason.startswith("Unimplemented keys") and f'"{keyword}"' in reason
            if is_unimplemented or (keyword == "format" and reason == f"Unknown format: {value}"):
                fix = "remove it, and validate the response yourself"
                return _error(f"{path}.{keyword}", "is not supported in structured output", fix)
    if reason.startswith("NoExtension"):
        return _error("", "is a circular reference that describes no value", "describe a value")
    return _error("", f"cannot be compiled: {shortened(reason, 160)}", "correct or simplify the schema")


@lru_cache(SCHEMA_CACHE_SIZE)
def _compile(schema_text: str) -> str:
    """Return llguidance's error message, or ''. A child process is used, as some schemas overflow its stack."""
    command = [sys.executable, "-P", str(Path(__file__).with_name("grammar_compiler.py"))]
    grammar = lark_grammar(schema_text).encode()
    try:
        result = subprocess.run(command, input=grammar, capture_output=True, timeout=SCHEMA_CHECK_TIMEOUT_S)
    except subprocess.TimeoutExpired:
        raise _error("", "takes too long to compile", "simplify the schema") from None
    if result.returncode == 1:
        cause = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise _error("", f"cannot be checked: {shortened(cause, 160)}", "install cyxnode again")
    return "it is too complex" if result.returncode else result.stdout.decode(errors="replace")


def _parse(schema_text: str) -> list[tuple[str, Schema]]:
    """Return the schema and all its subschemas, each with its path."""
    try:
        document = msgspec.json.decode(schema_text.encode())
    except (ValueError, RecursionError):
        raise _error("", "is not valid JSON", "give a JSON schema") from None
    if document is False:
        raise _error("", "describes no value", "write an object")
    subschemas = list(islice(_walk({} if document is True else document, "", 0), SCHEMA_PARTS_MAX + 1))
    if len(subschemas) > SCHEMA_PARTS_MAX:
        raise _error("", f"has more than {SCHEMA_PARTS_MAX} subschemas", "simplify the schema")
    return subschemas


def _walk(schema: Any, path: str, depth: int) -> Iterator[tuple[str, Schema]]:
    if isinstance(schema, bool):
        return
    if not isinstance(schema, dict):
        raise _error(path, "is not a schema", "write an object")
    if depth > SCHEMA_DEPTH_MAX:
        raise _error(path, f"is nested more than {SCHEMA_DEPTH_MAX} levels deep", "simplify the schema")
    if not str(schema.get("$ref", "#")).startswith("#"):
        raise _error(f"{path}.$ref", "is an external reference", "put it into $defs")
    if any(name not in _TYPES for name in _types(schema)):
        raise _error(f"{path}.type", "is not a JSON type", f"one of {', '.join(_TYPES)}")
    yield path, schema
    for keyword, value in schema.items():
        if keyword in ("properties", "patternProperties", "$defs", "definitions") and isinstance(value, dict):
            parent_path = path if keyword == "properties" else f"{path}.{keyword}"
            for name, child in value.items():
                yield from _walk(child, f"{parent_path}.{name[:64]}", depth + 1)
        elif keyword in (*_COMBINATORS, "prefixItems", "items") and isinstance(value, list):
            for index, child in enumerate(value):
                yield from _walk(child, f"{path}.{keyword}[{index}]", depth + 1)
        elif keyword in ("items", "additionalProperties"):
            yield from _walk(value, f"{path}.{keyword}", depth + 1)


def _types(schema: Schema) -> list[Any]:
    types = schema.get("type") or []
    return types if isinstance(types, list) else [types]


def _is_intersection(schema: Schema) -> bool:
    """Return whether several subschemas describe the same value together."""
    count = len(schema.keys() & {*_COMBINATORS, "$ref"}) + bool(schema.keys() & {"properties", "required"})
    return count > 1 or (isinstance(schema.get("allOf"), list) and len(schema["allOf"]) > 1)


def _narrow(schema: Schema, close_objects: bool) -> None:
    """Rule out valid documents that nobody wants, such as those with invented properties or endless integers."""
    for keyword in ("$schema", "$id"):
        schema.pop(keyword, None)
    for keyword in ("type", "properties", "required", "maxItems", *_KEYWORDS_WITHOUT_EFFECT):
        if schema.get(keyword) in (None, [], _KEYWORDS_WITHOUT_EFFECT.get(keyword)):
            schema.pop(keyword, None)
    if schema.keys() & {"enum", "const"}:
        schema.pop("format", None)
        return
    if "type" not in schema and schema.keys() & {"properties", "items"}:
        schema["type"] = "object" if "properties" in schema else "array"
    if "integer" in _types(schema) and not schema.keys() & _NUMBER_CONSTRAINTS:
        schema.update(minimum=-SCHEMA_INTEGER_MAX, maximum=SCHEMA_INTEGER_MAX)
    properties = schema.get("properties")
    required = schema.get("required", [])
    may_close = close_objects and not schema.keys() & {"additionalProperties", "patternProperties", "minProperties"}
    if may_close and properties and isinstance(properties, dict) and isinstance(required, list):
        for name in required:
            properties.setdefault(str(name), {})
        schema["additionalProperties"] = False


def _error(path: str, message: str, fix: str) -> LocalError:
    return LocalError(message, field=f"task.form{path}"[:160], fix=fix)
