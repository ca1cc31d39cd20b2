"""Says how the source code of a job file uses its global names."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import Any

UNKNOWN = object()
"""Stands for a value that is not a literal."""
COMPUTED_IN_LOOP = object()
"""Stands for such a value in the body of a loop, as in `node = queue.pop()`."""
_PRINTS = ("print", "pprint", "format", "debug", "info")
_SCOPES = ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.Lambda | ast.comprehension


class FileSource:
    """The syntax tree of a file. It is empty for a compiled file or an archive, which Python also runs."""

    def __init__(self, path: Path) -> None:
        self.path = path
        try:
            self.tree = ast.parse(path.read_bytes())
        except (SyntaxError, ValueError):
            self.tree = ast.Module([], [])
        reads = {node for node in ast.walk(self.tree) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
        self.read_names = {name.id for name in reads}
        printed = {name for node in ast.walk(self.tree) if _is_print(node) for name in _shown_names(node)}
        self.used_names = {name.id for name in reads - printed}
        """The names that the file reads for more than printing them."""
        self.assigned_names = {name for node in self.tree.body for name in _assigned_names(node)}
        """The names that a plain assignment outside of any block sets."""
        self.loop_names = set[str]()
        self.bindings = dict[str, list[Any]]()
        """The values that each name is assigned or imported with, outside of the loops whose variable it is."""
        self._visit(self.tree, frozenset(), UNKNOWN)

    def is_constant(self, name: str) -> bool:
        """Return whether a name is assigned only literal numbers and strings."""
        return name in self.bindings and all(isinstance(value, int | float | str) for value in self.bindings[name])

    def _visit(self, node: ast.AST, loop_names: frozenset[str], unknown: object) -> None:
        if isinstance(node, ast.For | ast.While):
            unknown = COMPUTED_IN_LOOP
        if isinstance(node, ast.For):
            loop_names |= {name.id for name in ast.walk(node.target) if isinstance(name, ast.Name)}
            self.loop_names |= loop_names
        if isinstance(node, ast.Assign | ast.AnnAssign) and (names := _assigned_names(node)):
            for name in names - loop_names:
                self.bindings.setdefault(name, []).append(_literal(node.value, unknown))
        elif isinstance(node, ast.ImportFrom):
            for alias in node.names:
                self.bindings.setdefault(alias.asname or alias.name, []).append(UNKNOWN)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and node.id not in loop_names:
            self.bindings.setdefault(node.id, []).append(unknown)
        elif not isinstance(node, _SCOPES):
            for child in ast.iter_child_nodes(node):
                self._visit(child, loop_names, unknown)


def _is_print(node: ast.AST) -> bool:
    return isinstance(node, ast.Call) and getattr(node.func, "id", getattr(node.func, "attr", "")) in _PRINTS


def _shown_names(node: ast.AST) -> Iterator[ast.Name]:
    """Yield the names in a printing call, without those that it passes to other functions."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.Name):
            yield child
        elif not isinstance(child, ast.Call) or _is_print(child):
            yield from _shown_names(child)


def _assigned_names(node: ast.AST) -> set[str]:
    if isinstance(node, ast.AnnAssign):
        return {node.target.id} if isinstance(node.target, ast.Name) and node.value else set()
    targets = node.targets if isinstance(node, ast.Assign) else []
    return {target.id for target in targets if isinstance(target, ast.Name)}


def _literal(node: ast.expr | None, unknown: object) -> Any:
    try:
        return unknown if node is None else ast.literal_eval(node)
    except (ValueError, TypeError):
        return unknown
