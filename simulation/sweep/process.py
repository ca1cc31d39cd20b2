"""Runs each simulation in a fresh interpreter with a fixed hash seed, so that the plan alone determines the result.

`python -m cyxnode.simulation.sweep.process` reads a JSON plan from standard input and writes JSON lines: progress
first, then the report. It exits when its output pipe closes, and leaves Ctrl-C to its parent.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import traceback
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

from ...common.frame_stack import reserves_frames
from ...protocol.errors import ExecutionFailed, first_error
from ..plan import Plan

ProgressCallback = Callable[[float, int], None]
MODULE = "cyxnode.simulation.sweep.process"


def plan_to_json(plan: Plan) -> str:
    """Serialize a plan as one line of JSON."""
    return json.dumps(asdict(plan))


def plan_from_json(text: str) -> Plan:
    """Parse the output of `plan_to_json`."""
    fields: dict[str, Any] = json.loads(text)
    frozen: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value for name, value in fields.items()
    }
    return Plan(**frozen)


@dataclass(slots=True)
class RunProcesses:
    """Starts simulation subprocesses, and kills any that remain when it is closed.

    `module` is the module that they run, and `quiet` discards their standard error.
    """

    module: str = MODULE
    quiet: bool = False
    _children: set[subprocess.Popen[str]] = field(default_factory=set)
    _closed: bool = False

    def __enter__(self) -> RunProcesses:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def play(self, plan: Plan, on_progress: ProgressCallback | None = None) -> dict[str, Any]:
        """Run a plan in a subprocess and return its report.

        This may be called from any thread. Raises ExecutionFailed if the process exits without a report.
        """
        if self._closed:
            raise ExecutionFailed("no more runs are started")
        child = subprocess.Popen(
            [sys.executable, "-P", "-m", self.module],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL if self.quiet else None,
            text=True,
            env={**os.environ, "PYTHONHASHSEED": "0"},
        )
        self._children.add(child)
        if self._closed:  # Another thread called `close` while the process was starting.
            child.kill()
        try:
            return self._communicate(child, plan, on_progress)
        finally:
            self._reap(child)
            self._children.discard(child)

    def close(self) -> None:
        """Kill all running subprocesses, and refuse to start new ones."""
        self._closed = True
        self.interrupt()

    def interrupt(self) -> None:
        """Kill all running subprocesses."""
        for child in list(self._children):
            child.kill()

    @staticmethod
    def _communicate(child: subprocess.Popen[str], plan: Plan, on_progress: ProgressCallback | None) -> dict[str, Any]:
        assert child.stdin is not None and child.stdout is not None
        child.stdin.write(plan_to_json(plan))
        child.stdin.close()
        for line in child.stdout:
            message = json.loads(line)
            if "report" in message:
                report: dict[str, Any] = message["report"]
                return report
            if on_progress is not None:
                on_progress(message["virtual_s"], message["jobs"])
        raise ExecutionFailed(f"the run ended without a report (exit code {child.wait()}): {plan.command()}")

    @staticmethod
    def _reap(child: subprocess.Popen[str]) -> None:
        assert child.stdout is not None
        child.kill()  # Its report has been read or is no longer needed.
        child.stdout.close()
        child.wait()


def _write_message(message: dict[str, Any]) -> None:
    try:
        sys.stdout.write(json.dumps(message) + "\n")
        sys.stdout.flush()
    except BrokenPipeError:
        os._exit(1)  # The parent has gone.


def report_plan(plan: Plan, on_progress: ProgressCallback | None = None) -> dict[str, Any]:
    """Run a plan in this process without logging, and return its report."""
    import structlog

    from ..report.report import crashed, report_of
    from ..run import run_plan

    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(50))
    try:
        return report_of(run_plan(plan, on_progress))
    except Exception as error:  # A crash is a finding, and is reported like a violated invariant.
        traceback.print_exc()
        cause = first_error(error)
        return crashed(plan.seed, plan.command(), f"the run crashed: {type(cause).__name__}: {cause}")


@reserves_frames
def main() -> None:
    """Run the plan that arrives on standard input."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    plan_json = sys.stdin.read()
    if not plan_json:  # The parent was interrupted before it sent a plan.
        return
    plan = plan_from_json(plan_json)
    report = report_plan(plan, lambda virtual_s, jobs: _write_message({"virtual_s": virtual_s, "jobs": jobs}))
    _write_message({"report": report})


if __name__ == "__main__":
    main()
