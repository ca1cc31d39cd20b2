"""Writes the reference of limits. Each value comes from the constant that enforces it."""

from __future__ import annotations

from . import jobs, nodes, script_jobs


def limit_tables() -> str:
    """Return one Markdown table for each group of limits."""
    parts = []
    for heading, limits in (*jobs.TABLES.items(), *script_jobs.TABLES.items(), *nodes.TABLES.items()):
        rows = [f"| {subject} | {value} |" for subject, value in limits.items()]
        parts += [f"## {heading}", "\n".join(["| What | Limit |", "|---|---|", *rows])]
    return "\n\n".join(parts)
