"""Restores an invite that a chat or mail program has reformatted. Its signature proves that the repair is right."""

from __future__ import annotations

import html
import re
from contextlib import suppress

from ....client.network.invite import Invite, parse_invite
from ....protocol.errors import LocalError

_SOURCE = "this text"
_KEYS = "|".join(("kind", "version", "signature", *Invite.__struct_fields__))
_STRING = r'"(?:[^"\\]|\\.)*"'
_ASSIGNMENT = re.compile(rf"\b({_KEYS}) ?= ?({_STRING}|\[(?:[ ,]|{_STRING})*\]|\d+|true|false)")
_KEYS_WITH_SPACES = ("kind", "name", "funds")
_QUOTES = re.compile("[\u201c-\u201f\u00ab\u00bb]")
_QUOTE_MARKS_AND_INVISIBLES = re.compile("^[> ]+|[\u00ad\u200b\u200e\u200f\u2060\ufeff]", re.MULTILINE)


def read_pasted_invite(text: str) -> tuple[Invite, bytes]:
    """Return the invite in `text`, and a valid file of it. Raises LocalError if no repair matches the signature."""
    repaired = _repair(text)
    for candidate in (text, repaired.replace("\u2019", "'")):
        with suppress(LocalError):
            return parse_invite(candidate.encode(), _SOURCE), candidate.encode()
    content = (repaired or text).encode()
    return parse_invite(content, _SOURCE), content


def _repair(text: str) -> str:
    text = _QUOTE_MARKS_AND_INVISIBLES.sub("", html.unescape(text))
    text = _QUOTES.sub('"', text).replace("\\_", "_")
    values = dict(_ASSIGNMENT.findall(" ".join(text.split())))
    return "".join(
        f"{key} = {value if key in _KEYS_WITH_SPACES else re.sub('[ <>]', '', value)}\n"
        for key, value in values.items()
    )
