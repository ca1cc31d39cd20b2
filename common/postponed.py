"""Imports that wait until somebody needs them: what the library loads of itself, and a node never uses.

`import libp2p` loads QUIC, TLS, WebSockets, relays, mDNS, DNS and an ACME client (29 MB), since its packages import all
that they hold. Nothing is replaced here: a postponed module is the library's own, and runs when it is needed. While the
library itself is imported, a name that it takes from such a module stands for what the module will define (`Name`), and
loads it when it is called; later, asking for a name does. Submodules of a postponed package are loaded as ever.
(`importlib.util.LazyLoader` is not enough: looking for a submodule, or for the file of a traceback's line, already
wakes its modules.)

Without it, the imports of every process that joins a network take twice as long, and an idle node needs 35 MB more.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from threading import RLock
from types import ModuleType
from typing import Any

_executing = RLock()


class Name:
    """What a module will define, or something that hangs on it: `module.path`."""

    def __init__(self, module: _Module, path: str) -> None:
        self._module = module
        self._path = path

    def __getattr__(self, name: str) -> Name:
        if name.startswith("__"):
            raise AttributeError(name)
        return Name(self._module, f"{self._path}.{name}")

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._real()(*args, **kwargs)

    def __ror__(self, other: Any) -> Any:
        return other | Any  # in an annotation, which nobody reads

    def __instancecheck__(self, instance: object) -> bool:
        return type(self._module) is ModuleType and isinstance(instance, self._real())

    def _real(self) -> Any:
        _run(self._module)
        return attrgetter(self._path)(self._module)


class _Module(ModuleType):
    """A module whose code has not run yet."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        if any(isinstance(finder, _Finder) for finder in sys.meta_path):
            return Name(self, name)
        _run(self)
        return getattr(self, name)


def _run(module: ModuleType) -> None:
    """Its code, if that was put off."""
    with _executing:
        if type(module) is _Module:
            module.__class__ = ModuleType  # type: ignore[assignment]  # its code may import itself
            assert module.__spec__ is not None and isinstance(module.__spec__.loader, _Loader)
            module.__spec__.loader.plain.exec_module(module)


class _Loader(Loader):
    def __init__(self, plain: Loader) -> None:
        self.plain = plain

    def create_module(self, spec: ModuleSpec) -> None:
        """The import system makes the module."""

    def exec_module(self, module: ModuleType) -> None:
        """Leave that for later."""
        module.__class__ = _Module


class _Finder(MetaPathFinder):
    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Where a postponed module is; None for all others."""
        spec = PathFinder.find_spec(fullname, path) if fullname in self._modules else None
        if spec is not None and spec.loader is not None:
            spec.loader = _Loader(spec.loader)
        return spec


@contextmanager
def postponed(modules: Collection[str]) -> Iterator[None]:
    """What is imported while the context is open postpones these; what is loaded already stays so."""
    finder = _Finder(modules)
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)


def is_loaded(name: str) -> bool:
    """Whether a module is there and its code has run. A placeholder that was never imported does not count."""
    module = sys.modules.get(name)
    return module is not None and module.__spec__ is not None and type(module) is not _Module
