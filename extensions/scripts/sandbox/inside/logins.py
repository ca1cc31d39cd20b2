"""Keeps logins and the values of variables out of a record's URLs. A replay takes them from the requirements."""

from __future__ import annotations

import os
import re
from collections.abc import Sequence
from urllib.parse import quote

VARIABLE = re.compile(r"\$\{(\w+)\}")
_LOGIN = re.compile(r"(?<=://)(?!git@)[^/\s]*@")  # `git@` is part of an address for SSH.
_URL_WITH_LOGIN = re.compile(r"""(\w+://)([^/\s"]*@)([^/\s"]+/)([^\s"]*)""")


def without_secrets(line: str, declared_lines: Sequence[str]) -> str:
    """Return a line without a login, and with `${NAME}` where the requirements have it."""
    start, separator, url = _LOGIN.sub("", line).partition(" @ " if " @ " in line else " ")
    if "://" not in url:
        return start + separator + url
    text = "\n".join(declared_lines)
    variables = dict[str, str]()
    for name in () if line in declared_lines else VARIABLE.findall(text):
        value = _LOGIN.sub("", os.environ.get(name, ""))  # An installer drops a URL's login and its hash.
        forms = (value, value.partition("#")[0], quote(value), quote(value, safe=""))
        variables |= dict.fromkeys(filter(None, forms), f"${{{name}}}")
    if variables:
        values = "|".join(map(re.escape, sorted(variables, key=len, reverse=True)))
        url = re.sub(values, lambda match: variables[match[0]], url)
    logins = [match[0] for match in _URL_WITH_LOGIN.finditer(text) if re.search(r"\$\{\w+\}@", match[2])]
    return _with_login(start + separator + url, " ".join(logins))


def with_secrets(line: str, declared_text: str) -> str:
    """Return a line with the values of its variables, and with the login that the requirements give its URL."""
    return _with_login(_expanded(line), _expanded(declared_text))


def _expanded(text: str) -> str:
    return VARIABLE.sub(lambda match: os.environ.get(match[1], match[0]), text)


def _with_login(line: str, text: str) -> str:
    """Add the login of the most similar URL in a text that has the same scheme and host."""
    choices = [
        (_common_length(path, line.partition(scheme + host)[2]), scheme, login, host)
        for scheme, login, host, path in _URL_WITH_LOGIN.findall(text)
        if re.match(rf"\S+ (@ )?(\w+\+)?{re.escape(scheme + host)}", line)
    ]
    if not choices:
        return line
    _, scheme, login, host = max(choices)
    return line.replace(scheme + host, scheme + login + host, 1)


def _common_length(first: str, second: str) -> int:
    return next(
        (index for index, pair in enumerate(zip(first, second, strict=False)) if pair[0] != pair[1]),
        min(len(first), len(second)),
    )
