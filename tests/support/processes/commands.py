"""Runs cyxnode commands as real processes, each with a time limit, and finds those that outlive their test."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, redirect_stderr, redirect_stdout
from io import StringIO
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psutil

from cyxnode.ledger.identity_journal import open_buyer_journal
from support.harness.command_line import without_phases
from support.harness.patience import HANG_S
from support.processes.patient_views import patient_views

CYXNODE = [sys.executable, "-m", "cyxnode.cli.main"]
EXAMPLES = Path(__file__).parents[3] / "examples"
LOGGED = ("--log-level", "info", "--log-format", "json")  # options with which a log can be read by `events`


def environment(home: Path) -> dict[str, str]:
    """Return an environment without the developer's settings, whose temporary files go into `home`."""
    variables = {name: value for name, value in os.environ.items() if not name.startswith("CYXNODE_")}
    variables["CYXNODE_ALLOW_BATTERY"] = "1"  # the tests may run on a laptop
    variables["CYXNODE_UPNP"] = "0"  # and must leave its router alone
    variables["PYTHONFAULTHANDLER"] = "1"  # a crash in native code leaves the stack of each thread in the log
    return {**variables, "CYXNODE_HOME": str(home), "TMPDIR": str(home), "COLUMNS": "200"}


def cyxnode(home: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run a command to completion. The timeout is doubled, because some commands run a whole network."""
    with started(home, *arguments) as process:
        out, err = process.communicate(timeout=2 * HANG_S)
    return subprocess.CompletedProcess(arguments, process.returncode, out.decode(), err.decode())


def in_process(home: Path, *arguments: str, stderr: StringIO | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command in this process, which saves a second of imports, or several with PyTorch.

    Pass `stderr` to read the command's messages from another thread while it runs.
    """
    from cyxnode.cli.main import main

    out = StringIO()
    err = stderr or StringIO()
    with (
        patch.dict(os.environ, environment(home), clear=True),
        patch.object(sys, "argv", ["cyxnode", *arguments]),
        patch.object(sys, "stdin", StringIO()),
        patient_views(),
        redirect_stdout(out),
        redirect_stderr(err),
    ):
        try:
            main()
        except SystemExit as ended:
            code = int(ended.code or 0)
        except BaseException as error:
            if not isinstance(error, Exception):  # such as the interrupt of a hung test
                error.add_note(f"The command's messages:\n{err.getvalue()}")
            raise
    return subprocess.CompletedProcess(arguments, code, out.getvalue(), err.getvalue())


@contextmanager
def meanwhile(action: Callable[[], object]) -> Iterator[None]:
    """Run `action` in a thread beside the block, and raise its error afterwards.

    This lets a test interfere with a command that runs `in_process`. The action must not call `in_process` too, since
    that replaces the environment and the standard streams of the whole process.
    """
    with ThreadPoolExecutor(1) as executor:
        outcome = executor.submit(action)
        yield
    outcome.result()


@contextmanager
def started(
    home: Path, *arguments: str, log: Path | None = None, prefix: Sequence[str] = ()
) -> Iterator[subprocess.Popen[bytes]]:
    """A running command, killed with its process group at the end. Its standard error goes to `log`, else to a pipe.
    `prefix` is a command that executes it, such as `ip netns exec NAME`."""
    sink = log.open("wb") if log else None
    process = subprocess.Popen(
        [*prefix, *CYXNODE, *arguments],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=sink or subprocess.PIPE,
        env=environment(home),
        start_new_session=True,
        bufsize=0,
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
        for stream in (process.stdin, process.stdout, process.stderr, sink):
            if stream is not None:
                stream.close()


@contextmanager
def processes(home: Path, *options: str) -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    """A function that starts `cyxnode OPTIONS ARGUMENTS` in `home`, logging to NAME.log there. All of them end with the
    context, and nothing may be left over."""
    home.mkdir(exist_ok=True)
    with ExitStack() as stack:

        def start(name: str, *arguments: str) -> subprocess.Popen[bytes]:
            return stack.enter_context(started(home, *options, *arguments, "--json", log=home / f"{name}.log"))

        yield start
    until(lambda: not left_over(home), "all ended")


def ready_line(process: subprocess.Popen[bytes]) -> dict[str, Any]:
    """The JSON line with which a long-running command says that it is ready."""
    assert process.stdout is not None
    line = b""
    deadline = time.monotonic() + HANG_S
    while not line.endswith(b"\n"):
        readable, _, _ = select.select([process.stdout], [], [], max(0.0, deadline - time.monotonic()))
        chunk = process.stdout.read(4096) if readable else b""
        assert chunk, f"not ready: {line!r}"
        line += chunk
    facts = json.loads(line)
    assert isinstance(facts, dict)
    return facts


def until(condition: Callable[[], Any], what: str) -> Any:
    """The first true value of `condition`."""
    deadline = time.monotonic() + HANG_S
    while time.monotonic() < deadline:
        value = condition()
        if value:
            return value
        time.sleep(0.2)  # conditions read whole logs, or ask another process
    raise AssertionError(f"{what}: not within {HANG_S:g} s")


def eventually(check: Callable[[], None]) -> None:
    """Repeat `check` until its assertions hold: for views that show the last known figures rather than wait."""
    deadline = time.monotonic() + HANG_S
    while True:
        try:
            return check()
        except AssertionError:
            if time.monotonic() >= deadline:
                raise
        time.sleep(0.2)


def descendants(process: subprocess.Popen[bytes]) -> list[psutil.Process]:
    """Every process below a command."""
    return psutil.Process(process.pid).children(recursive=True)


def running(processes: list[psutil.Process]) -> list[str]:
    """Return the command lines of the processes that are alive and not zombies."""
    alive = []
    for one in processes:
        try:
            if one.is_running() and one.status() != psutil.STATUS_ZOMBIE:
                alive.append(" ".join(one.cmdline()))
        except psutil.NoSuchProcess:
            continue
    return alive


def left_over(home: Path) -> list[str]:
    """Command lines of running processes that name `home`."""
    return running(
        [one for one in psutil.process_iter(["cmdline"]) if str(home) in " ".join(one.info["cmdline"] or [])]
    )


def job_file(folder: Path, **changes: str) -> Path:
    """The digits example with other settings, e.g. `epochs="40"`: Python text."""
    path = folder / "job.py"
    settings = "".join(f"{name} = {value}\n" for name, value in changes.items())
    path.write_text((EXAMPLES / "digits.py").read_text() + settings)
    return path


def events(log: Path, event: str) -> list[dict[str, Any]]:
    """Records of one kind in a JSON log."""
    *lines, _unfinished_line = log.read_text(errors="replace").split("\n")
    records = (json.loads(line) for line in lines if line.startswith("{"))
    return [record for record in records if record.get("event") == event]


def seen(log: Path) -> set[str]:
    """Return the peers for which the log has a NodeAppeared event."""
    return {record["peer"] for record in events(log, "NodeAppeared")}


def assert_one_line(ended: subprocess.CompletedProcess[str], field: str, code: int) -> None:
    """A refusal: one line that names the field and a fix, and the exit code."""
    lines = without_phases(ended.stderr)
    assert len(lines) == 1, ended.stderr
    assert lines[0].startswith(f"error: {field}: "), lines[0]
    assert "(fix: " in lines[0] and lines[0].endswith(")"), lines[0]
    assert ended.returncode == code


def suspend_between_writes(process: subprocess.Popen[bytes], identity: Path) -> None:
    """Stop a buyer's process as Ctrl-Z does, at a moment when it does not hold the lock of its journal."""
    with closing(open_buyer_journal(identity / "journal")) as journal, journal.exclusive():
        process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, process.pid, os.WSTOPPED)
