"""Gives a page's key to its user: as a link on a terminal, and elsewhere as the name of its file."""

from __future__ import annotations

import sys
from pathlib import Path

from ..key_file import KEY_FILE as KEY_FILE
from ..key_file import read_key as read_key


def key_link(url: str, key: str) -> str:
    """Return the link that signs a browser in. The browser sends its fragment to no server."""
    return f"{url}/#key={key}"


def address_text(url: str, key: str, key_file: Path) -> str:
    """Return a page's address for standard output. Only a terminal gets the key, since other output may be logged."""
    return key_link(url, key) if key and sys.stdout.isatty() else f"{url} (sign in with the key in {key_file})"


def dashboard_line(url: str, key_file: str) -> str:
    """Return the line with which a command names a node's dashboard."""
    path = Path(key_file)
    return f"dashboard {address_text(url, read_key(path.parent), path)}"
