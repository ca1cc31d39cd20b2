"""Regenerates the parts of the documentation that follow from the code or from stored benchmark results.

A generated part stands between `<!-- generated: NAME -->` and `<!-- end: NAME -->`, and a unit test fails when it is
out of date. Run `python scripts/write_docs.py`, or add `--check` to change nothing.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from pathlib import Path

import adr_index
import api_reference
import cli_reference
import family_table
import graph_reference
import limits
import message_tables
import route_reference
import settings_reference
import suite_reference

sys.path.append(str(Path(__file__).resolve().parents[1] / "benchmarks"))
from reporting import tables

ROOT = Path(__file__).resolve().parent.parent
WRITERS: dict[str, Callable[[], str]] = {
    "messages": message_tables.message_list,
    "commands": cli_reference.command_index,
    "decisions": adr_index.adr_index,
    "exit codes": cli_reference.exit_codes,
    "families": family_table.family_table,
    "graph operations": graph_reference.operation_table,
    "job states": api_reference.job_states,
    "limits": limits.limit_tables,
    "metrics": cli_reference.metrics_table,
    "python api": api_reference.api_reference,
    "routes": route_reference.route_reference,
    "settings": settings_reference.settings_reference,
    "suites": suite_reference.suite_table,
    **tables.WRITERS,
}
_PART = re.compile(r"(<!-- generated: (?P<name>[a-z ]+) -->\n).*?(<!-- end: (?P=name) -->)", re.DOTALL)


def documents() -> list[Path]:
    """Return the paths of the top-level documents and of all pages of the manual."""
    return [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md"))]


def rewritten(text: str) -> str:
    """Return a document's text with its generated parts brought up to date."""
    return _PART.sub(lambda part: f"{part[1]}{WRITERS[part['name']]()}\n{part[3]}", text)


def main(arguments: list[str]) -> int:
    """Update the documents. With `--check`, only return 1 if a document is out of date."""
    stale = [path for path in documents() if path.exists() and rewritten(path.read_text()) != path.read_text()]
    for path in stale:
        sys.stdout.write(f"{'out of date' if '--check' in arguments else 'written'}: {path.relative_to(ROOT)}\n")
        if "--check" not in arguments:
            path.write_text(rewritten(path.read_text()))
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
