"""Translates the dependencies in Poetry's own tables into standard requirements (PEP 508)."""

from __future__ import annotations

import re
import tomllib
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from packaging.utils import canonicalize_name

from .project import Project

_CLAUSE = re.compile(r"(\^|~=|~|[<>!=]=|[<>=])? *(\d[\w.*+!-]*)")


def poetry_requirements(project: Project) -> Iterator[str]:
    """Yield the requirements in `[tool.poetry.dependencies]`. An optional one has the marker of its extras."""
    extras = project.get("tool", "poetry", "extras") or {}
    for name, value in (project.get("tool", "poetry", "dependencies") or {}).items():
        choices = [] if name == "python" else value if isinstance(value, list) else [value]
        for choice in choices:
            table = choice if isinstance(choice, dict) else {"version": choice}
            if not table.get("optional"):
                yield _requirement(name, table, project.folder, [])
                continue
            for extra, names in extras.items():
                if canonicalize_name(name) in map(canonicalize_name, names):
                    yield _requirement(name, table, project.folder, [f"extra == '{extra}'"])


def poetry_pins(lock: Path) -> list[str]:
    """Return the versions in a `poetry.lock`, except for packages of which it has several."""
    packages = tomllib.loads(lock.read_text(encoding="utf-8")).get("package", [])
    counts = Counter(package["name"] for package in packages)
    return [f"{package['name']}=={package['version']}" for package in packages if counts[package["name"]] == 1]


def _requirement(name: str, table: dict[str, Any], folder: Path, markers: list[str]) -> str:
    text = f"{name}[{','.join(table['extras'])}]" if table.get("extras") else name
    if "git" in table:
        revision = table.get("rev") or table.get("tag") or table.get("branch")
        text += f" @ git+{table['git']}" + (f"@{revision}" if revision else "")
        text += f"#subdirectory={table['subdirectory']}" if "subdirectory" in table else ""
    elif "url" in table or "path" in table:
        text += f" @ {table.get('url') or (folder / table['path']).resolve().as_uri()}"
    else:  # A requirement cannot express alternatives, of which the last is the newest.
        text += ",".join(operator + version for operator, version in _ranges(table.get("version", "*"))[-1])
    if "python" in table:
        markers.append(
            " or ".join(" and ".join(map(_python_marker, each)) for each in _ranges(table["python"]) if each)
        )
    if "platform" in table:
        markers.append(f"sys_platform == '{table['platform']}'")
    condition = " and ".join(f"({marker})" for marker in (*markers, table.get("markers")) if marker)
    return f"{text} ; {condition}" if condition else text


def _python_marker(clause: tuple[str, str]) -> str:
    operator, version = clause
    return f"{'python_full_version' if version.count('.') > 1 else 'python_version'} {operator} '{version}'"


def _ranges(constraint: str) -> list[list[tuple[str, str]]]:
    """Return the operators and versions of each alternative in a constraint such as `^1.2 || ~2.0`."""
    alternatives = re.split(r"\|+", constraint)
    return [[clause for found in _CLAUSE.findall(text) for clause in _clauses(*found)] for text in alternatives]


def _clauses(operator: str, version: str) -> list[tuple[str, str]]:
    if operator not in ("^", "~"):
        return [("==" if operator in ("", "=") else operator, version)]
    numbers = [int(number) for number in re.split(r"[^\d.]", version)[0].split(".") if number]
    if operator == "^":
        position = next((index for index, number in enumerate(numbers) if number), len(numbers) - 1)
    else:
        position = min(1, len(numbers) - 1)
    limit = ".".join(map(str, [*numbers[:position], numbers[position] + 1]))
    return [(">=", version.removesuffix(".*")), ("<", limit)]
