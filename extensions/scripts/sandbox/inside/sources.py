"""Lists the source files of a job's folder, and finds the modules that they import."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

SOURCE_MAX_BYTES = 1_000_000  # Only the start of a larger file is searched.
_IMPORT = re.compile(rb"""(?m)(?:^|[;"'])[ \t]*(?:from +(\w+)[\w.]* +import|import +([\w., ]+))""")


def source_files(folder: Path, suffixes: tuple[str, ...] = ("",)) -> Iterator[Path]:
    """Yield the files below a folder in a fixed order, without hidden folders, bytecode and virtual environments."""
    for parent, folders, files in os.walk(folder):
        if "pyvenv.cfg" in files:
            folders.clear()
            continue
        folders[:] = sorted(name for name in folders if not name.startswith(".") and name != "__pycache__")
        yield from (Path(parent, name) for name in sorted(files) if name.endswith(suffixes))


def imported_modules(folder: Path) -> set[str]:
    """Return the top-level modules that import statements name in a folder's scripts and notebooks."""
    modules = set[str]()
    for path in source_files(folder, (".py", ".ipynb", ".sh")):
        if path.is_file():
            with suppress(OSError), path.open("rb") as file:
                for module, module_list in _IMPORT.findall(file.read(SOURCE_MAX_BYTES)):
                    modules.update(re.findall(r"(?:^|,) *(\w+)", (module or module_list).decode()))
    return modules
