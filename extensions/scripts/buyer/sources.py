"""Reads a program and the local modules that it imports, without running them, for what they import and name."""

from __future__ import annotations

import ast
import json
import os
import re
import sys
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from .entry_point import EntryPoint

SOURCES_MAX = 60
SOURCE_MAX_BYTES = 1024**2
PARSED_MAX_BYTES = 400 * 1024  # No further module is read after this much, since the job's start waits for it.
TEXT_MAX_CHARS = 300
_SHELL_WORD = re.compile(r"""[^\s"'`=;|&<>()]+""")
_NOTEBOOK_COMMAND = re.compile(r"(?m)^\s*([%!?]|\w+\s*=\s*[%!]|(pip|cd|ls|cat|pwd|mkdir|rm|cp|mv|env|run) ).*|.*\?$")


@dataclass(slots=True, eq=False)
class Source:
    """One file. `imports` are absolute module names, and `texts` its short strings, or a shell script's words."""

    path: Path
    imports: set[str] = field(default_factory=set)
    texts: set[str] = field(default_factory=set)
    neighbours: list[Path] = field(default_factory=list)  # the local files that it imports or starts
    certain_imports: set[str] = field(default_factory=set)  # those that are in no function, `if` or `try`
    certain_neighbours: list[Path] = field(default_factory=list)
    relative_import_line: int = 0  # of one that is always executed
    syntax_error: SyntaxError | None = None
    code: str = ""


def read_sources(entry: EntryPoint | None, folder: Path) -> list[Source]:
    """Return the entry point's file and then those that it imports. `folder` is the top of the upload."""
    if entry is None:
        return []
    folder /= entry.start
    first_files = module_files(entry.name, [folder, folder / "src"]) if entry.kind == "module" else []
    if first_files and (main_file := first_files[-1].with_name("__main__.py")).is_file():
        first_files += [main_file] * (first_files[-1].name == "__init__.py")
    pending = first_files[::-1] if entry.kind == "module" else [Path(os.path.abspath(folder / entry.name))]
    roots = [folder, folder / "src"] if entry.kind == "module" else [pending[0].parent, folder, folder / "src"]
    sources = dict[Path, Source]()
    parsed_bytes = 0
    while pending and len(sources) < SOURCES_MAX and parsed_bytes < PARSED_MAX_BYTES:
        path = pending.pop(0)
        if path in sources or (content := _content(path)) is None:
            continue
        source = sources[path] = Source(path)
        if path.suffix.lower() == ".ipynb":
            _read_notebook(source, content)
        elif path.suffix == ".py" or (entry.kind == "python" and len(sources) == 1):
            _read_python(source, content)
        else:
            _read_shell(source, content, folder)
        parsed_bytes += len(source.code)
        for name in sorted(source.imports):
            files = module_files(name, roots)
            source.neighbours += files
            source.certain_neighbours += files if name in source.certain_imports else []
        pending += source.neighbours
    return list(sources.values())


def module_files(name: str, roots: Iterable[Path]) -> list[Path]:
    """Return the files that importing a module executes, from the first root that has any."""
    for root in roots:
        files = []
        path = root
        for part in name.split("."):
            path /= part
            if os.path.isfile(path / "__init__.py"):
                files.append(path / "__init__.py")
            elif os.path.isfile(f"{path}.py"):
                files.append(Path(f"{path}.py"))
                break
            elif not os.path.isdir(path):
                break
        if files:
            return files
    return []


def imported_names(sources: Iterable[Source]) -> list[str]:
    """Return the imported modules that are not in the standard library."""
    names = {name for source in sources for name in source.imports}
    return sorted(name for name in names if name.partition(".")[0] not in sys.stdlib_module_names)


def argument_values(arguments: Sequence[str]) -> Iterator[str]:
    """Yield the parts of a command line that may be paths: VALUE of --option=VALUE and key=VALUE, or a whole word."""
    for word in arguments:
        value = word.partition("=")[2] if re.match(r"-|[\w.+@-]+=", word) else word
        if value and len(value) <= TEXT_MAX_CHARS:
            yield value


def _content(path: Path) -> bytes | None:
    with suppress(OSError):
        if path.is_file() and (path.suffix == ".ipynb" or path.stat().st_size <= SOURCE_MAX_BYTES):
            return path.read_bytes()
    return None


def _read_shell(source: Source, content: bytes, folder: Path) -> None:
    if b"\0" not in content:
        text = re.sub(r"(?m)(^|\s)#.*", "", content.decode(errors="replace"))
        source.texts = {word for word in _SHELL_WORD.findall(text) if len(word) <= TEXT_MAX_CHARS}
        source.imports = set(re.findall(r"python[\d.]* (?:-u )?-m ([\w.]+)", text))
        scripts = (word for word in sorted(source.texts) if word.endswith((".py", ".sh")) and not os.path.isabs(word))
        source.neighbours = [path for word in scripts if os.path.isfile(path := Path(os.path.abspath(folder / word)))]
        source.certain_neighbours = list(source.neighbours)


def _read_notebook(source: Source, content: bytes) -> None:
    try:
        cells = ["".join(cell["source"]) for cell in json.loads(content)["cells"] if cell.get("cell_type") == "code"]
    except (ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return
    for number, code in enumerate(cells, 1):
        commands = [match[0] for match in _NOTEBOOK_COMMAND.finditer(code)]
        source.texts |= {word for line in commands for word in _SHELL_WORD.findall(line)}
        cell = Source(source.path, source.imports, source.texts, certain_imports=source.certain_imports)
        _read_python(cell, _NOTEBOOK_COMMAND.sub("", code).strip().encode(errors="replace"))
        if cell.syntax_error is not None and not commands and source.syntax_error is None:
            source.syntax_error = cell.syntax_error
            source.syntax_error.msg += f" (code cell {number})"


def _read_python(source: Source, content: bytes) -> None:
    source.code = content.decode(errors="replace")
    try:
        with warnings.catch_warnings(action="ignore"):
            tree = ast.parse(content)
    except SyntaxError as error:
        source.syntax_error = error
        source.imports |= set(re.findall(r"(?m)^(?:from|import) (\w[\w.]*)", source.code))
        return
    except (ValueError, RecursionError, MemoryError):
        return
    relative_imports = (node for node in tree.body if isinstance(node, ast.ImportFrom) and node.level)
    source.relative_import_line = next((node.lineno for node in relative_imports), 0)
    top_level = set(tree.body)
    for node in ast.walk(tree):
        if isinstance(node, ast.Import | ast.ImportFrom):
            _add_import(source, node, is_certain=node in top_level)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and _may_be_name(node.value):
            source.texts.add(node.value)


def _add_import(source: Source, node: ast.Import | ast.ImportFrom, *, is_certain: bool) -> None:
    module, level = (node.module, node.level) if isinstance(node, ast.ImportFrom) else (None, 0)
    names = [".".join(filter(None, (module, alias.name))) for alias in node.names]
    if not level:
        source.imports.update(names)
        source.certain_imports.update(names if is_certain else ())
    elif level <= len(source.path.parents):
        files = [file for name in names for file in module_files(name, [source.path.parents[level - 1]])]
        source.neighbours += files
        source.certain_neighbours += files if is_certain else []


def _may_be_name(text: str) -> bool:
    """Return whether a string may be a path or a URL. Windows would ask the network about one with two slashes."""
    return 0 < len(text) <= TEXT_MAX_CHARS and text.isprintable() and not text.startswith(("//", "\\\\"))
