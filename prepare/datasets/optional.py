"""Imports the optional library that reads and writes tables."""

from __future__ import annotations

from typing import Any

from ...common.hints import extra_command
from ...protocol.errors import LocalError


def import_arrow(source: str) -> Any:
    """Import and return pyarrow. Raises LocalError with the install command if it is missing."""
    try:
        import pyarrow
    except ImportError:
        raise LocalError("tables need pyarrow", field=source, fix=extra_command("data")) from None
    return pyarrow
