"""Rewords the readers' advice for the studio, whose user has form fields where a terminal has flags."""

from __future__ import annotations

import re

_COLUMNS_FLAG = r"--columns (?:'(?:[^']|'\"'\"')*'|[^\s;]+)"
_REWORDINGS = {
    rf"give {_COLUMNS_FLAG} to learn that as the answer, or .*": "choose its role: Answer to learn it, or Not used",
    rf"give a fine-tuning their roles, such as {_COLUMNS_FLAG}": "choose the role of each column",
    r"give categorical=\[.*?\] \(--categorical\)": "choose the role Category or Target: class",
    r"name the other columns in inputs=\[…\]": "choose the role Not used",
    r"choose columns with inputs=\[…\]": "choose the role Not used for some columns",
    r"add \?locale=[^;]*? to the file's name": "choose Numbers and dates under How the file is read",
    r"add \?sheet=NAME to the file's name": "enter its name under How the file is read",
    r"give a size for all, as size=(\d+)": r"set Size to \1",
    r"give --max-length (\d+)": r"set Max length to \1",
    r"a lower --max-length": "a lower Max length",
    r"set auto_preprocess": "turn on Auto preprocess",
    r" \(--[a-z-]+(?: \w+)?\)": "",
}


def without_flags(text: str) -> str:
    """Return a note or a fix that names the studio's fields instead of flags and Python arguments."""
    for pattern, replacement in _REWORDINGS.items():
        text = re.sub(pattern, replacement, text)
    return text
