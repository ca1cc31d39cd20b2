"""Reads and writes the settings files that `--config` takes. They are TOML, or JSON with the same keys."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import tomli_w

from ...protocol.errors import LocalError
from ..graphs.documents import UnreadableFile, parse_json, parse_toml, read_text
from ..limits import JOB_DOCUMENT_MAX_BYTES
from ..readers.data_file import split_options
from .base import Spec
from .grid import combinations
from .setting import TABLES, Setting


def config_values(kind: type[Spec], path: Path) -> dict[str, Any]:
    """Return the checked entries of a settings file under the keys that it uses, for `overlay`. Raises LocalError."""
    document = _read_document(path)
    try:
        values, _ = kind.flatten({"": document})
        for swept in combinations(kind, values):
            kind.parse(values | swept if swept else document)  # Errors in the document itself name their table.
        for key, value in values.items():
            name = kind.synonyms().get(key, key)
            if name == "chat_template" and value is not None and "{{" not in value and "{%" not in value:
                values[key] = read_template(path.parent / os.path.expanduser(value))
            elif isinstance(value, str) and name in kind.settings() and kind.settings()[name].is_path:
                if min(value) < " ":  # In double quotes, the backslash of a Windows path starts an escape.
                    fix = "write the path with forward slashes, or in single quotes"
                    raise LocalError(f"{value!r:.60} has a control character", field=key, fix=fix)
                values[key] = _locate(kind.settings()[name], value, path.parent)
    except LocalError as error:
        raise LocalError(error.message, field=f"{path}: {error.field}", fix=error.fix) from None
    return values


def read_template(path: Path) -> str:
    """Read a chat template from a file. Raises LocalError."""
    try:
        return read_text(path, "chat_template", JOB_DOCUMENT_MAX_BYTES).replace("\r\n", "\n")
    except LocalError as error:
        raise LocalError(f"cannot be read: {error.message}", field="chat_template", fix="give a Jinja file") from None


def _read_document(path: Path) -> Any:
    try:
        text = read_text(path, "config", JOB_DOCUMENT_MAX_BYTES)
        if text.lstrip().startswith("{") or path.suffix.lower() == ".json":
            return parse_json(text, "config", JOB_DOCUMENT_MAX_BYTES)
        return parse_toml(text, "config")
    except LocalError as error:
        message = error.message if isinstance(error, UnreadableFile) else f"{path} {error.message}"
        raise LocalError(
            message, field="config", fix="give a TOML or JSON file in UTF-8; see docs/reference/settings.md"
        ) from None


def _locate(setting: Setting, value: str, folder: Path) -> str:
    """Return a value that is a path as seen from the working directory. URIs and names on a hub stay as they are."""
    if "://" in value:
        return value
    path = folder / os.path.expanduser(value)
    # A name that exists only in the working directory is moved as well, so that it is not read by mistake.
    exists = any(os.path.exists(split_options(candidate)[0]) for candidate in (path, value))
    is_path = setting.type.flag_type is Path or value.startswith((".", "~")) or exists
    return str(path.absolute()) if is_path else value


def to_toml(spec: Spec) -> str:
    """Return the text of a settings file with the settings that `spec` gives."""
    given = spec.given()
    tables = {
        table: {name: value for name, value in given.items() if spec.settings()[name].table == table}
        for table in ("", *TABLES)
    }
    text = tomli_w.dumps(tables.pop("") | {table: values for table, values in tables.items() if values})
    return text.encode(errors="replace").decode()  # A file name may have undecodable bytes.
