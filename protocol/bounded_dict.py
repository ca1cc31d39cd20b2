"""Keeps mappings small, for state that untrusted peers can make a node store."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import MutableMapping
from typing import Any, Self, TypeVar, overload

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")


class BoundedDict(dict[K, V]):
    """A dictionary that evicts its least recently written entry when it is full.

    It is read for every message, so reading is left to `dict`, which is several times faster than a cache class.
    """

    def __init__(self, max_size: int) -> None:
        super().__init__()
        self._max_size = max_size
        self._write_order = OrderedDict[K, None]()

    def __setitem__(self, key: K, value: V) -> None:
        if key in self:
            self._write_order.move_to_end(key)
        else:
            if len(self) >= self._max_size:
                self.popitem()
            self._write_order[key] = None
        dict.__setitem__(self, key, value)

    def __delitem__(self, key: K) -> None:
        dict.__delitem__(self, key)
        del self._write_order[key]

    @overload
    def pop(self, key: K, /) -> V: ...
    @overload
    def pop(self, key: K, default: V | T, /) -> V | T: ...
    def pop(self, key: K, /, *default: Any) -> Any:
        self._write_order.pop(key, None)
        return dict.pop(self, key, *default)

    def popitem(self) -> tuple[K, V]:
        """Remove and return the least recently written entry."""
        key, _ = self._write_order.popitem(last=False)
        return key, dict.pop(self, key)

    def clear(self) -> None:
        dict.clear(self)
        self._write_order.clear()

    def __reduce__(self) -> tuple[Any, ...]:
        """Rebuild a copy by writing the entries, oldest first. The default would share or lack `_write_order`."""
        return BoundedDict, (self._max_size,), None, None, ((key, self[key]) for key in self._write_order)

    # Those of `dict` would bypass `__setitem__`.
    setdefault = MutableMapping.setdefault
    update = MutableMapping.update

    def __ior__(self, other: Any) -> Self:  # type: ignore[override,misc]
        MutableMapping.update(self, other)
        return self


def count_down(counts: dict[K, int], key: K) -> None:
    """Subtract one from a key's count, and remove the key at zero."""
    counts[key] -= 1
    if counts[key] <= 0:
        del counts[key]
