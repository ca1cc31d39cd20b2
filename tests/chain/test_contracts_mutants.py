"""The mutation script works: it kills a mutant that a test notices, and fails for one that none does."""

from __future__ import annotations

import importlib
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).parents[2] / "scripts"
sys.path.insert(0, str(SCRIPTS))
program_equivalents, program_mutants = (
    importlib.import_module(name) for name in ("program_equivalents", "program_mutants")
)
RUN_LIMIT_S = 600


def _run(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(SCRIPTS / "mutate_program.py"), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=RUN_LIMIT_S, check=False)


def test_each_require_has_a_mutant_that_removes_it() -> None:
    mutants = program_mutants.mutants()
    assert len({mutant.name for mutant in mutants}) == len(mutants)
    for file in program_mutants.SOURCES:
        text = (program_mutants.FOLDER / file).read_text()
        checks = text.count("REQUIRE(") - text.count("#define REQUIRE(")
        assert sum(m.file == file and m.name.startswith(f"{file}: no REQUIRE(") for m in mutants) == checks
        assert all(m.text != text for m in mutants if m.file == file)


def test_listed_equivalent_mutants_exist() -> None:
    assert program_equivalents.EQUIVALENT.keys() <= {mutant.name for mutant in program_mutants.mutants()}


@pytest.mark.long
def test_mutants_are_killed() -> None:
    """One mutant skips a deadline check, and the other does not slash the deposit."""
    for name in ("close.h: no REQUIRE(now() >= closable_from(", "money.h: no deal->worker->stake -= deposit"):
        process = _run("--only", name)
        assert (process.returncode, "1 mutants, 1 killed" in process.stdout) == (0, True), (
            process.stdout + process.stderr
        )


@pytest.mark.long
def test_a_surviving_mutant_is_reported() -> None:
    """The selected tests cover only awards, so they miss the removed deadline check."""
    process = _run(
        "--only", "close.h: no REQUIRE(now() >= closable_from(", "--tests", "test_contracts_cancel_awards.py"
    )
    assert (process.returncode, "SURVIVED" in process.stdout) == (1, True), process.stdout + process.stderr
