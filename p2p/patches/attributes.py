"""Attributes of the library that are replaced, so that a test can take them back."""

from __future__ import annotations

from typing import Any

from . import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

_ABSENT = object()


class Patches:
    """Replaced attributes of the library, so that a test can take them back."""

    def __init__(self) -> None:
        self._originals: list[tuple[Any, str, Any]] = []
        self._replaced: dict[tuple[Any, str], Any] = {}

    def set(self, owner: Any, name: str, value: Any) -> None:
        """Replace `owner.name`."""
        self._originals.append((owner, name, getattr(owner, name, _ABSENT)))
        if isinstance(owner, type):
            self._replaced[owner, name] = value
        setattr(owner, name, value)

    def original(self, owner: type, name: str) -> Any:
        """`owner.name` as it was before it was replaced here; what somebody else has put there since is no original."""
        now = getattr(owner, name)
        if self._replaced.get((owner, name)) is now:
            return next(value for patched, attribute, value in self._originals if (patched, attribute) == (owner, name))
        return now

    def revert(self) -> None:
        """Put every original back, the last replaced first."""
        while self._originals:
            owner, name, value = self._originals.pop()
            if value is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, value)
