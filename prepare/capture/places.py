"""Finds the location in the user's code to show in an error message, such as `train.py:12`.

The location is the innermost stack frame outside PyTorch, Python and installed libraries. If the user's code called a
library, both lines are shown. If no frame is the user's, as with an `nn.Sequential` and a built-in loss, the running
submodule is named instead.
"""

from __future__ import annotations

import os
import re
import sys
import sysconfig
import traceback
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from types import FrameType

from torch import nn

Line = tuple[str, int]  # A file name and a line number.
_PACKAGE = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_PACKAGE_FOLDERS = tuple(
    os.path.join(os.path.dirname(_PACKAGE), name) for name in ("prepare", "executor", "client", "common", "extensions")
)
_STEP = os.path.join(_PACKAGE, "capture", "step.py")
_PYTHON = sysconfig.get_path("stdlib")
_INSTALLED = re.compile(r".*[/\\](?:site|dist)-packages[/\\](.*)")
_GENERATED = ("<frozen", "<string>", "<eval_with_key>", "<__array_function__")


@cache
def _library_file(filename: str) -> str | None:
    """Return a library file's path within site-packages.

    Returns None for a user's file, and "" for files that are not worth showing: those of PyTorch, Python and this
    package, and generated code.
    """
    if installed := _INSTALLED.fullmatch(filename):
        return "" if re.match(r"torch[/\\]", installed[1]) else installed[1]
    return "" if filename.startswith((_PYTHON, *_PACKAGE_FOLDERS, *_GENERATED)) else None


def is_user_file(filename: str) -> bool:
    """Return whether a file is neither installed nor a part of Python or of this package."""
    return _library_file(filename) is None


def place(lines: Iterable[Line]) -> str:
    """Format the location of a stack, given innermost line first. Returns "" if no line is worth showing."""
    library = ""
    for filename, number in lines:
        if filename == _STEP:
            break
        name = _library_file(filename)
        if name is None:
            return f"{_short_path(filename)}:{number}" + (f" ({library})" if library else "")
        if name and not library:
            library = f"{name}:{number}"
    return library


def _short_path(filename: str) -> str:
    relative_path = os.path.relpath(filename) if os.path.isabs(filename) else filename
    return filename if relative_path.startswith("..") else relative_path


SubmoduleNames = Mapping[int, str]  # The display names of submodules, by `id`.


def name_submodules(module: nn.Module) -> SubmoduleNames:
    """Return the display names of a module's submodules, by `id`. They are valid only while the module is alive."""
    return {id(submodule): part_name(path, type(submodule).__name__) for path, submodule in module.named_modules()}


def caller_location(submodule_names: SubmoduleNames) -> str:
    """Return the source location of the caller's caller, or else the name of the running submodule."""
    frame = sys._getframe(2)
    return place(stack_lines(frame)) or _running_submodule(frames(frame), submodule_names)


def _running_submodule(frames: Iterable[FrameType], submodule_names: SubmoduleNames) -> str:
    """Return the name of the innermost running submodule, or "loss" if there is none."""
    names = (submodule_names.get(id(frame.f_locals.get("self"))) for frame in frames)
    return next(filter(None, names), "loss")


def frames(frame: FrameType | None) -> Iterator[FrameType]:
    """Yield a frame and all its callers, innermost first."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def stack_lines(frame: FrameType | None) -> Iterator[Line]:
    """Yield the file name and line number of a frame and of all its callers, innermost first."""
    return ((caller.f_code.co_filename, caller.f_lineno) for caller in frames(frame))


def error_location(error: BaseException, module: nn.Module) -> str:
    """Return the source location of an error, or else the name of the innermost submodule that was running."""
    stack = [(frame, number) for frame, number in traceback.walk_tb(error.__traceback__)]
    location = place((frame.f_code.co_filename, number) for frame, number in reversed(stack))
    return location or _running_submodule((frame for frame, _ in reversed(stack)), name_submodules(module))


def part_name(path: str, kind: str) -> str:
    """Return the display name of a submodule, such as `module.encoder (Linear)`."""
    return f"{'.'.join(filter(None, ('module', path)))} ({kind})"
