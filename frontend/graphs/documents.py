"""Small JSON and TOML documents, read strictly. Errors are LocalError for `field`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, NoReturn

from ...common.toml import load_toml
from ...protocol.causes import cause_of
from ...protocol.errors import LocalError


def read_text(path: Path, field: str, max_bytes: int) -> str:
    """In UTF-8, or in UTF-16 as Windows saves it."""
    try:
        with path.open("rb") as file:
            data = file.read(max_bytes + 1)
        _check_size(len(data), field, max_bytes)
        return data.decode("utf-16" if data[:2] in (b"\xff\xfe", b"\xfe\xff") else "utf-8-sig")
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field=field, fix="correct the path") from None
    except ValueError as error:
        raise LocalError(f"{path!s:.200}: {error}", field=field, fix="save it as UTF-8") from None


def parse_json(text: str | bytes, field: str, max_bytes: int) -> Any:
    """A key that appears twice, NaN and Infinity are refused. A number such as 16.0 is the integer."""
    _check_size(len(text), field, max_bytes)
    try:
        return json.loads(text, object_pairs_hook=_unique, parse_constant=_not_a_number, parse_float=_number)
    except (ValueError, RecursionError) as error:
        raise LocalError(f"is not JSON: {cause_of(error)}", field=field, fix="see docs/graph.md") from None


def parse_toml(text: str, field: str) -> dict[str, Any]:
    try:
        return load_toml(text)
    except ValueError as error:
        raise LocalError(f"is not TOML: {cause_of(error)}", field=field, fix="see docs/graph.md") from None


def _check_size(size: int, field: str, max_bytes: int) -> None:
    if size > max_bytes:
        raise LocalError(f"has more than {max_bytes:,} bytes", field=field, fix="use a Python job file")


def _unique(pairs: list[tuple[str, object]]) -> dict[str, object]:
    found = dict[str, object]()
    for key, value in pairs:
        if key in found:
            raise ValueError(f"the key {key[:40]!a} appears twice")
        found[key] = value
    return found


def _number(text: str) -> float:
    number = float(text)
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def _not_a_number(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a number")
