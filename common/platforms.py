"""What needs Linux says so. A buyer runs on macOS and Windows too."""

from __future__ import annotations

import sys

from ..protocol.errors import LocalError


def is_linux() -> bool:
    return sys.platform == "linux"


def needs_linux(what: str) -> LocalError:
    fix = "run it on a Linux machine, or in WSL2 on Windows; buying compute works here"
    return LocalError(f"{what} needs Linux", field="platform", fix=fix)
