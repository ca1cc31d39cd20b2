"""Generates the index of the architecture decisions from their titles and status lines."""

from __future__ import annotations

import re
from pathlib import Path

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "adr"
_HEAD = re.compile(r"# (\d{4})\. (.+)\n\nStatus: (Accepted|Amended by|Superseded by)(.*)")


def adr_index() -> str:
    """Return a table with one row for each record."""
    rows = ["| Number | Decision | Status |", "|---|---|---|"]
    for path in sorted(FOLDER.glob("[0-9]*.md")):
        head = _HEAD.match(path.read_text())
        if head is None:
            raise ValueError(f"{path.name}: write 'Status: Accepted.' as the paragraph after '# NUMBER. Title'")
        number, title, status, detail = head.groups()
        if later_numbers := re.findall(r"\[(\d{4})\]", detail):
            status += " " + ", ".join(later_numbers)
        rows.append(f"| {number} | [{title}]({path.name}) | {status} |")
    return "\n".join(rows)
