"""Reads small JSON and TOML documents strictly. Every error is a LocalError for the given `field`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, NoReturn

from ...common.toml import load_toml
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError


class UnreadableFile(LocalError):
    """A file cannot be opened or decoded. The message names its path."""


def read_text(path: Path, field: str, max_bytes: int) -> str:
    """Read a text file of at most `max_bytes`."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
        _check_size(len(data), field, max_bytes)
        return decode_text(data)
    except OSError as error:
        raise UnreadableFile(f"{path}: {error.strerror}", field=field, fix="correct the path") from None
    except ValueError as error:
        raise UnreadableFile(f"{path!s:.200}: {error}", field=field, fix="save it as UTF-8") from None


def decode_text(data: bytes) -> str:
    """Decode UTF-8, or UTF-16 as PowerShell writes it. Raises ValueError."""
    return data.decode(json.detect_encoding(data))


def parse_json(text: str | bytes, field: str, max_bytes: int) -> Any:
    """Parse JSON, rejecting duplicate keys, NaN and Infinity. Whole numbers such as 16.0 become integers."""
    _check_size(len(text), field, max_bytes)
    try:
        return json.loads(
            text, object_pairs_hook=_reject_duplicate_keys, parse_constant=_reject_constant, parse_float=_parse_number
        )
    except (ValueError, RecursionError) as error:
        raise LocalError(f"is not JSON: {cause_of(error)}", field=field, fix="see docs/reference/graph.md") from None


def parse_toml(text: str, field: str) -> dict[str, Any]:
    try:
        return load_toml(text)
    except ValueError as error:
        raise LocalError(f"is not TOML: {cause_of(error)}", field=field, fix="see docs/reference/graph.md") from None


def _check_size(size: int, field: str, max_bytes: int) -> None:
    if size > max_bytes:
        raise LocalError(f"has more than {max_bytes:,} bytes", field=field, fix="use a Python job file")


def _reject_duplicate_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    result = dict[str, object]()
    for key, value in pairs:
        if key in result:
            raise ValueError(f"the key {key[:40]!a} appears twice")
        result[key] = value
    return result


def _parse_number(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number")
