"""What searches for a private chain that does not answer. Commands register one at their start, so this module imports
no HTTP client."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from urllib.parse import urlsplit

Locator = Callable[[str], Awaitable[None]]
"""Takes the URL, and calls `routes.redirect` if the chain has moved."""

_locators: dict[str, Locator] = {}  # by the URL's path, which holds the access token and stays when addresses change


def set_locator(url: str, locator: Locator) -> None:
    """For this process's clients of `url`."""
    with suppress(ValueError):  # whoever uses a malformed URL reports it
        _locators[urlsplit(url).path] = locator


def locator_of(url: str) -> Locator | None:
    """None for a Solana cluster, which does not move."""
    from .routes import token_of

    return _locators.get(urlsplit(url).path) if token_of(url) else None
