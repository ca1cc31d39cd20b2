"""From a JSON schema to the form of its documents. No torch.

Properties come in the order of the schema, those that are not required may be left out, and others never come: such a
document is valid by every schema that is taken. What a form cannot say, like a pattern or a smallest number, is refused
by its name and not ignored.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from ...protocol.errors import LocalError
from ..limits import FORM_BLANKS_MAX, FORM_DEPTH_MAX, FORM_DIGITS_MAX, FORM_ITEMS_MAX, FORM_PARTS_MAX
from .form import NOTHING, AnyTimes, Either, GrammarReference, InOrder, OneOf, OutputGrammar, Part, literal, up_to

_NOTES = frozenset(
    {"title", "description", "default", "examples", "$schema", "$id", "$comment", "$defs", "definitions", "deprecated"}
    | {"readOnly", "writeOnly"}
)
"""They say nothing about a document."""
_WORDS = {
    "object": {"properties", "required", "additionalProperties"},
    "array": {"items", "minItems", "maxItems"},
}
_BLANKS = up_to(FORM_BLANKS_MAX, OneOf(frozenset(b" \n\t")))
_DIGIT = OneOf(frozenset(b"0123456789"))
_HEX = OneOf(frozenset(b"0123456789abcdefABCDEF"))
_ESCAPED = Either((OneOf(frozenset(b'"\\/bfnrt')), InOrder((literal(b"u"), _HEX, _HEX, _HEX, _HEX))))
_PLAIN = OneOf(frozenset(range(0x20, 0x100)) - frozenset(b'"\\'))
_STRING = InOrder(
    (literal(b'"'), AnyTimes(Either((_PLAIN, InOrder((literal(b"\\"), _ESCAPED))))), literal(b'"')),
)
_INTEGER = InOrder(
    (
        Either((NOTHING, literal(b"-"))),
        Either((literal(b"0"), InOrder((OneOf(frozenset(b"123456789")), up_to(FORM_DIGITS_MAX, _DIGIT))))),
    )
)
_FRACTION = InOrder((literal(b"."), _DIGIT, up_to(FORM_DIGITS_MAX, _DIGIT)))
_POWER = InOrder((OneOf(frozenset(b"eE")), Either((NOTHING, OneOf(frozenset(b"+-")))), _DIGIT, up_to(2, _DIGIT)))
_NUMBER = InOrder((_INTEGER, Either((NOTHING, _FRACTION)), Either((NOTHING, _POWER))))
_VALUE = GrammarReference("any value")
_OBJECT = GrammarReference("any object")
_SIMPLE: dict[str, Part] = {
    "string": _STRING,
    "integer": _INTEGER,
    "number": _NUMBER,
    "boolean": Either((literal(b"true"), literal(b"false"))),
    "null": literal(b"null"),
}


def json_form(schema: str) -> OutputGrammar:
    """Raises LocalError (field 'task.form…') for a text that is no schema, or says what a form cannot."""
    try:
        document = msgspec.json.decode(schema.encode())
    except (ValueError, RecursionError):
        raise LocalError("is not valid JSON", field="task.form", fix="give a JSON schema") from None
    reader = _SchemaReader(document)
    return OutputGrammar(reader.read(document, "", 0), reader.named)


class _SchemaReader:
    """One schema. `named` grows with what it refers to."""

    def __init__(self, document: Any) -> None:
        self._document = document
        self._parts = 0
        any_array = _list(_VALUE, 0, None)
        self.named: dict[str, Part] = {
            "any value": Either((*_SIMPLE.values(), _OBJECT, any_array)),
            "any object": _map(_VALUE),
        }

    def read(self, schema: Any, where: str, depth: int) -> Part:
        """The form of what `schema` describes, which stands at `where`."""
        self._count(1, where, depth)
        if schema is True:
            return _VALUE
        if not isinstance(schema, dict):
            raise _refused(where, "is not a schema", "write an object")
        told = {name: value for name, value in schema.items() if name not in _NOTES}
        if "$ref" in told:
            return self._referred(told["$ref"], where, depth)
        for word in ("anyOf", "oneOf", "allOf"):
            if word in told:
                return self._joined(word, told[word], where, depth)
        if "enum" in told or "const" in told:
            values = told["enum"] if "enum" in told else [told["const"]]
            if not isinstance(values, list) or not values:
                raise _refused(f"{where}.enum", "lists no value", "write an array with at least one value")
            self._count(len(values), where, depth)
            return Either(tuple(literal(msgspec.json.encode(value)) for value in values))
        return self._typed(told, where, depth)

    def _count(self, parts: int, where: str, depth: int) -> None:
        self._parts += parts
        if self._parts > FORM_PARTS_MAX or depth > FORM_DEPTH_MAX:
            raise _refused(where, "is too large or too deep", "simplify the schema")

    def _typed(self, told: dict[str, Any], where: str, depth: int) -> Part:
        kinds = told.pop("type", None) or ("object" if "properties" in told else "array" if "items" in told else None)
        if kinds is None and not told:
            return _VALUE
        kinds = kinds if isinstance(kinds, list) and kinds else [kinds]
        known = set().union(*(_WORDS.get(kind, set()) for kind in kinds if isinstance(kind, str)))
        for name in told.keys() - known:
            raise _refused(
                f"{where}.{name[:64]}",
                "is not supported in structured output",
                "remove it, and validate the response yourself",
            )
        parts = [self._of_kind(kind, told, where, depth) for kind in kinds]
        return parts[0] if len(parts) == 1 else Either(tuple(parts))

    def _of_kind(self, kind: Any, told: dict[str, Any], where: str, depth: int) -> Part:
        if kind == "object":
            return self._object(told, where, depth)
        if kind == "array":
            item = self.read(told.get("items", True), f"{where}.items", depth + 1)
            least = told.get("minItems", 0)
            most = told.get("maxItems")
            counts = least, FORM_ITEMS_MAX if most is None else most
            if not all(type(count) is int for count in counts) or not 0 <= counts[0] <= counts[1] <= FORM_ITEMS_MAX:
                raise _refused(f"{where}.minItems", "is out of range", f"from 0 to {FORM_ITEMS_MAX}")
            self._count(least + (most or 0), where, depth)
            return _list(item, least, most)
        if not isinstance(kind, str) or kind not in _SIMPLE:
            raise _refused(
                f"{where}.type", "is not a JSON type", "string, number, integer, boolean, null, object or array"
            )
        return _SIMPLE[kind]

    def _object(self, told: dict[str, Any], where: str, depth: int) -> Part:
        properties = told.get("properties") or {}
        others = told.get("additionalProperties", True)
        required = told.get("required") or []
        named = isinstance(required, list) and all(isinstance(name, str) for name in required)
        if not isinstance(properties, dict) or not named:
            raise _refused(
                where, "is not a valid object schema", "properties must be an object, and required an array of names"
            )
        absent = [name for name in required if name not in properties]
        if absent and others is False:
            raise _refused(
                f"{where}.required", f"lists {absent[0][:64]!r}, which is not among the properties", "describe it"
            )
        properties = {**properties, **dict.fromkeys(absent, others)}
        if not properties:
            return literal(b"{}") if others is False else _map(self.read(others, where, depth + 1))
        if isinstance(others, dict):
            raise _refused(f"{where}.additionalProperties", "is not supported together with properties", "remove it")
        pairs = [
            (_pair(literal(msgspec.json.encode(name)), self.read(value, f"{where}.{name[:64]}", depth + 1)), name)
            for name, value in properties.items()
        ]
        # from the last one on: which may come next, and what may follow one. An end comes first, lest it be forgotten
        some: Part = NOTHING
        follows: Part = NOTHING
        may_end = True
        for pair, name in reversed(pairs):
            taken = InOrder((pair, follows))
            may_end = may_end and name not in required
            some = taken if some is NOTHING or name in required else Either((taken, some))
            more = InOrder((literal(b","), _BLANKS, some))
            follows = Either((NOTHING, more)) if may_end else more
        begins = Either((NOTHING, some)) if may_end else some
        return InOrder((literal(b"{"), _BLANKS, begins, _BLANKS, literal(b"}")))

    def _joined(self, word: str, options: Any, where: str, depth: int) -> Part:
        if not isinstance(options, list) or not options or (word == "allOf" and len(options) > 1):
            raise _refused(f"{where}.{word}", "is not supported in structured output", "merge them into one schema")
        read = [self.read(one, f"{where}.{word}[{index}]", depth + 1) for index, one in enumerate(options)]
        return Either(tuple(read))

    def _referred(self, name: Any, where: str, depth: int) -> Part:
        if not isinstance(name, str) or not name.startswith("#"):
            raise _refused(f"{where}.$ref", "is an external reference", "put it into $defs")
        if name not in self.named:
            found = self._document
            for step in name.removeprefix("#").split("/")[1:]:
                found = found.get(step.replace("~1", "/").replace("~0", "~")) if isinstance(found, dict) else None
            self.named[name] = NOTHING  # while it is read: it may hold itself
            self.named[name] = self.read(found, name[:64], depth + 1)
        return GrammarReference(name)


def _pair(name: Part, value: Part) -> Part:
    return InOrder((name, literal(b":"), _BLANKS, value))


def _map(value: Part) -> Part:
    """An object with any names."""
    pair = _pair(_STRING, value)
    more = AnyTimes(InOrder((literal(b","), _BLANKS, pair)))
    return InOrder((literal(b"{"), _BLANKS, Either((NOTHING, InOrder((pair, more)))), _BLANKS, literal(b"}")))


def _list(item: Part, least: int, most: int | None) -> Part:
    """An array with so many items."""
    next_one = InOrder((literal(b","), _BLANKS, item))
    rest: Sequence[Part] = (next_one,) * (least - 1)
    more = AnyTimes(next_one) if most is None else up_to(most - max(1, least), next_one)
    some = InOrder((item, *rest, more)) if most != 0 else NOTHING
    inner = some if least else Either((NOTHING, some))
    return InOrder((literal(b"["), _BLANKS, inner, _BLANKS, literal(b"]")))


def _refused(where: str, message: str, fix: str) -> LocalError:
    return LocalError(message, field=f"task.form{where}"[:160], fix=fix)
