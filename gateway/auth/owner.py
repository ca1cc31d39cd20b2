"""Recognises the home's own key."""

from __future__ import annotations

from starlette.types import Scope

from .gate import presented_key


def is_owner(scope: Scope) -> bool:
    """Return whether the request itself carries an owner key."""
    key = presented_key(scope)
    return key is not None and key.sees_all
