"""Registers the callbacks that search for a private chain's new address when the chain does not answer.

Commands import this module at startup, so it imports no HTTP client.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from urllib.parse import urlsplit

Locator = Callable[[str, bool], Awaitable[None]]
"""Takes the URL and whether the chain refused its token, and calls `routes.redirect` if it finds a better URL."""

_locators: dict[str, Locator] = {}  # by the URL's path, which holds the access token and stays when addresses change


def set_locator(url: str, locator: Locator) -> None:
    """Register the locator that this process's clients of `url` use."""
    with suppress(ValueError):  # a malformed URL is reported when it is first used
        _locators[urlsplit(url).path] = locator


def locator_of(url: str) -> Locator | None:
    """Return the locator of a private chain's URL, or None. A public Solana cluster never has one."""
    from .routes import token_of

    return _locators.get(urlsplit(url).path) if token_of(url) else None
