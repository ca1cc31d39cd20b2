"""Snapshots and restores the Python state that a step can reach.

This covers attributes of its modules and of the user's objects and classes, the closures of its functions, and the
global variables that the user's functions refer to.
"""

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

from .places import is_user_file

_CONTAINERS = (OrderedDict, dict, list, set, deque)  # an OrderedDict is a dict too, but dict's methods would break it
_LEAF_TYPES = (int, float, str, bytes, type(None), Tensor)
_ITEMS_MAX = 10_000  # a larger container is data, and its items are not searched
_UNSET = object()
_PACKAGE = __name__.partition(".")[0]


@dataclass(frozen=True, slots=True)
class StateContainer:
    """A mutable container of the built-in type `kind`, or an object with attributes if `kind` is None."""

    name: str
    target: Any
    kind: Any = None
    keys: tuple[str, ...] | None = None  # the only keys or attributes that matter
    dotted: bool = False  # whether its keys are written as attributes

    def items(self) -> list[tuple[Any, Any]]:
        """Return the (key, value) pairs.

        Reads and writes use the built-in type's methods, because a subclass may reject changes or have side effects.
        """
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
        """Return an item's name as it would be written in the user's code."""
        if isinstance(self.target, CellType) or (self.dotted and key == "_modules"):
            return self.name
        if self.dotted or (key.__class__ is str and key.replace("_", "").isalnum()):
            return f"{self.name}.{key}".removeprefix(".")
        return f"{self.name}[{key if isinstance(key, int | str) else id(key)!r}]"


class PythonState:
    """A snapshot of the references between reachable objects. The contents of tensors and arrays are not copied."""

    def __init__(self, root: object) -> None:
        self.contents: list[tuple[StateContainer, list[tuple[Any, Any]]]] = []
        self.objects: dict[int, tuple[str, Any]] = {}
        """Maps the id of each reachable object to its shortest name and the object itself."""
        queue = deque[tuple[str, Any]]([("", root)])
        while queue:
            name, value = queue.popleft()
            if id(value) in self.objects:
                continue
            self.objects[id(value)] = name, value
            if isinstance(value, _LEAF_TYPES):
                continue
            if type(value) in _CONTAINERS:  # most objects are a module's empty tables of hooks
                containers = [StateContainer(name, value, type(value))]
            else:
                queue.extend(_fixed_references(name, value))
                containers = list(_containers_of(name, value))
            for container in containers:
                items = container.items()
                self.contents.append((container, items))
                if 0 < len(items) <= _ITEMS_MAX:
                    queue.extend((container.name_of(key), item) for key, item in items if id(item) not in self.objects)

    def changed(self) -> list[str]:
        """Return the names of the items that were replaced, added or removed since the snapshot."""
        names = []
        for container, before in self.contents:
            current_items = container.items()
            if not _same_items(current_items, before):
                old = dict(before)
                new = [key for key, value in current_items if old.get(key, _UNSET) is not value]
                item_names = [
                    container.name_of(key) for key in new if len(current_items) == len(before) or container.dotted
                ]
                names += item_names or [container.name]
        return names

    def restore(self) -> None:
        """Put every object back in its place."""
        for container, before in self.contents:
            if not _same_items(container.items(), before):
                container.refill(before)


def _same_items(current_items: list[tuple[Any, Any]], before: list[tuple[Any, Any]]) -> bool:
    return len(current_items) == len(before) and all(
        item[1] is other[1] and (item[0] is other[0] or (isinstance(item[0], int) and item[0] == other[0]))
        for item, other in zip(current_items, before, strict=True)
    )


def _attribute(target: Any, name: str, default: object) -> Any:
    try:
        return vars(target).get(name, default) if isinstance(target, type) else getattr(target, name, default)
    except ValueError:  # an empty cell
        return default


def _containers_of(name: str, value: Any) -> Iterator[StateContainer]:
    if kind := next((candidate for candidate in _CONTAINERS if isinstance(value, candidate)), None):
        yield StateContainer(name, value, kind)
    if isinstance(value, CellType):
        yield StateContainer(name, value, keys=("cell_contents",))
    elif isinstance(value, FunctionType):
        if is_user_file(value.__code__.co_filename):
            names = tuple(dict.fromkeys(_names_in(value.__code__)))
            yield StateContainer("", value.__globals__, dict, names, dotted=True)
            yield StateContainer(value.__name__, vars(value), dict, dotted=True)
            for candidate in (value.__globals__.get(key) for key in names):
                if isinstance(candidate, ModuleType) and _is_users_module(candidate):
                    yield StateContainer(candidate.__name__, vars(candidate), dict, names, dotted=True)
    elif isinstance(value, type):
        if _is_users_class(value):
            keys = tuple(key for key in vars(value) if key in ("__call__", "__next__") or not key.startswith("__"))
            yield StateContainer(value.__name__, value, keys=keys, dotted=True)
    elif isinstance(value, nn.Module | SimpleNamespace | Namespace) or is_dataclass(value) or _is_users(value):
        if isinstance(getattr(value, "__dict__", None), dict):
            yield StateContainer(name, vars(value), dict, dotted=True)
        if _is_users(value) and (slots := _slots_of(type(value))):
            yield StateContainer(name, value, keys=slots, dotted=True)


def _fixed_references(name: str, value: Any) -> Iterator[tuple[str, Any]]:
    """Yield the names and targets of an object's fixed references, such as tuple items and closure cells."""
    if isinstance(value, tuple) and len(value) <= _ITEMS_MAX:
        yield from ((f"{name}[{index}]", item) for index, item in enumerate(value))
    elif isinstance(value, FunctionType):
        yield from zip(value.__code__.co_freevars, value.__closure__ or (), strict=True)
        yield from ((f"a default of {value.__name__}", item) for item in (value.__defaults__, value.__kwdefaults__))
    elif isinstance(value, MethodType | staticmethod | classmethod):
        yield from ((name, item) for item in (value.__func__, getattr(value, "__self__", None)))
    elif isinstance(value, property):
        yield name, value.fget
    elif isinstance(value, partial):
        yield from ((name, item) for item in (value.func, value.args, value.keywords))
    yield from (
        (name, item) for item in (value if isinstance(value, type) else type(value)).__mro__ if _is_users_class(item)
    )


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            yield from _names_in(inner)


def _slots_of(kind: type) -> tuple[str, ...]:
    owners = filter(_is_users_class, kind.__mro__)
    return tuple(key for owner in owners for key, item in vars(owner).items() if isinstance(item, MemberDescriptorType))


def _is_users(value: object) -> bool:
    return _is_users_class(type(value))


def _is_users_class(kind: type) -> bool:
    """Return whether the user defined the class.

    A job file's module is no longer in `sys.modules` at this point, and a notebook's module has no file.
    """
    name = getattr(kind, "__module__", None)
    return name == "__main__" or name not in sys.modules or _is_users_module(sys.modules[name])


def _is_users_module(module: ModuleType) -> bool:
    file = vars(module).get("__file__")
    return isinstance(file, str) and is_user_file(file) and module.__name__.partition(".")[0] != _PACKAGE
