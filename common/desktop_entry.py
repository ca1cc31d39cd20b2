"""The location and the quoting of the studio's entry in the application menu of a Linux desktop."""

from __future__ import annotations

import os
import re
from pathlib import Path


def entry_path() -> Path:
    data_home = os.environ.get("XDG_DATA_HOME") or os.path.expanduser("~/.local/share")
    return Path(data_home, "applications", "cyxnode-studio.desktop")


def quote_argument(argument: str) -> str:
    """Escape an argument twice, as desktop entries require: for the command line, and then as a string value."""
    escaped = re.sub(r'["`$\\]', r"\\\g<0>", argument)
    return '"' + escaped.replace("\\", "\\\\").replace("\n", "\\n").replace("%", "%%") + '"'


def entry_program() -> str:
    """Return the interpreter that the entry starts, or an empty string if there is no entry."""
    text = os.fsdecode(entry_path().read_bytes()) if entry_path().is_file() else ""
    program = re.search(r'^Exec="((?:\\.|[^"\\])*)"', text.replace("\\\\", "\\").replace("%%", "%"), re.MULTILINE)
    return re.sub(r"\\(.)", r"\1", program[1]) if program else ""
