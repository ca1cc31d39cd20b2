"""The types of settings. Each one checks a value, reads it from a flag, and describes itself in words and as a schema.

A checked value has one canonical form, which both JSON and TOML can hold.
"""

from __future__ import annotations

import json
import math
from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping
from contextlib import suppress
from numbers import Integral, Real
from os import PathLike, fspath
from typing import Any

from ...protocol.errors import LocalError

Schema = dict[str, Any]


def number_or_text(text: str) -> int | float | str:
    """Return the number that `text` spells, or else the text itself."""
    for number_type in (int, float):
        with suppress(ValueError):
            return number_type(text)
    return text


def _is_number(value: Any) -> bool:
    return isinstance(value, Real) and not isinstance(value, bool)


class ValueType(ABC):
    """The values that a setting can have."""

    description: str
    schema: Schema
    flag_type: type | tuple[str, ...] = str  # The type of the flag's value, or its choices.
    repeats = False  # Whether the flag may be given several times.

    @abstractmethod
    def canonical(self, value: Any) -> Any:
        """Return the canonical form of `value`, or None if it is not allowed."""

    def check(self, name: str, value: Any) -> Any:
        """Return the canonical form of `value`, or raise LocalError for the setting `name`."""
        if (result := self.canonical(value)) is None:
            if isinstance(value, Mapping) and self.schema.get("type") == "string":
                raise LocalError("cannot be a table", field=name, fix=f'write {name} = "…", with {self.description}')
            is_quoted = isinstance(value, str) and self.canonical(number_or_text(value)) is not None
            fix = "write the number without quotes" if is_quoted else self.description
            raise LocalError(f"{value!r:.60} is not allowed", field=name, fix=fix)
        try:
            json.dumps(result, ensure_ascii=False).encode(errors="surrogateescape")
        except UnicodeEncodeError:
            raise LocalError("is not valid Unicode", field=name, fix="remove the unpaired surrogate") from None
        return result

    def from_text(self, text: str) -> Any:
        """Convert the text of a flag to a value, which is checked later."""
        return text

    def is_plain(self, value: Any) -> bool:
        """Return whether `value` is plain data, and not a Python object such as a dataset or a function."""
        return value is None or isinstance(value, str | PathLike | Real)


class Switch(ValueType):
    """A setting that is on or off."""

    flag_type = bool

    def __init__(self) -> None:
        self.description = "true or false"
        self.schema = {"type": "boolean"}

    def canonical(self, value: Any) -> Any:
        return value if isinstance(value, bool) else None


class Integer(ValueType):
    """A whole number within inclusive bounds."""

    flag_type = int

    def __init__(self, low: int, high: int) -> None:
        self.low = low
        self.high = high
        self.description = f"a whole number from {low} to {high}"
        self.schema = {"type": "integer", "minimum": low, "maximum": high}

    def canonical(self, value: Any) -> Any:
        is_integer = _is_number(value) and isinstance(value, Integral)
        return int(value) if is_integer and self.low <= value <= self.high else None

    def from_text(self, text: str) -> Any:
        return number_or_text(text)


class Number(ValueType):
    """A number within bounds. `above` excludes the lower bound, and `below` the upper one."""

    flag_type = float

    def __init__(self, low: float, high: float, *, above: bool = False, below: bool = False) -> None:
        self.low = math.nextafter(low, math.inf) if above else low
        self.high = math.nextafter(high, -math.inf) if below else high
        start = f"above {low:g} and up" if above else f"from {low:g}"
        self.description = "0" if low == high == 0 else f"a number {start} to {'below ' * below}{high:g}"
        self.schema = {
            "type": "number",
            "exclusiveMinimum" if above else "minimum": low,
            "exclusiveMaximum" if below else "maximum": high,
        }

    def canonical(self, value: Any) -> Any:
        if not _is_number(value) or not self.low <= value <= self.high:
            return None
        return int(value) if isinstance(value, Integral) else float(value)

    def from_text(self, text: str) -> Any:
        return number_or_text(text)


class Choice(ValueType):
    """One of several lowercase words, given in any case."""

    def __init__(self, *choices: str) -> None:
        self.choices = choices
        self.flag_type = choices
        self.description = f"{', '.join(choices[:-1])} or {choices[-1]}" if choices[1:] else choices[0]
        self.schema = {"type": "string", "enum": list(choices)}

    def canonical(self, value: Any) -> Any:
        return value.lower() if isinstance(value, str) and value.lower() in self.choices else None


class Text(ValueType):
    """A text or a path that is not empty."""

    def __init__(self, description: str = "a text", flag_type: type = str) -> None:
        self.description = description
        self.flag_type = flag_type
        self.schema = {"type": "string", "minLength": 1}

    def canonical(self, value: Any) -> Any:
        text = fspath(value) if isinstance(value, PathLike) else value
        return text if isinstance(text, str) and text and "\0" not in text else None


class Names(ValueType):
    """A list of names. A flag separates them by commas, or gives a JSON list if a name contains one."""

    def __init__(self, description: str, *choices: str) -> None:
        self.description = description
        self.choices = choices
        item = {"type": "string", **({"enum": list(choices)} if choices else {})}
        self.schema = {"anyOf": [{"type": "array", "items": item}, item]}

    def canonical(self, value: Any) -> Any:
        if not isinstance(value, Iterable) or isinstance(value, Mapping):
            return None
        names = (value,) if isinstance(value, str) else tuple(value)
        if not all(isinstance(name, str) and (not self.choices or name in self.choices) for name in names):
            return None
        return tuple(sorted(names) if isinstance(value, set | frozenset) else map(str, names))

    def from_text(self, text: str) -> Any:
        if text.startswith("["):
            with suppress(ValueError, RecursionError):
                return json.loads(text)
        return [name.strip() for name in text.split(",")] if text else []

    def is_plain(self, value: Any) -> bool:
        return not any(map(callable, value if isinstance(value, Iterable) else [value]))


class Pair(ValueType):
    """Two numbers. A flag separates them by a comma."""

    def __init__(self, first: ValueType, second: ValueType, description: str) -> None:
        self.parts = (first, second)
        self.description = description
        self.schema = {"type": "array", "prefixItems": [first.schema, second.schema], "minItems": 2, "maxItems": 2}

    def canonical(self, value: Any) -> Any:
        if not isinstance(value, list | tuple) or len(value) != 2:
            return None
        pair = tuple(part.canonical(item) for part, item in zip(self.parts, value, strict=True))
        return None if None in pair else pair

    def from_text(self, text: str) -> Any:
        return [number_or_text(part) for part in text.split(",")] if "," in text else text


class AnyOf(ValueType):
    """A value of the first of several types that allows it."""

    def __init__(self, *options: ValueType, description: str = "") -> None:
        self.options = options
        self.description = description or ", or ".join(option.description for option in options)
        self.schema = {"anyOf": [option.schema for option in options]}

    def canonical(self, value: Any) -> Any:
        return next((result for option in self.options if (result := option.canonical(value)) is not None), None)

    def from_text(self, text: str) -> Any:
        return next((value for option in self.options if (value := option.from_text(text)) != text), text)


class Arguments(ValueType):
    """The keyword arguments of a function: numbers and texts by name. A flag gives them as JSON."""

    def __init__(self, example: str) -> None:
        self.description = f"numbers or texts by name, such as {example}"
        self.schema = {"type": "object", "additionalProperties": {"type": ["number", "string"]}}

    def canonical(self, value: Any) -> Any:
        if not isinstance(value, Mapping) or not all(isinstance(name, str) for name in value):
            return None
        item_type = AnyOf(Number(-(2**53), 2**53), Text())
        arguments = {name: item_type.canonical(item) for name, item in value.items()}
        return None if None in arguments.values() else arguments

    def from_text(self, text: str) -> Any:
        with suppress(ValueError, RecursionError):
            return json.loads(text)
        return text
