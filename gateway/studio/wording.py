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
    r"add \?sheet=NAME to the file's name": "enter its name under How the file is read",
    r"name its encoding after its name, as in \?encoding=[\w-]+": "choose a Character set under How the file is read",
    r"give a size for all, as size=(\d+)": r"set Size to \1",
    r"give --max-length (\d+)": r"set Max length to \1",
    r"a lower --max-length": "a lower Max length",
    r"give target_markers=class": "choose A class for it",
    r"give target_markers=gap": "choose A missing value for it",
    r"set auto_preprocess": "turn on Auto preprocess",
    r" \(--[a-z-]+(?: \w+)?\)": "",
}
_OPTION_FIELDS = {
    "sheet": "Sheet",
    "header": "Header row",
    "rows": "Data rows",
    "columns": "Data columns",
    "hidden": "Hidden rows",
    "locale": "Numbers and dates",
    "separator": "Separator",
    "encoding": "Character set",
    "format": "Content",
}
# An option that follows a file's name, as in sales.csv?rows=5-, is no advice.
_OPTION = re.compile(rf"(?<![\w'])\?({'|'.join(_OPTION_FIELDS)})=((?:[\w-]|,(?=\d))*)")
_ADDED_OPTIONS = re.compile(r"\badd (\?[^;]*?) to the file's name")
_FORM = "under How the file is read"


def _field_of(option: re.Match[str]) -> str:
    field = _OPTION_FIELDS[option[1]]
    return f"{field} “{option[2]}”" if option[2] else field


def without_flags(text: str) -> str:
    """Return a note or a fix that names the studio's fields instead of flags and Python arguments."""
    for pattern, replacement in _REWORDINGS.items():
        text = re.sub(pattern, replacement, text)
    if not _OPTION.search(text):
        return text
    text, count = _ADDED_OPTIONS.subn(rf"{_FORM}, choose \1", text)
    text = _OPTION.sub(_field_of, text)
    return text if count else f"{text} ({_FORM})"
