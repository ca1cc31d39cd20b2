"""Writes a spec as the command that orders the same job.

POSIX shells, PowerShell and cmd.exe quote differently, and the command may be pasted into any of them. So a value is
written on the command line only if none of them interprets it. Otherwise the settings go into a file.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...common.installer import shell_line
from .files import to_toml
from .finetune import FinetuneSpec
from .job import JobSpec

_BARE_WORD = re.compile(r"[A-Za-z0-9_./][A-Za-z0-9_./:+-]*")
_QUOTABLE_WORD = re.compile(r"[\w./][\w./:+ ,()@='-]*")
_CONFIG_FILE = "run.toml"
_TEMPLATE_FILE = "chat_template.jinja"
_JOB_FILE = "job.json"


@dataclass(frozen=True, slots=True)
class Command:
    """A command line, and the text of each file that it expects in its working directory."""

    line: str
    files: dict[str, str]


def in_home(line: str, home: Path | None) -> str:
    """Return a command that runs in `home`, if one is given. It is a folder of this machine, so its shell is known."""
    return line if home is None else f"{line} {shell_line('--home', str(home))}"


def command_of(spec: JobSpec) -> Command:
    """Return the command for a complete fine-tuning or graph job."""
    settings = spec.given()
    if not isinstance(spec, FinetuneSpec):
        settings["model_definition"] = json.loads(settings["model_definition"])
        return Command(f"cyxnode submit train {_JOB_FILE}", {_JOB_FILE: json.dumps(settings, indent=2) + "\n"})
    files = {}
    if spec.chat_template:
        files[_TEMPLATE_FILE] = spec.chat_template
        settings["chat_template"] = _TEMPLATE_FILE
    words = ["cyxnode", "finetune"]
    for name in ("model", "data"):
        if (word := _quoted(settings[name])) is None:
            break
        words.append(word)
        del settings[name]
    flags = [_flag_words(name, value) for name, value in settings.items()]
    if all(flags):
        words += [word for flag in flags for word in flag]
    else:  # A file is checked on its own, so it gets all settings: one may need another.
        files[_CONFIG_FILE] = to_toml(FinetuneSpec(**settings))
        words += ["--config", _CONFIG_FILE]
    return Command(" ".join(words), files)


def _flag_words(name: str, value: Any) -> list[str]:
    """Return the words that give a setting, or none if its flag cannot carry this value."""
    setting = FinetuneSpec.settings()[name]
    flag = name.replace("_", "-")
    if setting.is_required:
        return []
    if isinstance(value, bool):
        opposite = flag.removeprefix("no-") if flag.startswith("no-") else f"no-{flag}"
        return [f"--{flag if value else opposite}"]
    if setting.type.repeats:
        texts = value
    else:
        texts = [",".join(map(str, value)) if isinstance(value, list) else str(value)]
        if isinstance(value, str | list) and setting.type.from_text(texts[0]) != value:
            return []
    words = []
    for text in texts:
        if (word := _quoted(text)) is None:
            return []
        words += [f"--{flag}", word]
    return words


def _quoted(text: str) -> str | None:
    if _BARE_WORD.fullmatch(text):
        return text
    return f'"{text}"' if _QUOTABLE_WORD.fullmatch(text) else None
