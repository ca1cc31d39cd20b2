"""The key of a dashboard, which keeps the machine's other accounts from reading the home's jobs through its port.

A node keeps its key in its identity's folder, and `cyxnode dashboard` in the home. The key outlasts a restart, so that
an open tab carries on.
"""

from __future__ import annotations

import re
import secrets
from contextlib import suppress
from pathlib import Path

from ...common.files import write_atomically

KEY_FILE = "dashboard.key"
_KEY = re.compile(r"cyx-[\w-]{43}", re.ASCII)


def read_key(folder: Path) -> str:
    """Return the key that is stored in `folder`, or "" if there is none."""
    try:
        key = (folder / KEY_FILE).read_text("ascii", "replace").strip()
    except OSError:
        return ""
    return key if _KEY.fullmatch(key) else ""


def ensure_key(folder: Path) -> str:
    """Return the key that is stored in `folder`, after creating one if it is missing or damaged."""
    if not (key := read_key(folder)):
        key = f"cyx-{secrets.token_urlsafe(32)}"
        with suppress(OSError):  # A full disk must not stop a node. The key then lasts as long as the process.
            folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_atomically(folder / KEY_FILE, f"{key}\n".encode(), mode=0o600)
    return key
