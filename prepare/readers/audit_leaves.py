"""Lists the single values of a record, at any depth, and makes copies of the record in which one is replaced."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, NamedTuple

from .nested_cells import decode_cell

Address = tuple[Any, ...]
_NAMED_BY_USER = ("arguments", "properties")  # The keys of these objects are data, like their values.


class Leaf(NamedTuple):
    """A text, number or flag in a record."""

    value: Any
    address: Address  # The keys and indices that lead to it.
    path: str  # Its name in a report, which all leaves of its kind share, such as `messages[].content`.
    role: str  # The role of the message that it is in, if any.
    is_key: bool = False


def leaves_of(value: Any, address: Address = (), path: str = "", role: str = "") -> Iterator[Leaf]:
    """Yield all leaves that are not empty."""
    if isinstance(value, dict):
        speaker = value.get("role", value.get("from"))
        role = role or (speaker if isinstance(speaker, str) and address else "")
        keys_are_data = len(address) > 2 and address[-1] in _NAMED_BY_USER and not path.endswith("*")
        for key, item in value.items():
            item_path = f"{path}.{'*' if keys_are_data else key}" if address else str(key)
            if keys_are_data:
                yield Leaf(str(key), (*address, key), item_path, role, is_key=True)
            yield from leaves_of(item, (*address, key), item_path, role)
    elif isinstance(value, list):
        item_path = f"{path}[]"
        for index, item in enumerate(value):
            yield from leaves_of(item, (*address, index), item_path, role)
    elif value is not None and value != "":
        yield Leaf(value, address, path, role)


def replaced(value: Any, address: Address, replacement: Any) -> Any:
    """Return a copy of `value` with `replacement` at an address, which may lead into a text that holds JSON."""
    if not address:
        return replacement
    if isinstance(value, str):
        return json.dumps(replaced(decode_cell(value), address, replacement), ensure_ascii=False)
    copy = value.copy()
    copy[address[0]] = replaced(value[address[0]], address[1:], replacement)
    return copy
