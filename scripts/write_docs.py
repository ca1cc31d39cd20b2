"""Rewrites the parts of the documents that follow from the code: `python scripts/write_docs.py`, or `--check`.

A part stands between `<!-- generated: NAME -->` and `<!-- end: NAME -->`. A unit test fails when one is out of step.
"""

from __future__ import annotations

import ast
import json
import re
import sys
import tomllib
from collections.abc import Callable
from pathlib import Path

import cli_reference
import message_tables
import precision_tables
import state_diagrams

ROOT = Path(__file__).resolve().parent.parent


def rooms() -> str:
    """Every folder and its rooms, from the top floor down, with the sentence that its `__init__.py` opens with."""
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    lines = ["| room | who lives there |", "|---|---|"]
    for folder in re.findall(r"cyxnode\.(\w+)", " ".join(contracts[0]["layers"])):
        for opening in sorted((ROOT / folder).rglob("__init__.py")):
            name = opening.parent.relative_to(ROOT).as_posix()
            sentence = (ast.get_docstring(ast.parse(opening.read_text())) or "").replace("|", "\\|")
            link = f"[{name}](../{name}/)"
            lines.append(f"| {f'**{link}**' if name == folder else link} | {sentence} |")
    return "\n".join(lines)


def program_costs() -> str:
    """What the program's transactions take, as `benchmarks/program.py` has measured it."""
    found = json.loads((ROOT / "benchmarks" / "results" / "program.json").read_text())
    lines = ["| transaction | bytes | compute units | lamports |", "|---|---|---|---|"]
    for name, row in found["transactions"].items():
        lines.append(f"| {name} | {row['bytes']:,} | {row['compute_units']:,} | {row['lamports']:,} |")
    return "\n".join(lines)


WRITERS: dict[str, Callable[[], str]] = {
    "messages": message_tables.message_tables,
    "protocols": message_tables.protocol_names,
    "codec example": message_tables.codec_example,
    "commands": cli_reference.command_reference,
    "exit codes": cli_reference.exit_codes,
    "metrics": cli_reference.metrics_table,
    "rooms": rooms,
    "program costs": program_costs,
    "precision calibration": lambda: precision_tables.precision_table("calibration"),
    "precision unseen": lambda: precision_tables.precision_table("unseen"),
    **{f"{name} diagram": draw for name, draw in state_diagrams.DIAGRAMS.items()},
}
_PART = re.compile(r"(<!-- generated: (?P<name>[a-z ]+) -->\n).*?(<!-- end: (?P=name) -->)", re.DOTALL)


def documents() -> list[Path]:
    """Every document of the project."""
    return [ROOT / "README.md", ROOT / "CHANGELOG.md", *sorted((ROOT / "docs").rglob("*.md"))]


def rewritten(text: str) -> str:
    """A document with its generated parts made anew."""
    return _PART.sub(lambda part: f"{part[1]}{WRITERS[part['name']]()}\n{part[3]}", text)


def main(arguments: list[str]) -> int:
    """1 when `--check` finds a part that is out of step."""
    stale = [path for path in documents() if path.exists() and rewritten(path.read_text()) != path.read_text()]
    for path in stale:
        sys.stdout.write(f"{'out of step' if '--check' in arguments else 'written'}: {path.relative_to(ROOT)}\n")
        if "--check" not in arguments:
            path.write_text(rewritten(path.read_text()))
    return 1 if stale and "--check" in arguments else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
