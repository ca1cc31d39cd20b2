"""Checks for features that need Linux. Buying compute also works on macOS and Windows."""

from __future__ import annotations

import sys

from ..protocol.errors import LocalError


def is_linux() -> bool:
    return sys.platform == "linux"


def needs_linux(feature: str) -> LocalError:
    fix = "run it on a Linux machine, or in WSL2 on Windows (docs/guides/installing.md); buying compute works here"
    return LocalError(f"{feature} needs Linux", field="platform", fix=fix)
