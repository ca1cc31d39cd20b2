"""Finds the script or the module that a command line starts, behind an interpreter or a launcher."""

from __future__ import annotations

import posixpath
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Literal

_PYTHON = re.compile(r"python(3(\.[0-9]+)?)?")
_PYTHON_FLAGS = re.compile(r"-[bBdEiOqRsSuv]+|-[WX].+")
_SHELL_FLAGS = re.compile(r"[-+][euxvl]+")
_LAUNCHER_MODULES = ("torch.distributed.run", "torch.distributed.launch", "accelerate.commands.launch")
_MODULE = re.compile(r"[^\W\d][\w-]*(\.[\w-]+)*")
_UV_FLAGS = ("--frozen", "--locked", "--no-sync", "--no-dev", "--all-extras", "--active", "--quiet", "-q", "--")
_UV_OPTIONS = ("--extra", "--group", "--with", "--python", "-p")
# Of the launchers' options, these take no value. The others are taken to have one.
_LAUNCHER_FLAGS = re.compile(
    r"-m|-q|--(module|standalone|multi[-_]gpu|cpu|tpu|debug|quiet|same[-_]network|use[-_]\w+|no[-_]\w+|run[-_]path)"
)


@dataclass(frozen=True, slots=True)
class EntryPoint:
    """`name` is a module's name, or a path as the command line has it."""

    kind: Literal["python", "module", "notebook", "shell"]
    name: str
    is_certain: bool = True  # Whether every option before it is understood.
    start: str = ""  # the subfolder of the upload in which the command starts

    @property
    def path(self) -> str:
        return posixpath.normpath(posixpath.join(self.start, self.name))


def entry_point(runs: str, command: Sequence[str], start: str = "") -> EntryPoint | None:
    """Return what an order's command starts, or None if that cannot be told."""
    if runs != "command":
        return EntryPoint("python" if runs == "script" else "notebook", command[0], start=start)
    entry = _of_command(list(command))
    return entry and replace(entry, start=start)


def _of_command(words: list[str]) -> EntryPoint | None:
    match words:
        case ["env", *rest]:
            while rest and re.match(r"\w+=", rest[0]):
                del rest[0]
            return _of_command(rest)
        case ["uv", "run", *rest]:
            while rest and (rest[0] in _UV_FLAGS or rest[0].partition("=")[0] in _UV_OPTIONS):
                del rest[: 1 + (rest[0] in _UV_OPTIONS)]
            return _of_python(rest) if rest and (rest[0].endswith(".py") or rest[0] == "-m") else _of_command(rest)
        case ["torchrun" | "deepspeed", *rest] | ["accelerate", "launch", *rest]:
            return _of_launcher(rest)
        case ["bash" | "sh", *rest]:
            while rest and _SHELL_FLAGS.fullmatch(rest[0]):
                del rest[0]
            is_script = rest and not rest[0].startswith(("-", "+")) and ("/" in rest[0] or rest[0].endswith(".sh"))
            return EntryPoint("shell", rest[0]) if is_script else None
        case [program, *rest] if _PYTHON.fullmatch(program):
            return _of_python(rest)
        case [program, *_] if program.startswith("./"):
            return EntryPoint("shell", program)
    return None


def _of_python(words: list[str]) -> EntryPoint | None:
    while words and (_PYTHON_FLAGS.fullmatch(words[0]) or words[0] in ("-W", "-X")):
        del words[: 1 + (words[0] in ("-W", "-X"))]
    match words:
        case ["-m", module, *rest] if module in _LAUNCHER_MODULES:
            return _of_launcher(rest)
        case ["-m", module, *_]:
            return EntryPoint("module", module)
        case [path, *_] if not path.startswith("-"):
            return EntryPoint("python", path)
    return None


def _of_launcher(words: list[str]) -> EntryPoint | None:
    is_module = False
    is_certain = True
    while words and words[0].startswith("-"):
        option = words.pop(0)
        if re.fullmatch(r"--no[-_]python", option):
            return None
        is_module |= option in ("-m", "--module")
        if "=" not in option and not _LAUNCHER_FLAGS.fullmatch(option) and words and not words[0].startswith("-"):
            if words[0].endswith(".py"):  # The option may be a flag, or take a Python file.
                is_certain = False
            else:
                del words[0]
    if words and is_module and _MODULE.fullmatch(words[0]):
        return EntryPoint("module", words[0], is_certain)
    return EntryPoint("python", words[0], is_certain) if words and words[0].endswith(".py") else None
