"""Parses a query string into a struct whose fields all have defaults. Unknown parameters are ignored."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Annotated, Any

from msgspec import Meta, inspect

from ...protocol.errors import LocalError

_DIGITS_MAX = 15
WholeNumber = Annotated[int, Meta(ge=0)]


def parse_query(kind: Any, parameters: Mapping[str, str]) -> Any:
    """Return an instance of `kind`. A dict field is written as `name[key]=value`. Raises LocalError."""
    values = dict[str, object]()
    for field in _fields(kind):
        if isinstance(field.type, inspect.DictType):
            prefix = f"{field.name}["
            entries = ((name, text) for name, text in parameters.items() if name.startswith(prefix))
            values[field.name] = {name[len(prefix) : -1]: text for name, text in entries}
        elif field.name in parameters:
            values[field.name] = _parse_value(field, parameters[field.name])
    return kind(**values)


@cache
def _fields(kind: Any) -> tuple[inspect.Field, ...]:
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    return info.fields


def _parse_value(field: inspect.Field, text: str) -> object:
    match field.type:
        case inspect.StrType():
            return text
        case inspect.LiteralType(values=choices):
            if text in choices:
                return text
            fix = f"give {' or '.join(map(str, choices))}"
        case inspect.IntType(ge=int(minimum), le=maximum):
            is_number = text.isascii() and text.isdecimal() and len(text) <= _DIGITS_MAX
            if is_number and minimum <= int(text) and (maximum is None or int(text) <= maximum):
                return int(text)
            fix = f"give a whole number from {minimum}" + ("" if maximum is None else f" to {maximum}")
        case _:
            raise TypeError(f"the query parameter {field.name} has an unsupported type")
    raise LocalError(f"is {text[:32]!r}", field=field.name, fix=fix)
