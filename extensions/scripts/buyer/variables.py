"""Reads the variables and secrets of a script job. No error quotes a value, since it may be a secret."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from importlib.util import find_spec
from io import StringIO
from pathlib import Path

from dotenv.parser import parse_stream

from ....protocol.errors import LocalError, file_errors
from ....protocol.limits.scripts import VALUE_MAX_CHARS, VARIABLES_MAX
from .tokens import is_secret

Variables = Mapping[str, str] | Iterable[str]
"""Values by name, or a list in which NAME=VALUE gives a value and NAME takes it from this process's environment."""

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,127}")
_NAME_FIX = "write NAME=VALUE or NAME, where a name has letters, digits and underscores"


def read_variables(settings: Variables, file: Path | None, field: str) -> dict[str, str]:
    """Return the variables of a dotenv file, overridden by the given ones. Raises LocalError."""
    variables = {} if file is None else _read_file(file, f"{field}_file")
    if isinstance(settings, Mapping):
        variables |= settings
    else:
        for number, text in enumerate([settings] if isinstance(settings, str) else settings, 1):
            name, has_value, value = str(text).partition("=")
            if not _NAME.fullmatch(name):
                raise LocalError(f"number {number} has no valid name", field=field, fix=_NAME_FIX)
            variables[name] = value if has_value else _from_environment(name, field)
    for name, value in variables.items():
        if not (isinstance(name, str) and _NAME.fullmatch(name)):
            raise LocalError(f"{name!r:.20} is not a valid name", field=field, fix=_NAME_FIX)
        check_text(value, field, f"the value of {name}")
    if len(variables) > VARIABLES_MAX:
        raise LocalError(f"there are more than {VARIABLES_MAX}", field=field, fix="pass only those that it needs")
    return variables


def separate_secrets(variables: Mapping[str, str], secrets: Mapping[str, str]) -> tuple[dict[str, str], dict[str, str]]:
    """Return the plain variables, and the secrets with each variable that holds a token. Raises LocalError."""
    plain_variables = {name: value for name, value in variables.items() if not is_secret(name, value)}
    if shared_names := sorted(plain_variables.keys() & secrets.keys()):
        raise LocalError(f"{shared_names[0]} is also a plain variable", field="secret", fix="give it only as a secret")
    all_secrets = {name: value for name, value in variables.items() if name not in plain_variables} | dict(secrets)
    if len(all_secrets) > VARIABLES_MAX:
        raise LocalError(f"there are more than {VARIABLES_MAX}", field="secret", fix="pass only those that it needs")
    return plain_variables, all_secrets


def check_text(value: object, field: str, subject: str) -> None:
    """Raise LocalError unless a value can be an argument or a variable of a process."""
    if not isinstance(value, str):
        raise LocalError(f"{subject} is of type {type(value).__name__}", field=field, fix="give it as a str")
    if len(value) > VALUE_MAX_CHARS or re.search(r"[\x00\ud800-\udfff]", value):
        problem = f"{subject} is not UTF-8 text of at most {VALUE_MAX_CHARS:,} characters"
        raise LocalError(problem, field=field, fix="put it into a file in the script's folder")


def _from_environment(name: str, field: str) -> str:
    value = os.environ.get(name)
    if value is None and (name, field) == ("HF_TOKEN", "secret") and find_spec("huggingface_hub"):
        from huggingface_hub import get_token

        value = get_token()
    if value is None:
        shown_name = name if name.isupper() else f"{name[:3]}…"  # It may be a token that lacks its NAME=.
        raise LocalError(f"the variable {shown_name} is not set", field=field, fix="export it, or write NAME=VALUE")
    return value


def _read_file(path: Path, field: str) -> dict[str, str]:
    with file_errors(path, field=field, fix="name a file with lines of NAME=VALUE"):
        data = path.read_bytes()
    try:
        text = data.decode(json.detect_encoding(data))
    except UnicodeError:
        raise LocalError(f"{path} is not UTF-8", field=field, fix="save it as UTF-8") from None
    variables = {}
    for binding in parse_stream(StringIO(text, newline=None)):  # `dotenv_values` would only warn of a bad line.
        if binding.key and binding.value is not None and _NAME.fullmatch(binding.key):
            variables[binding.key] = binding.value
        elif binding.key or binding.error:
            entry, first_number = binding.original  # It begins with the blank lines before it.
            number = first_number + entry.removesuffix(entry.lstrip()).count("\n")
            fix = "write NAME=VALUE, and close each quote"
            raise LocalError(f"line {number} of {path} cannot be read", field=field, fix=fix)
    return variables
