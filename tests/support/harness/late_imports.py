"""A pytest plugin that keeps a test's patches from outliving it in the modules that were first imported meanwhile.

The product imports many modules only when it needs them. If a test has replaced `process.RunProcesses`, and a command
then imports a module with `from .process import RunProcesses`, that module keeps the replacement after the patch is
undone, and later tests fail. So after each test, such copies are taken from their source again.

Values that a module derives from such a copy, such as a default argument, are not restored. Import that module before
you patch.
"""

import ast
import sys
from dataclasses import dataclass
from importlib.util import resolve_name
from pathlib import Path
from types import ModuleType

import pytest


@dataclass(frozen=True)
class ImportedName:
    """The result of `from source import name as alias` in `module`."""

    module: ModuleType
    alias: str
    source: ModuleType
    name: str

    def is_current(self):
        return vars(self.module).get(self.alias) is vars(self.source).get(self.name)

    def refresh(self):
        if self.alias in vars(self.module) and self.name in vars(self.source):
            setattr(self.module, self.alias, vars(self.source)[self.name])


def imported_names(module):
    """Return the names that a module copies from others when it is imported."""
    statements = ast.parse(Path(module.__file__).read_bytes()).body
    names = []
    for statement in statements:
        if isinstance(statement, ast.ImportFrom):
            source = sys.modules.get(resolve_name("." * statement.level + (statement.module or ""), module.__package__))
            if source is not None:
                names += [ImportedName(module, one.asname or one.name, source, one.name) for one in statement.names]
    return names


class LateImports:
    """Tracks the modules of the repository that are imported while tests run."""

    def __init__(self, root):
        self._root = root
        self._seen_modules = set()
        self._names = []  # of the current file's tests, since a fixture's patch may last until the file ends

    def _is_ours(self, module):
        path = vars(module).get("__file__") if type(module) is ModuleType else None
        if not path or not path.endswith(".py") or path.startswith((sys.prefix, sys.base_prefix)):
            return False
        return Path(path).is_relative_to(self._root) and Path(path).is_file()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self):
        self._seen_modules = set(sys.modules)
        return (yield)

    def _take_new_modules(self):
        """Return our modules that are new since the last call. Each comes after those that it imports."""
        new_modules = {name: module for name, module in sys.modules.copy().items() if name not in self._seen_modules}
        self._seen_modules.update(new_modules)
        return [module for module in new_modules.values() if self._is_ours(module)]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item, nextitem):
        new_names = [name for module in self._take_new_modules() for name in imported_names(module)]
        self._names += new_names
        if nextitem is None or nextitem.path != item.path:
            due_names = self._names
            self._names = []
        else:  # A copy that differs from its source may be the patch of a fixture that the next test still needs.
            due_names = [name for name in new_names if name.is_current()]
        try:
            return (yield)
        finally:
            for name in due_names:
                name.refresh()


def pytest_configure(config):
    config.pluginmanager.register(LateImports(config.rootpath))
