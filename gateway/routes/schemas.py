"""Generates the JSON Schemas of request bodies and of responses.

The two differ for the same struct: a request may leave out a field that has a default, but a response always has it.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Iterator
from typing import Any, get_args, get_origin, get_type_hints

import msgspec
from msgspec import inspect

from .body import Body
from .declaration import BodySchema, RequestBody

Schema = dict[str, Any]
_REFERENCE = "#/components/schemas/{name}"
_ObjectType = inspect.StructType | inspect.DataclassType


def reference(name: str) -> Schema:
    return {"$ref": _REFERENCE.format(name=name)}


def request_schemas(bodies: list[RequestBody]) -> tuple[dict[Any, Schema], dict[str, Schema]]:
    """Return the reference to each struct's schema, and the schemas of all bodies by name."""
    parsers = list(_with_parts(body for body in bodies if isinstance(body, Body)))
    references, schemas = _components(parser.kind for parser in parsers)
    schemas |= {body.name: body.build() for body in dict.fromkeys(b for b in bodies if isinstance(b, BodySchema))}
    for parser in parsers:
        schemas[referenced_name(references[parser.kind])]["properties"] |= parser.extra_fields()
    for schema in schemas.values():  # Every optional field also accepts null.
        fields = schema["properties"]
        for name in fields.keys() - set(schema["required"]):
            fields[name] = fields[name] and {"anyOf": [fields[name], {"type": "null"}]}
    for parser in parsers:
        schema = schemas[referenced_name(references[parser.kind])]
        schema["properties"] |= {name: {"enum": [*values, None]} for name, values in parser.neutral.items()}
        schema["properties"] |= {name: {} for name in sorted(parser.ignored)}
        schema["additionalProperties"] = False
    return references, schemas


def response_schemas(kinds: list[Any], used_names: Collection[str]) -> tuple[dict[Any, Schema], dict[str, Schema]]:
    """Return the schema of each type, and those that they refer to. A name in `used_names` gets the suffix Output."""
    objects = dict[Any, _ObjectType]()
    _collect_objects(inspect.multi_type_info(kinds), objects)
    references, schemas = _components([*kinds, *objects])
    for kind, info in objects.items():
        schema = schemas[referenced_name(references[kind])]
        omitted_fields = _omitted_fields(info)
        schema["required"] = [name for name in schema["properties"] if name not in omitted_fields]
        for name in schema["required"]:
            schema["properties"][name].pop("default", None)
    new_names = {name: f"{name}Output" for name in schemas if name in used_names}
    text = json.dumps([list(references.values()), {new_names.get(name, name): schemas[name] for name in schemas}])
    for name, new_name in new_names.items():
        text = text.replace(f'"{_REFERENCE.format(name=name)}"', f'"{_REFERENCE.format(name=new_name)}"')
    renamed_references, schemas = json.loads(text)
    return dict(zip(references, renamed_references, strict=True)), schemas


def _components(kinds: Iterable[Any]) -> tuple[dict[Any, Schema], dict[str, Schema]]:
    kinds = list(dict.fromkeys(kinds))
    references, schemas = msgspec.json.schema_components(kinds, ref_template=_REFERENCE)
    return dict(zip(kinds, references, strict=True)), schemas


def referenced_name(schema: Schema) -> str:
    return str(schema["$ref"]).rpartition("/")[2]


def _with_parts(parsers: Iterable[Body[Any]]) -> Iterator[Body[Any]]:
    for parser in parsers:
        yield parser
        yield from _with_parts(parser.parts)


def _collect_objects(node: object, objects: dict[Any, _ObjectType]) -> None:
    """Add the structs and dataclasses in a tree of msgspec's type descriptions to `objects`."""
    if isinstance(node, _ObjectType):
        if node.cls in objects:
            return
        objects[node.cls] = node
    if isinstance(node, inspect.Type | inspect.Field):
        node = msgspec.structs.astuple(node)
    for child in node if isinstance(node, tuple) else ():
        _collect_objects(child, objects)


def _omitted_fields(info: _ObjectType) -> set[str]:
    """Return the keys that the encoder may leave out."""
    kind: Any = get_origin(info.cls) or info.cls
    if isinstance(info, inspect.StructType) and kind.__struct_config__.omit_defaults:
        return {field.encode_name for field in info.fields if not field.required}
    hints = get_type_hints(kind, localns={})
    return {field.encode_name for field in info.fields if msgspec.UnsetType in get_args(hints[field.name])}
