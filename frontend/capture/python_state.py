"""The Python state that a step can reach: attributes of its modules and of the user's own objects and classes, the
closures of its functions, and the global variables that the user's functions name."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, is_dataclass
from functools import partial
from types import CellType, CodeType, FunctionType, MemberDescriptorType, MethodType, ModuleType, SimpleNamespace
from typing import Any

from torch import Tensor, nn

from .places import is_users

_CONTAINERS = (OrderedDict, dict, list, set, deque)  # an OrderedDict is a dict too, but dict's methods would break it
_PLAIN = (int, float, str, bytes, type(None), Tensor)
_ITEMS_MAX = 10_000  # a larger container is data, and its items are not searched
_UNSET = object()
_PACKAGE = __name__.partition(".")[0]


@dataclass(frozen=True, slots=True)
class Holder:
    """Something whose contents a step can change: a container of the built-in `kind`, or else an object."""

    name: str
    target: Any
    kind: Any = None
    keys: tuple[str, ...] | None = None  # the only keys or attributes that matter
    dotted: bool = False  # whether its keys are written as attributes

    def items(self) -> list[tuple[Any, Any]]:
        """Read with the built-in methods, as they are written: a subclass may refuse changes, or do more."""
        if self.keys is not None:
            read = self.target.get if self.kind else partial(_attribute, self.target)
            return [(key, value) for key in self.keys if (value := read(key, _UNSET)) is not _UNSET]
        if issubclass(self.kind, dict):
            return list(self.kind.items(self.target))
        return list(enumerate(self.kind.__iter__(self.target)))

    def put(self, key: Any, value: Any) -> None:
        """Replace one item."""
        if self.kind is not None:
            self.kind.__setitem__(self.target, key, value)
        else:
            (type if isinstance(self.target, type) else object).__setattr__(self.target, key, value)

    def refill(self, items: list[tuple[Any, Any]]) -> None:
        """Replace all items."""
        if self.keys is None:
            self.kind.clear(self.target)
        else:
            for key in dict(self.items()).keys() - dict(items).keys():
                (dict.__delitem__ if self.kind else delattr)(self.target, key)
        if self.kind in (set, list, deque):
            (set.update if self.kind is set else self.kind.extend)(self.target, [value for _, value in items])
        else:
            for key, value in items:
                self.put(key, value)

    def name_of(self, key: Any) -> str:
        """What the user's code calls an item."""
        if isinstance(self.target, CellType) or (self.dotted and key == "_modules"):
            return self.name
        if self.dotted or (key.__class__ is str and key.replace("_", "").isalnum()):
            return f"{self.name}.{key}".removeprefix(".")
        return f"{self.name}[{key if isinstance(key, int | str) else id(key)!r}]"


class PythonState:
    """A snapshot of which objects are where. It does not look into tensors or arrays."""

    def __init__(self, root: nn.Module) -> None:
        self.held: list[tuple[Holder, list[tuple[Any, Any]]]] = []
        self.objects: dict[int, tuple[str, Any]] = {}
        """All that was reached, each with its shortest name."""
        waiting = deque[tuple[str, Any]]([("", root)])
        while waiting:
            name, value = waiting.popleft()
            if id(value) in self.objects:
                continue
            self.objects[id(value)] = name, value
            if isinstance(value, _PLAIN):
                continue
            if type(value) in _CONTAINERS:  # most objects are a module's empty tables of hooks
                holders = [Holder(name, value, type(value))]
            else:
                waiting.extend(_fixed_parts(name, value))
                holders = list(_holders(name, value))
            for holder in holders:
                self.held.append((holder, items := holder.items()))
                if 0 < len(items) <= _ITEMS_MAX:
                    waiting.extend((holder.name_of(key), item) for key, item in items if id(item) not in self.objects)

    def changed(self) -> list[str]:
        """The names of what has been replaced, added or removed since."""
        names = []
        for holder, before in self.held:
            if not _same(now := holder.items(), before):
                old = dict(before)
                new = [key for key, value in now if old.get(key, _UNSET) is not value]
                names += [holder.name_of(key) for key in new if len(now) == len(before) or holder.dotted] or [
                    holder.name
                ]
        return names

    def restore(self) -> None:
        """Put every object back in its place."""
        for holder, before in self.held:
            if not _same(holder.items(), before):
                holder.refill(before)


def _same(now: list[tuple[Any, Any]], before: list[tuple[Any, Any]]) -> bool:
    return len(now) == len(before) and all(
        one[1] is other[1] and (one[0] is other[0] or (isinstance(one[0], int) and one[0] == other[0]))
        for one, other in zip(now, before, strict=True)
    )


def _attribute(target: Any, name: str, default: object) -> Any:
    try:
        return vars(target).get(name, default) if isinstance(target, type) else getattr(target, name, default)
    except ValueError:  # an empty cell
        return default


def _holders(name: str, value: Any) -> Iterator[Holder]:
    if kind := next((one for one in _CONTAINERS if isinstance(value, one)), None):
        yield Holder(name, value, kind)
    if isinstance(value, CellType):
        yield Holder(name, value, keys=("cell_contents",))
    elif isinstance(value, FunctionType):
        if is_users(value.__code__.co_filename):
            names = tuple(dict.fromkeys(_names_in(value.__code__)))
            yield Holder("", value.__globals__, dict, names, dotted=True)
            yield Holder(value.__name__, vars(value), dict, dotted=True)
            for one in (value.__globals__.get(key) for key in names):
                if isinstance(one, ModuleType) and _is_users_module(one):
                    yield Holder(one.__name__, vars(one), dict, names, dotted=True)
    elif isinstance(value, type):
        if _is_users_class(value):
            keys = tuple(key for key in vars(value) if key in ("__call__", "__next__") or not key.startswith("__"))
            yield Holder(value.__name__, value, keys=keys, dotted=True)
    elif isinstance(value, nn.Module | SimpleNamespace | Namespace) or is_dataclass(value) or _is_users(value):
        if isinstance(getattr(value, "__dict__", None), dict):
            yield Holder(name, vars(value), dict, dotted=True)
        if _is_users(value) and (slots := _slots_of(type(value))):
            yield Holder(name, value, keys=slots, dotted=True)


def _fixed_parts(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """What an object leads to, and always will."""
    if isinstance(value, tuple) and len(value) <= _ITEMS_MAX:
        yield from ((f"{name}[{at}]", one) for at, one in enumerate(value))
    elif isinstance(value, FunctionType):
        yield from zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
        yield from ((f"a default of {value.__name__}", one) for one in (value.__defaults__, value.__kwdefaults__))
    elif isinstance(value, MethodType | staticmethod | classmethod):
        yield from ((name, one) for one in (value.__func__, getattr(value, "__self__", None)))
    elif isinstance(value, property):
        yield name, value.fget
    elif isinstance(value, partial):
        yield from ((name, one) for one in (value.func, value.args, value.keywords))
    yield from (
        (name, one) for one in (value if isinstance(value, type) else type(value)).__mro__ if _is_users_class(one)
    )


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names_in(inner)


def _slots_of(kind: type) -> tuple[str, ...]:
    owners = filter(_is_users_class, kind.__mro__)
    return tuple(key for owner in owners for key, one in vars(owner).items() if isinstance(one, MemberDescriptorType))


def _is_users(value: object) -> bool:
    return _is_users_class(type(value))


def _is_users_class(kind: type) -> bool:
    """The module of a job file has gone by now, and that of a notebook has no file."""
    name = getattr(kind, "__module__", None)
    return name == "__main__" or name not in sys.modules or _is_users_module(sys.modules[name])


def _is_users_module(module: ModuleType) -> bool:
    file = vars(module).get("__file__")
    return isinstance(file, str) and is_users(file) and module.__name__.partition(".")[0] != _PACKAGE
