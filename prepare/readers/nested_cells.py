"""Parses a text that holds a list or an object: JSON, or what Python and NumPy print, as pandas writes it to CSV."""

from __future__ import annotations

import ast
import json
import re
from typing import Any

_LITERAL_MAX_CHARS = 1 << 20  # Python's parser takes about a hundred times the memory of its input
_LITERAL_START = re.compile(r"""\s*(?:[\[{(]|array\()+['"]""")
_LITERAL_TOKEN = re.compile(
    r"""'(?:[^'\\]|\\.)*+'?|"(?:[^"\\]|\\.)*+"?|(?P<ignored>,\s*+dtype=[^)]*|(?:array|list|np\.\w+)(?=\())|[\w.+-]+|\S"""
)


def looks_encoded(value: Any) -> bool:
    """Return whether a value is a text that begins like a list or an object."""
    return isinstance(value, str) and value.lstrip().startswith(("[", "{"))


def decode_cell(value: Any, *, python_literals: bool = True) -> Any:
    """Parse a cell that holds a list or an object. Any other value is returned unchanged."""
    if not looks_encoded(value):
        return value
    try:
        return json.loads(value)
    except (ValueError, RecursionError):
        if not python_literals or len(value) > _LITERAL_MAX_CHARS or not _LITERAL_START.match(value):
            return value
    try:
        # The trip through JSON rejects sets, and the `...` with which NumPy shortens a long array.
        return json.loads(json.dumps(ast.literal_eval(_as_python_literal(value))))
    except (ValueError, TypeError, SyntaxError, RecursionError, MemoryError):
        return value


def _as_python_literal(text: str) -> str:
    """Remove NumPy's `array` and `dtype`, and add the commas that it omits between the items of an array."""
    tokens = list[str]()
    for match in _LITERAL_TOKEN.finditer(text):
        if match["ignored"]:
            continue
        token = match[0]
        if tokens and tokens[-1] not in "[{(,:" and token not in "]}),:":
            tokens.append(",")
        tokens.append("None" if token == "nan" else token)
    return "".join(tokens)
