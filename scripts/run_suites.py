"""Sets up and runs suites of tests, and then names what failed. `make suite` and `make test-all` call this.

A suite that fails does not stop the others, and no test runs twice. Each suite's output stays in `build/tests/`.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

ROOT = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT / "tests"))

from support.harness.suite_table import Suite, read_suites  # noqa: E402

LOGS = Path("build/tests")  # relative to ROOT
PASSED = "passed"
FAILED = "FAILED"
INTERRUPTED = "interrupted"
FAILED_TEST = re.compile(r"(FAILED|ERROR) tests/")
PYTEST_SUMMARY = re.compile(r"=+ (.*) in [\d.]+s.* =+$")


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a suite or the static checks ended. `duration_s` includes the set-up."""

    name: str
    verdict: str
    duration_s: float


def log_path(name: str) -> Path:
    return LOGS / f"{name}.log"


def copy_output(process: subprocess.Popen[bytes], log: TextIO) -> None:
    assert process.stdout is not None
    while chunk := os.read(process.stdout.fileno(), 65_536):
        for stream in (sys.stdout, log):
            stream.buffer.write(chunk)
            stream.flush()


def run_step(name: str, commands: list[list[str]]) -> Outcome:
    """Run commands until one fails, and copy their output to the terminal and to the step's log."""
    print(f"== {name}", flush=True)
    start_s = time.monotonic()
    verdict = PASSED
    with log_path(name).open("w") as log:
        for command in commands:
            # make's job slots are file descriptors, which must stay open.
            with subprocess.Popen(
                command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, close_fds=False
            ) as process:
                try:
                    copy_output(process, log)
                except KeyboardInterrupt:  # pytest has got the signal too, and now reports the failures so far.
                    copy_output(process, log)
                    verdict = INTERRUPTED
            if verdict == PASSED and process.returncode:
                verdict = FAILED
            if verdict != PASSED:
                break
    return Outcome(name, verdict, time.monotonic() - start_s)


def suite_commands(suite: Suite, options: argparse.Namespace) -> list[list[str]]:
    """Return the commands that set a suite up and run it."""
    python = Path(sys.prefix, "cuda", "bin", "python") if suite.needs_mock_gpu else sys.executable
    record = LOGS / f"{suite.name}.tsv"
    pytest = ["nice", "-n", "19", str(python), "-m", "pytest", f"--suite={suite.name}", f"--record-durations={record}"]
    pytest += ["-n", options.processes or str(suite.processes), *shlex.split(options.pytest_options)]
    return [["make", "--no-print-directory", *suite.setup_targets], ["rm", "-f", str(record)], pytest]


def report(outcomes: list[Outcome]) -> str:
    """Return a line for each suite, followed by its failed tests."""
    lines = []
    for outcome in outcomes:
        log_lines = log_path(outcome.name).read_text(errors="replace").splitlines()
        counts = [summary[1] for line in log_lines if (summary := PYTEST_SUMMARY.match(line))]
        minutes = outcome.duration_s / 60
        lines.append(f"{outcome.name:<12} {outcome.verdict} in {minutes:4.1f} min  {''.join(counts[-1:])}")
        if outcome.verdict != PASSED:
            lines += [f"    {line}" for line in log_lines if FAILED_TEST.match(line)]
            lines.append(f"    see {log_path(outcome.name)}")
    return "\n".join(line.rstrip() for line in lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="the suites to run")
    parser.add_argument("--all", action="store_true", help="run the core, the gate, every suite and the static checks")
    parser.add_argument("--processes", help="the number of test processes (default: that of each suite)")
    parser.add_argument("--pytest-options", default="", help="further options for pytest, as one string")
    options = parser.parse_args()
    os.chdir(ROOT)
    suites = read_suites(ROOT)
    names = list(suites) if options.all else options.names
    unknown_names = [name for name in names if name not in suites]
    if unknown_names or not names:
        problem = f"there is no suite {unknown_names[0]!r}" if unknown_names else "no suite is given"
        print(f"error: NAME: {problem} (fix: choose from {', '.join(suites)})", file=sys.stderr)
        sys.exit(2)
    LOGS.mkdir(parents=True, exist_ok=True)
    steps = {name: suite_commands(suites[name], options) for name in names}
    if options.all:
        steps["static"] = [["make", "--no-print-directory", "--keep-going", "static"]]
    outcomes = []
    for name, commands in steps.items():
        outcomes.append(run_step(name, commands))
        if outcomes[-1].verdict == INTERRUPTED:
            print(f"\n{report(outcomes)}")
            sys.exit(130)
    print(f"\n{report(outcomes)}", flush=True)
    if failed_names := [outcome.name for outcome in outcomes if outcome.verdict == FAILED]:
        sys.exit(f"failed: {' '.join(failed_names)}")


if __name__ == "__main__":
    main()
