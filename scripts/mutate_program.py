"""Mutation-tests the Solana program: `python scripts/mutate_program.py [--only TEXT ...] [--out FILE]`.

It builds every mutant of `program_mutants`, and runs the fast tests of tests/chain against it. A surviving mutant shows
a gap in the tests. The exit code is then 1, unless `EQUIVALENT` explains why the mutant behaves like the original.
This takes 15 minutes on two idle cores, and is not part of `make check`.
"""

from __future__ import annotations

import argparse
import importlib
import os
import shutil
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass
from functools import partial
from io import StringIO
from multiprocessing import get_context
from multiprocessing.pool import Pool
from pathlib import Path

import pytest
from program_equivalents import EQUIVALENT
from program_mutants import FOLDER, Mutant, mutants

from cyxnode.ledger.contracts import layout
from cyxnode.ledger.program import build as program_build

ROOT = FOLDER.parent.parent
TESTS = ROOT / "tests" / "chain"
FIRST_TESTS = ("test_contracts_money.py", "test_contracts_refusals.py", "test_contracts_accounts.py")
EXCLUDED_TESTS = tuple(f"test_contracts_{name}.py" for name in ("sources", "mutants", "sizes", "idl", "model"))
"""Tests that read the sources, run mutants themselves, measure costs, or repeat the initial model check."""
SHORT_GAME = "a short game"
SHORT_SEED = 3
SHORT_TURNS = 120
NOT_BUILT = "does not build"
SURVIVED = "SURVIVED"


@dataclass(frozen=True, slots=True)
class MutantOutcome:
    """The outcome for one mutant. `killer` is the first test that failed, or NOT_BUILT or SURVIVED."""

    mutant: Mutant
    killer: str

    @property
    def equivalence(self) -> str | None:
        return EQUIVALENT.get(self.mutant.name) if self.killer == SURVIVED else None


def test_files() -> list[str]:
    """Return the program's test files, beginning with those that kill the most mutants."""
    rest = sorted(
        path.name for path in TESTS.glob("test_contracts_*.py") if path.name not in (*FIRST_TESTS, *EXCLUDED_TESTS)
    )
    return [str(TESTS / name) for name in (*FIRST_TESTS, *rest)]


def build_mutant(mutant: Mutant) -> bytes | None:
    """Return the mutant's ELF file, or None if it does not compile."""
    with tempfile.TemporaryDirectory() as folder:
        copy = Path(folder) / "program"
        shutil.copytree(FOLDER, copy, ignore=shutil.ignore_patterns("__pycache__", "*.so"))
        (copy / mutant.file).write_text(mutant.text)
        try:
            return program_build.link(program_build.compile_object(copy / "contracts.c"))
        except SystemExit:
            return None


def _run(program: Path, arguments: list[str]) -> str:
    """Return the name of the first test that fails against `program`, or SURVIVED."""
    first_failure = FirstFailure()
    options = ["-x", "-q", "-p", "no:cacheprovider", "--tb=no", f"--program={program}"]
    with redirect_stdout(StringIO()) as output:
        code = pytest.main([*options, *arguments], plugins=[first_failure])
    if code == pytest.ExitCode.OK:
        return SURVIVED
    if not first_failure.name:
        raise SystemExit(f"the tests did not run:\n{output.getvalue()}")
    return first_failure.name


def _fails_model_check(program: Path) -> bool:
    """Return whether the program departs from the contract model in a short random run.

    This kills many mutants without the cost of starting pytest.
    """
    layout.PROGRAM_PATH = program
    twins = importlib.import_module("contract_model.twins")
    try:
        twins.play(SHORT_SEED, SHORT_TURNS)
        return False
    except Exception:  # A mutant may write undecodable accounts, so any error counts as a kill.
        return True


class FirstFailure:
    """A plugin of pytest that remembers the first test that failed."""

    name = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed and not self.name:
            self.name = report.nodeid.rpartition("/")[2].partition("[")[0]


def check_mutant(mutant: Mutant, tests: Sequence[str] = ()) -> MutantOutcome:
    """Build a mutant, and find a test that kills it.

    If `tests` names files of tests/chain, only those run. Call this in a new process, because pytest keeps the modules
    that it has loaded.
    """
    elf = build_mutant(mutant)
    if elf is None:
        return MutantOutcome(mutant, NOT_BUILT)
    with tempfile.TemporaryDirectory() as folder:
        program = Path(folder) / "contracts.so"
        program.write_bytes(elf)
        if not tests and _fails_model_check(program):
            return MutantOutcome(mutant, SHORT_GAME)
        matching_file = (
            TESTS / f"test_contracts_{Path(mutant.file).stem}.py"
        )  # if the source has one, it is tried first
        files = [str(TESTS / name) for name in tests] or sorted(
            test_files(), key=lambda name: name != str(matching_file)
        )
        killer = _run(program, [*files, "-m", "not slow"])
    return MutantOutcome(mutant, killer)


def check_mutants(selection: Iterable[Mutant], workers: int, tests: Sequence[str]) -> Iterator[MutantOutcome]:
    """Yield each mutant's outcome in order. Forked processes inherit all imports, which saves most of the time."""
    if "-Werror" in program_build.FLAGS:  # a check left out may leave a parameter unused
        program_build.FLAGS.remove("-Werror")
    sys.path.insert(0, str(ROOT / "tests"))
    importlib.import_module("contract_model.twins")
    with redirect_stdout(StringIO()):
        pytest.main(["--collect-only", "-q", "-p", "no:cacheprovider", *test_files()])
    with Pool(workers, maxtasksperchild=1, context=get_context("fork")) as pool:
        yield from pool.imap(partial(check_mutant, tests=tests), selection, chunksize=1)


def row(outcome: MutantOutcome) -> str:
    """Format an outcome as one line of the table."""
    verdict = f"{outcome.killer}: {outcome.equivalence}" if outcome.equivalence else outcome.killer
    return f"{outcome.mutant.file}:{outcome.mutant.line} | {outcome.mutant.name.partition(': ')[2]} | {verdict}"


def main() -> int:
    """Test the selected mutants. Return 1 if one survives that is not listed as equivalent."""
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--only", nargs="+", default=[""], help="mutants whose name contains one of these")
    parser.add_argument("--tests", nargs="*", default=[], help="files of tests/chain to try, instead of all")
    parser.add_argument("--out", type=Path, help="write the table to this file, too")
    parser.add_argument("--workers", type=int, default=os.cpu_count() or 1)
    options = parser.parse_args()
    selection = [mutant for mutant in mutants() if any(part in mutant.name for part in options.only)]
    outcomes: list[MutantOutcome] = []
    for outcome in check_mutants(selection, options.workers, options.tests):
        outcomes.append(outcome)
        print(row(outcome), flush=True)
    survivors = [outcome for outcome in outcomes if outcome.killer == SURVIVED and not outcome.equivalence]
    built = [outcome for outcome in outcomes if outcome.killer != NOT_BUILT]
    killed = sum(outcome.killer != SURVIVED for outcome in built)
    summary = (
        f"{len(built)} mutants, {killed} killed, {len(built) - killed - len(survivors)} equivalent, "
        f"{len(survivors)} survived ({len(outcomes) - len(built)} more do not build)"
    )
    print(summary)
    if options.out:
        options.out.write_text("\n".join([summary, *map(row, built)]) + "\n")
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main())
