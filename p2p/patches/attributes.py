"""Reversible monkey-patching of py-libp2p."""

from __future__ import annotations

from typing import Any

from . import quiet as libp2p_quiet  # noqa: F401 -- before anything of libp2p

_ABSENT = object()


class Patches:
    """Replaces attributes and remembers their original values, so that tests can restore them."""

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
        """Return `owner.name` without our patch. If other code has replaced it since, return that replacement."""
        current_value = getattr(owner, name)
        if self._replaced.get((owner, name)) is current_value:
            return next(value for patched, attribute, value in self._originals if (patched, attribute) == (owner, name))
        return current_value

    def revert(self) -> None:
        """Restore all original values, in reverse order."""
        while self._originals:
            owner, name, value = self._originals.pop()
            if value is _ABSENT:
                delattr(owner, name)
            else:
                setattr(owner, name, value)
