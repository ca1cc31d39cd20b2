"""The allow list of operators and their signatures, read from `operations.tsv` without importing torch.

An operator is an ATen overload, named as in `torch.ops.aten`, or a fused operator from `fused.py`. Its family
determines its cost model and the operands that it accepts.

A signature has one code per argument: T tensor or scalar, i integer, n and f number, b bool, s string, d dtype, m
memory format, D device, and G generator (always null). The suffix `s` means a list, `?` nullable, and `=` optional.
Keyword arguments follow a bar. Fuzz a new operator with `scripts/fuzz_operations.py` before adding its row.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any, Literal, cast

from ..limits import DIMENSION_MAX, LIST_MAX

Family = Literal[
    "attention", "convolution", "create", "cubic", "einsum", "image", "index", "loss", "map", "matmul", "norm",
    "random", "recurrent", "view", "write",
]  # fmt: skip
SIZES: Mapping[str, int] = {
    "float32": 4, "float64": 8, "bfloat16": 2, "float16": 2, "complex64": 8, "int64": 8, "int32": 4, "int16": 2,
    "int8": 1, "uint8": 1, "bool": 1,
}  # fmt: skip
"""The element size of each dtype, in bytes."""
_FORMATS = ("contiguous_format", "preserve_format")
_NON_FINITE = ("inf", "-inf", "nan")
_WORD = re.compile(r"[a-zA-Z,.> -]{1,64}")
_OPEN_SLICE_END = (1 << 63) - 1  # PyTorch's end index for an open-ended slice


@dataclass(frozen=True, slots=True)
class Operation:
    """One row of the table. `positional` and `named` hold the type codes of positional and keyword arguments."""

    name: str
    family: Family
    positional: tuple[str, ...]
    required_count: int  # the number of required positional arguments
    named: Mapping[str, str]


@cache
def operations() -> Mapping[str, Operation]:
    """Return the supported operators by name."""
    return read_operations(Path(__file__).with_name("operations.tsv"))


def read_operations(table: Path) -> Mapping[str, Operation]:
    """Parse a file in the format of `operations.tsv`."""
    return {row.name: row for row in map(_parse, table.read_text("utf-8").splitlines()[1:])}


def _parse(line: str) -> Operation:
    name, family, signature = line.split("\t")
    positional, _, keywords = signature.partition("|")
    keys = dict(cast("tuple[str, str]", tuple(item.rstrip("=").split(":"))) for item in keywords.split())
    kinds = positional.split()
    required_count = sum(1 for kind in kinds if not kind.endswith("="))
    return Operation(name, cast(Family, family), tuple(kind.rstrip("=") for kind in kinds), required_count, keys)


def fits(kind: str, value: Any, slot_count: int) -> bool:
    """Return whether an untrusted argument matches the type code `kind`. References must be less than `slot_count`."""
    if len(kind) > 1:
        if kind[-1] == "s":
            return (
                isinstance(value, list)
                and len(value) <= LIST_MAX
                and all(fits(kind[:-1], item, slot_count) for item in value)
            )
        return (kind[-1] == "?" and value is None) or fits(kind[:-1], value, slot_count)
    if isinstance(value, dict):
        return len(value) == 1 and _fits_tagged(kind, *next(iter(value.items())), slot_count)
    if kind in "fnT":  # PyTorch takes a number where it wants a tensor: x * 0.5
        return type(value) in (float, bool) or is_integer(value)
    if kind == "i":
        return is_integer(value) or value == _OPEN_SLICE_END
    if kind == "b":
        return type(value) is bool
    return kind == "s" and isinstance(value, str) and _WORD.fullmatch(value) is not None


def _fits_tagged(kind: str, tag: object, payload: Any, slot_count: int) -> bool:
    match tag:
        case "v":
            return kind == "T" and is_integer(payload, 0) and payload < slot_count
        case "dtype":
            return kind == "d" and isinstance(payload, str) and payload in SIZES
        case "device":
            return kind == "D" and payload == 0
        case "format":
            return kind == "m" and payload in _FORMATS
        case "float":
            return kind in "fnT" and payload in _NON_FINITE
        case _:
            return False


def is_integer(value: object, low: int = -DIMENSION_MAX) -> bool:
    """Return whether `value` is an int, not a bool, within the range of tensor sizes and indices."""
    return type(value) is int and low <= value <= DIMENSION_MAX


def references(value: Any) -> list[int]:
    """Return the slots of the graph values that an argument refers to."""
    slots: list[int] = []
    for item in value if isinstance(value, list) else [value]:
        if isinstance(item, dict):
            if "v" in item:
                slots.append(item["v"])
        elif isinstance(item, list):
            slots += references(item)
    return slots
