"""Where in a user's code something happens, written as people and editors write it: `train.py:12`.

That is the innermost line which belongs neither to PyTorch, nor to Python, nor to an installed library. Where a library
did it on the user's behalf, both lines are named. Where no line is the user's, as in an `nn.Sequential` with one of
PyTorch's losses, a part of the module has to do.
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

Line = tuple[str, int]  # a file and the number of a line in it
_FRONTEND = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
_OWN = tuple(os.path.join(os.path.dirname(_FRONTEND), name) for name in ("frontend", "executor", "client", "common"))
_STEP = os.path.join(_FRONTEND, "capture", "step.py")
_PYTHON = sysconfig.get_path("stdlib")
_INSTALLED = re.compile(r".*[/\\](?:site|dist)-packages[/\\](.*)")
_GENERATED = ("<frozen", "<string>", "<eval_with_key>", "<__array_function__")


@cache
def _library_file(filename: str) -> str | None:
    """How an installed file is called within its packages; None for the user's own, "" where the name helps nobody."""
    if installed := _INSTALLED.fullmatch(filename):
        return "" if re.match(r"torch[/\\]", installed[1]) else installed[1]
    return "" if filename.startswith((_PYTHON, *_OWN, *_GENERATED)) else None


def is_users(filename: str) -> bool:
    """Whether a file is neither installed nor a part of Python or of this package."""
    return _library_file(filename) is None


def place(lines: Iterable[Line]) -> str:
    """What to call a place, from its lines, the innermost first. "" if none says anything."""
    library = ""
    for filename, number in lines:
        if filename == _STEP:
            break
        name = _library_file(filename)
        if name is None:
            return f"{_short(filename)}:{number}" + (f" ({library})" if library else "")
        if name and not library:
            library = f"{name}:{number}"
    return library


def _short(filename: str) -> str:
    inside = os.path.relpath(filename) if os.path.isabs(filename) else filename
    return filename if inside.startswith("..") else inside


Parts = Mapping[int, str]  # what to call the parts of a module, by their identity


def parts_of(module: nn.Module) -> Parts:
    """Of one that lives as long as they are used."""
    return {id(part): part_name(path, type(part).__name__) for path, part in module.named_modules()}


def place_here(parts: Parts) -> str:
    """Of the caller's caller."""
    frame = sys._getframe(2)
    return place(outwards(frame)) or _part(frames(frame), parts)


def _part(frames: Iterable[FrameType], parts: Parts) -> str:
    """The innermost that is at work."""
    found = (parts.get(id(frame.f_locals.get("self"))) for frame in frames)
    return next(filter(None, found), "loss")


def frames(frame: FrameType | None) -> Iterator[FrameType]:
    """A frame, then its caller, and so on."""
    while frame is not None:
        yield frame
        frame = frame.f_back


def outwards(frame: FrameType | None) -> Iterator[Line]:
    """Where a frame stands, then its caller, and so on."""
    return ((one.f_code.co_filename, one.f_lineno) for one in frames(frame))


def place_of(error: BaseException, module: nn.Module) -> str:
    """Where an error came from: a line, or else the innermost part of `module` that was at work."""
    walk = [(frame, number) for frame, number in traceback.walk_tb(error.__traceback__)]
    found = place((frame.f_code.co_filename, number) for frame, number in reversed(walk))
    return found or _part((frame for frame, _ in reversed(walk)), parts_of(module))


def part_name(path: str, kind: str) -> str:
    """What to call a part of the user's module."""
    return f"{'.'.join(filter(None, ('module', path)))} ({kind})"
