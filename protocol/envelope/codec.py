"""The strict MessagePack codec of protocol messages (docs/internals/protocol.md, Encoding).

`decode` bounds size, nesting and item counts before any typed value exists, then validates against the message type,
and last insists on the one canonical encoding: the same value always has the same bytes, so digests of decoded
messages are stable. Hostile bytes raise RemoteError and nothing else.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from itertools import chain
from typing import Any, TypeVar

import msgpack
import msgspec

from ..causes import cause_of
from ..errors import RemoteError
from ..limits.shared import MAX_DEPTH, MAX_ITEMS

T = TypeVar("T", bound=msgspec.Struct)


def encode(message: msgspec.Struct) -> bytes:
    """Return the canonical bytes of a message: a map of its fields in declared order; other maps are sorted by key."""
    return msgspec.msgpack.encode(message, order="deterministic")


def decode(data: bytes, kind: type[T], *, max_bytes: int, max_items: int = MAX_ITEMS) -> T:
    """Parse untrusted `data` as a message of type `kind`. Raises RemoteError."""
    if len(data) > max_bytes:
        raise RemoteError(f"{kind.__name__}: {len(data)} bytes, at most {max_bytes} are allowed")
    counter = _ContainerCounter(max_items)
    try:
        raw = msgpack.unpackb(
            data,
            raw=False,
            strict_map_key=True,
            max_array_len=max_items,
            max_map_len=MAX_ITEMS,
            max_ext_len=0,
            max_str_len=max_bytes,
            max_bin_len=max_bytes,
            list_hook=counter.count,
            object_hook=counter.count,
        )
        if counter.containers >= MAX_DEPTH:  # Fewer cannot be nested too deeply.
            _check_depth(raw)
        message = msgspec.convert(raw, kind, builtin_types=(bytes,))
        canonical = encode(message) == data
    except (ValueError, TypeError, OverflowError, RecursionError, msgspec.MsgspecError, msgpack.UnpackException) as e:
        raise RemoteError(f"{kind.__name__}: {cause_of(e, 200)}") from None
    if not canonical:
        raise RemoteError(f"{kind.__name__}: not in canonical encoding")
    return message


@dataclass(slots=True)
class _ContainerCounter:
    """Limits the containers of a message and their entries. An empty container takes 64 times its encoded size."""

    max_containers: int
    containers: int = 0
    entries: int = 0

    def count(self, container: Any) -> Any:
        """Count a container that the decoder has read, and return it. Raises ValueError beyond a limit."""
        self.containers += 1
        self.entries += len(container)
        if self.containers > self.max_containers:
            raise ValueError(f"more than {self.max_containers} containers")
        if self.entries > MAX_ITEMS**2:
            raise ValueError(f"more than {MAX_ITEMS**2} entries")
        return container


def _check_depth(value: object) -> None:
    """Raise ValueError if `value` is nested too deeply. This iterates, so that it cannot exhaust the stack."""
    level = [value]
    for _ in range(MAX_DEPTH):
        children = (
            item.values() if isinstance(item, dict) else item for item in level if isinstance(item, dict | list)
        )
        level = list(chain.from_iterable(children))
        if not level:
            return
    raise ValueError(f"nested deeper than {MAX_DEPTH}")


def read_json(data: bytes | str) -> Any:
    """Parse JSON, rejecting duplicate keys because parsers disagree about which one counts.

    Raises ValueError, or RecursionError if the document is nested too deeply.
    """

    def build_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
        members = dict[str, Any]()
        for name, value in pairs:
            if name in members:
                raise ValueError(f"duplicate key {name[:40]!a}")
            members[name] = value
        return members

    return json.loads(data, object_pairs_hook=build_object)
