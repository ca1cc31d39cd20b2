"""Which operations a program may use, and what arguments they take: `operations.tsv`, one row for each. No torch.

An operation is an ATen overload, named as `torch.ops.aten` has it, or one of `fused.py`. Its family says what it costs,
and what it may be given.

Types of arguments: T tensor (or a number), i integer, n f numbers, b flag, s word, d dtype, m memory format,
D device, G nothing; then `s` for a list, `?` where null is allowed, `=` where the argument may be left out. Named ones
follow a bar. A new operation is a new row, once `scripts/fuzz_operations.py` has met it.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Literal, cast

from ..limits import LIST_MAX, SIDE_MAX

Family = Literal[
    "attention", "convolution", "create", "cubic", "einsum", "image", "index", "loss", "map", "matmul", "norm",
    "random", "recurrent", "view", "write",
]  # fmt: skip
SIZES: Mapping[str, int] = {
    "float32": 4, "float64": 8, "bfloat16": 2, "float16": 2, "complex64": 8, "int64": 8, "int32": 4, "int16": 2,
    "int8": 1, "uint8": 1, "bool": 1,
}  # fmt: skip
"""Bytes of an element, by type."""
_FORMATS = ("contiguous_format", "preserve_format")
_SPECIAL = ("inf", "-inf", "nan")
_WORD = re.compile(r"[a-zA-Z,.> -]{1,64}")
_LAST = (1 << 63) - 1  # what PyTorch writes for the end of a slice without one


@dataclass(frozen=True, slots=True)
class Operation:
    """What one row says."""

    name: str
    family: Family
    places: tuple[str, ...]
    needed: int  # arguments that must be there
    named: Mapping[str, str]


@cache
def operations() -> Mapping[str, Operation]:
    """The table, by name."""
    return read_operations(Path(__file__).with_name("operations.tsv"))


def read_operations(table: Path) -> Mapping[str, Operation]:
    """A table in the form of `operations.tsv`."""
    return {row.name: row for row in map(_parse, table.read_text("utf-8").splitlines()[1:])}


def _parse(line: str) -> Operation:
    name, family, signature = line.split("\t")
    places, _, named = signature.partition("|")
    keys = dict(cast("tuple[str, str]", tuple(item.rstrip("=").split(":"))) for item in named.split())
    kinds = places.split()
    needed = sum(1 for kind in kinds if not kind.endswith("="))
    return Operation(name, cast(Family, family), tuple(kind.rstrip("=") for kind in kinds), needed, keys)


def fits(kind: str, value: Any, below: int) -> bool:
    """Whether a hostile value has a type of the table; it may refer to the values before number `below`."""
    if len(kind) > 1:
        if kind[-1] == "s":
            return (
                isinstance(value, list) and len(value) <= LIST_MAX and all(fits(kind[:-1], one, below) for one in value)
            )
        return (kind[-1] == "?" and value is None) or fits(kind[:-1], value, below)
    if isinstance(value, dict):
        return len(value) == 1 and _fits_tagged(kind, *next(iter(value.items())), below)
    if kind in "fnT":  # PyTorch takes a number where it wants a tensor: x * 0.5
        return type(value) in (float, bool) or is_integer(value)
    if kind == "i":
        return is_integer(value) or value == _LAST
    if kind == "b":
        return type(value) is bool
    return kind == "s" and isinstance(value, str) and _WORD.fullmatch(value) is not None


def _fits_tagged(kind: str, tag: object, inner: Any, below: int) -> bool:
    match tag:
        case "v":
            return kind == "T" and is_integer(inner, 0) and inner < below
        case "dtype":
            return kind == "d" and isinstance(inner, str) and inner in SIZES
        case "device":
            return kind == "D" and inner == 0
        case "format":
            return kind == "m" and inner in _FORMATS
        case "float":
            return kind in "fnT" and inner in _SPECIAL
        case _:
            return False


def is_integer(value: object, low: int = -SIDE_MAX) -> bool:
    """Whether it is a whole number that can be a side of a tensor, or an index; no flag."""
    return type(value) is int and low <= value <= SIDE_MAX


def references(value: Any) -> list[int]:
    """The values that an argument refers to."""
    found: list[int] = []
    for one in value if isinstance(value, list) else [value]:
        if isinstance(one, dict):
            if "v" in one:
                found.append(one["v"])
        elif isinstance(one, list):
            found += references(one)
    return found
