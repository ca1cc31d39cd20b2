"""Gives each home of a network its own name, and finds a home by what the founder types."""

from __future__ import annotations

import itertools
import unicodedata
from collections.abc import Iterable

from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ...protocol.limits.members import HOME_NAME_MAX_CHARS
from ...protocol.members.member_list import Home, MemberList
from ...protocol.units import base58

SHORT_ID_CHARS = 8


def unique_name(members: MemberList, key: bytes, preferred: str) -> str:
    """Return the name for the home with `key`, with a number appended if another home has or had that name.

    A removed home that enrols again gets its former name.
    """
    homes = members.homes + members.removed
    preferred = next((home.name for home in homes if home.key == key), preferred)
    printable = "".join(filter(str.isprintable, preferred))
    stem = " ".join(printable.split()).lstrip("- ") or "member"  # A leading dash would read as an option.
    used_names = {_comparable(home.name) for home in homes if home.key != key}
    suffixes = itertools.chain([""], (f"-{number}" for number in itertools.count(2)))
    names = (stem[: HOME_NAME_MAX_CHARS - len(suffix)] + suffix for suffix in suffixes)
    return next(name for name in names if _comparable(name) not in used_names)


def find_home(members: MemberList, name: str, display_names: Iterable[tuple[bytes, str]] = ()) -> Home:
    """Return the home with this name, or with a key whose id begins with it. Raises LocalError unless there is one.

    If none matches, `display_names` is searched, which pairs providers' keys with the names that they gave themselves.
    """
    matches = [home for home in members.homes if name in map(base58, home.all_keys)]
    matches = matches or [home for home in members.homes if _matches(home, name)]
    nodes = {node for node, text in display_names if text and _comparable(text) == _comparable(name)}
    was_removed = any(_matches(home, name) for home in members.removed)
    if not matches and not was_removed:  # Repeating a removal must not hit a provider with the same display name.
        matches = [home for home in members.homes if not nodes.isdisjoint(home.keys)]
    if len(matches) == 1:
        return matches[0]
    if matches:
        choices = ", ".join(f"{base58(home.key)} for {home.name!r}" for home in matches)
        raise LocalError(f"{name!r} matches {len(matches)} members", field="name", fix=f"write {choices}")
    names = shortened(", ".join(repr(home.name) for home in members.homes), 300)
    fix = f"give an id from `cyxnode network status`, or one of {names}"
    if was_removed:
        raise LocalError(f"{name!r} has already been removed", field="name", fix=fix)
    raise LocalError(f"no member is called {name!r}", field="name", fix=fix)


def _matches(home: Home, name: str) -> bool:
    if _comparable(home.name) == _comparable(name):
        return True
    return len(name) >= SHORT_ID_CHARS and any(base58(key).startswith(name) for key in home.all_keys)


def _comparable(name: str) -> str:
    return unicodedata.normalize("NFKC", name).casefold()
