"""Reads `tests/suites.toml`, which assigns each test to the core, the gate or one suite.

This module needs only the standard library, because it tells what to install.
"""

from __future__ import annotations

import tomllib
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TABLE = Path("tests/suites.toml")  # relative to the root of the repository
KINDS = ("quick", "slow", "long", "soak", "gpu")  # A test with several markers has the last of these.
REST_KINDS = ("slow", "long", "soak")
GATE_NAMES = ("core", "gate")
# Most tests of real processes often wait, so there is one more process than a small machine has cores.
DEFAULT_PROCESSES = 3


@dataclass(frozen=True, slots=True)
class Selector:
    """Selects the tests of some kinds in a folder, a file or a function. A fallback yields to any other selector."""

    prefix: str
    kinds: tuple[str, ...]
    is_fallback: bool = False

    @property
    def path(self) -> str:
        return self.prefix.partition("::")[0]

    def matches(self, test_id: str) -> bool:
        return is_within(test_id, self.prefix)


@dataclass(frozen=True, slots=True)
class Suite:
    """A named set of tests with what it needs. The core and the gate are described in the same way."""

    name: str
    covers: str
    setup_targets: tuple[str, ...]
    processes: int
    selectors: tuple[Selector, ...]

    @property
    def needs_mock_gpu(self) -> bool:
        return any("gpu" in selector.kinds for selector in self.selectors)


def is_within(name: str, prefix: str) -> bool:
    """Return whether a path or test id equals `prefix` or lies below it. Everything lies below `.`."""
    return prefix in (".", name) or name.startswith((f"{prefix}/", f"{prefix}::", f"{prefix}["))


def kind_of(marker_names: Collection[str]) -> str:
    return next((kind for kind in reversed(KINDS) if kind in marker_names), "quick")


def _suite(name: str, entry: dict[str, Any]) -> Suite:
    if unknown_keys := entry.keys() - {*KINDS, "rest", "covers", "setup", "processes"}:
        raise ValueError(f"{TABLE}: {name} has the unknown key {min(unknown_keys)!r}")
    selectors = [Selector(prefix, (kind,)) for kind in KINDS for prefix in entry.get(kind, ())]
    selectors += [Selector(prefix, REST_KINDS, is_fallback=True) for prefix in entry.get("rest", ())]
    processes = entry.get("processes", DEFAULT_PROCESSES)
    return Suite(name, entry.get("covers", ""), tuple(entry["setup"]), processes, tuple(selectors))


def read_suites(root: Path) -> dict[str, Suite]:
    """Return the core, the gate and the suites of a repository, by name."""
    table = tomllib.loads((root / TABLE).read_text())
    entries = {name: table[name] for name in GATE_NAMES} | table["suites"]
    return {name: _suite(name, entry) for name, entry in entries.items()}


def owners(suites: dict[str, Suite], test_id: str, kind: str) -> list[str]:
    """Return the names of the suites that select a test most precisely. A correct table gives exactly one."""
    candidates = [
        ((not selector.is_fallback, len(selector.prefix)), suite.name)
        for suite in suites.values()
        for selector in suite.selectors
        if kind in selector.kinds and selector.matches(test_id)
    ]
    best_rank = max((rank for rank, _ in candidates), default=None)
    return [name for rank, name in candidates if rank == best_rank]


def may_have_tests_in(suites: dict[str, Suite], name: str, path: str) -> bool:
    """Return whether a file or folder, relative to `tests/`, has to be collected for the suite of that name."""
    has_selector_inside = any(is_within(selector.prefix, path) for selector in suites[name].selectors)
    return has_selector_inside or any(name in owners(suites, path, kind) for kind in KINDS)
