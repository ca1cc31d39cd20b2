"""A schema's grammar accepts only valid documents, and a schema that cannot be enforced is refused."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cyxnode.extensions.serving.text.grammar import check_schema, lark_grammar
from cyxnode.extensions.serving.text.grammar_compiler import build_tokenizer, compile_grammar
from cyxnode.protocol.errors import LocalError

PERSON = {
    "title": "Person",
    "type": "object",
    "properties": {
        "name": {"type": "string", "description": "full"},
        "age": {"type": "integer"},
        "kind": {"enum": ["cat", "dog", None, 7]},
        "friends": {"type": "array", "items": {"$ref": "#"}, "maxItems": 2},
        "notes": {"anyOf": [{"type": "null"}, {"type": "object", "additionalProperties": {"type": "number"}}]},
    },
    "required": ["name", "friends"],
    "additionalProperties": False,
}
ADA: dict[str, Any] = {"name": 'A"da\n é', "age": -36, "kind": None, "friends": [], "notes": {"x": 1.5e-3}}


def takes(schema: Any, text: str) -> bool:
    matcher = compile_grammar(lark_grammar(json.dumps(schema)), build_tokenizer(()))
    assert not matcher.is_error(), matcher.get_error()
    return matcher.consume_tokens(list(text.encode())) and matcher.is_accepting()


@pytest.mark.parametrize(
    "value",
    [
        ADA,
        {"name": "", "friends": [ADA, {"name": "Bob", "friends": []}]},
        {"name": "x", "kind": "dog", "friends": []},
    ],
)
@pytest.mark.parametrize("indent", [None, 2])
def test_valid_documents_are_accepted(value: Any, indent: int | None) -> None:
    assert takes(PERSON, json.dumps(value, indent=indent, ensure_ascii=False))


@pytest.mark.parametrize(
    "text",
    [
        '{"name": "x"}',
        '{"friends": [], "name": "x"}',
        '{"name": "x", "age": "7", "friends": []}',
        '{"name": "x", "age": 07, "friends": []}',
        '{"name": "x", "kind": "cow", "friends": []}',
        '{"name": "x", "friends": [], "more": 1}',
        '{"name": "x", "friends": [],}',
        '{"name": "x", "friends": []} ',
        '{"name": "x", "friends": []',
        "",
    ],
)
def test_invalid_documents_are_rejected(text: str) -> None:
    assert not takes(PERSON, text)


def test_a_required_property_without_a_schema_is_enforced() -> None:
    schema = {"properties": {"a": {"type": "null"}}, "required": ["b"]}
    assert takes(schema, '{"a": null, "b": [1]}') and takes(schema, '{"b": 1}')
    assert not takes(schema, '{"a": null}')


def requiring(name):
    return {"properties": {name: {"type": "integer"}}, "required": [name]}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("schema", "accepted", "rejected"),
    [
        (True, "[1]", "x"),
        (requiring("a"), '{"a": 1}', '{"a": 1, "invented": 2}'),
        (requiring("a"), '{"a": 1}', '"no object"'),
        (requiring("a"), '{"a": 99999999999999999}', '{"a": 999999999999999999}'),
        ({"allOf": [requiring("a"), requiring("b")]}, '{"a": 1, "b": 2}', '{"a": 1}'),
        ({**requiring("a"), "anyOf": [requiring("b")]}, '{"a": 1, "b": 2}', '{"b": 2}'),
        ({"oneOf": [requiring("a"), requiring("b")], "discriminator": {}}, '{"b": 2}', "{}"),
        ({"type": "object", "propertyNames": {"type": "string"}, "required": None}, '{"b": 2}', "2"),
        ({"type": "array", "maxItems": 0}, "[]", "[1]"),
        ({"type": "number", "minimum": 0.5, "maximum": 1}, "0.75", "0.25"),
        ({"$schema": "http://json-schema.org/draft-04/schema#", "const": 1}, "1", "2"),
        ({"properties": {f"field_{index}": {} for index in range(300)}}, '{"field_0": 1, "field_7": 1}', "[]"),
    ],
)
def test_everyday_schemas(schema, accepted, rejected):
    check_schema(json.dumps(schema))
    assert takes(schema, accepted)
    assert not takes(schema, rejected)


def test_a_schema_that_overflows_the_compilers_stack_is_refused():
    definitions = {"90": {}}
    for index in range(90):
        definitions[str(index)] = json.loads('{"items":' * 20 + f'{{"$ref": "#/$defs/{index + 1}"}}' + "}" * 20)
    with pytest.raises(LocalError, match="too complex"):
        check_schema(json.dumps({"$defs": definitions, "$ref": "#/$defs/0"}))


WORDS = st.sampled_from(
    ["type", "properties", "items", "allOf", "$ref", "enum", "required", "object", "array", "integer", "#", "minItems"]
)
SCHEMAS = st.recursive(
    WORDS | st.integers(-1, 300) | st.none() | st.booleans(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(WORDS, inner, max_size=4),
    max_leaves=12,
)


@given(SCHEMAS)
def test_any_json_is_translated_or_refused(schema):
    try:
        grammar = lark_grammar(json.dumps(schema))
    except LocalError as error:
        assert error.field.startswith("task.form")
    else:
        assert "panic" not in compile_grammar(grammar, build_tokenizer(())).get_error()


@pytest.mark.parametrize(
    ("schema", "path", "message"),
    [
        ("{", "", "not valid JSON"),
        ("7", "", "not a schema"),
        ('{"type": "wizard"}', ".type", "not a JSON type"),
        ('{"properties": {"a": {"type": "array", "uniqueItems": true}}}', ".a.uniqueItems", "not supported"),
        ('{"type": "array", "uniqueItems": true, "x-guidance": {"lenient": true}}', ".uniqueItems", "not supported"),
        ('{"items": {"type": "string", "format": "colour"}}', ".items.format", "not supported"),
        ('{"type": "string", "pattern": "("}', "", "regex"),
        ('{"$ref": "https://example.org/x"}', ".$ref", "external"),
        ('{"$ref": "#/$defs/missing"}', "", "/missing"),
        ('{"$ref": "#"}', "", "circular"),
        ('{"type": "object", "required": ["b"], "additionalProperties": false}', "", "'b'"),
        ('{"type": "array", "minItems": 3, "maxItems": 2}', "", "minItems"),
        ('{"enum": "cat"}', "", "enum"),
        (json.dumps({"anyOf": [{}] * 2_000}), "", "subschemas"),
        ('{"items": ' * 40 + "{}" + "}" * 40, ".items" * 33, "nested"),
        ("[" * 100_000, "", "not valid JSON"),
    ],
    ids=lambda value: value[:40],
)
def test_what_cannot_be_enforced_is_refused(schema, path, message):
    with pytest.raises(LocalError, match=message) as caught:
        check_schema(schema)
    assert caught.value.field == f"task.form{path}"[:160]
