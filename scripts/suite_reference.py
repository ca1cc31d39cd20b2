"""Writes the table of the test suites, with the code that each covers."""

from __future__ import annotations

import tomllib
from pathlib import Path

TABLE = Path(__file__).resolve().parent.parent / "tests" / "suites.toml"


def suite_table() -> str:
    """Return one Markdown row for each suite."""
    suites = tomllib.loads(TABLE.read_text())["suites"]
    rows = [f"| `{name}` | {suite['covers']} |" for name, suite in suites.items()]
    return "\n".join(["| Suite | Covers |", "|---|---|", *rows])
