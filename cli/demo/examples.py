"""Locates the example files that are installed with the package."""

from __future__ import annotations

from pathlib import Path

from ...protocol.errors import LocalError


def example_order() -> Path:
    """Return the path of the digits example, which is the demo's default job."""
    return example("digits.py")


def example(name: str) -> Path:
    """Return the path of an example file, in a checkout or in an installed wheel."""
    path = Path(__file__).resolve().parents[2] / "examples" / name
    if not path.exists():
        raise LocalError(f"the example {name} is not installed", field="order", fix="give --order FILE")
    return path
