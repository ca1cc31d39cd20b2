"""Postpones the modules that a library imports eagerly and that cyxnode's commands rarely use.

`import libp2p` loads QUIC, TLS, WebSockets, relays, mDNS, DNS and an ACME client. That doubles the import time of a
command that joins a network, and adds 35 MB to an idle node. A postponed module is entered in `sys.modules`, but its
code runs only when one of its names is used. Its submodules load normally. `importlib.util.LazyLoader` is not enough,
because looking up a submodule or a traceback's source line already loads its modules.

This affects every importer in the process, so it is off by default. Only cyxnode's own programs turn it on, and it is
turned off again before a user's job file runs.
"""

from __future__ import annotations

import sys
import warnings
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from operator import attrgetter
from threading import Event, RLock
from types import ModuleType
from typing import Any

_lock = RLock()
_enabled = Event()


class _NameProxy:
    """A proxy for a name that a library imports from a postponed module. Calling it loads the module."""

    def __init__(self, module: _PostponedModule, path: str) -> None:
        self._module = module
        self._path = path

    def __getattr__(self, name: str) -> _NameProxy:
        if name.startswith("__"):
            raise AttributeError(name)
        return _NameProxy(self._module, f"{self._path}.{name}")

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self._resolve()(*args, **kwargs)

    def __ror__(self, other: Any) -> Any:
        return other | Any  # only annotations use this, and nothing reads them

    def __instancecheck__(self, instance: object) -> bool:
        return type(self._module) is ModuleType and isinstance(instance, self._resolve())

    def _resolve(self) -> Any:
        _load(self._module)
        value = attrgetter(self._path)(self._module)
        return value._resolve() if type(value) is _NameProxy else value  # a module may re-export a proxy


class _PostponedModule(ModuleType):
    """A module whose code has not run yet."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):
            raise AttributeError(f"module {self.__name__!r} has no attribute {name!r}")
        if any(isinstance(finder, _Finder) for finder in sys.meta_path):
            return _NameProxy(self, name)
        _load(self)
        return getattr(self, name)


def _load(module: ModuleType) -> None:
    """Execute the module's code if it is still postponed."""
    with _lock:
        if type(module) is _PostponedModule:
            module.__class__ = ModuleType  # type: ignore[assignment]  # its code may import itself
            assert module.__spec__ is not None and isinstance(module.__spec__.loader, _Loader)
            loader = module.__spec__.loader.original
            module.__loader__ = module.__spec__.loader = loader
            loader.exec_module(module)


class _Loader(Loader):
    def __init__(self, original: Loader) -> None:
        self.original = original

    def create_module(self, spec: ModuleSpec) -> None:
        """Let the import system create the module."""

    def exec_module(self, module: ModuleType) -> None:
        """Mark the module as postponed instead of executing it."""
        module.__class__ = _PostponedModule


class _Finder(MetaPathFinder):
    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        """Return the spec of a module that is to be postponed, or None for any other."""
        spec = PathFinder.find_spec(fullname, path) if fullname in self._modules else None
        if spec is not None and spec.loader is not None:
            spec.loader = _Loader(spec.loader)
        return spec


def enable_postponing() -> None:
    """Let `postponed` take effect in this process. Only the entry point of our own commands may call this."""
    _enabled.set()


def disable_postponing() -> None:
    """Prepare the process for a user's code: load every postponed module, and replace the proxies of its names."""
    if not _enabled.is_set():
        return
    with _lock, warnings.catch_warnings():
        warnings.simplefilter("ignore")  # libp2p's dependencies use deprecated APIs
        _enabled.clear()
        for module in list(sys.modules.values()):
            _load(module)
        for namespace in [vars(module) for module in list(sys.modules.values()) if type(module) is ModuleType]:
            namespace.update(
                {name: value._resolve() for name, value in list(namespace.items()) if type(value) is _NameProxy}
            )


@contextmanager
def postponed(modules: Collection[str]) -> Iterator[None]:
    """Postpone `modules` if the block imports them for the first time. Does nothing without `enable_postponing`."""
    if not _enabled.is_set():
        yield
        return
    finder = _Finder(modules)
    sys.meta_path.insert(0, finder)
    try:
        yield
    finally:
        sys.meta_path.remove(finder)
