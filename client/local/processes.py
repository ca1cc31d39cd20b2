"""Starts cyxnode commands as child processes, and ensures that none outlives its parent.

A child says that it is ready with one JSON line. Its standard input is a pipe that nobody writes to: when this process
dies, even by SIGKILL, the pipe closes and the child ends by itself.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import trio

from ...common.command_failure import logged_failure
from ...protocol.errors import CyxError, file_errors
from ...protocol.problems import Problem

READY_TIMEOUT_S = 240.0
"""The startup timeout. It is long because a busy machine may need minutes; a child that exits is noticed at once."""
STOP_TIMEOUT_S = 5.0
INHERITED_VARIABLES = (
    "CYXNODE_IPFS_",
    "CYXNODE_FAST_GOSSIP",
    "CYXNODE_RPC_RATE_LIMIT",
    "CYXNODE_COMMITMENT",
    "CYXNODE_GATED_MODELS",
    "CYXNODE_UPNP",
    "CYXNODE_SANDBOX",
)


@dataclass(frozen=True, slots=True)
class ChildProcess:
    """A running command. `facts` is the JSON that it printed when ready, and `log` is the path of its log."""

    name: str
    process: subprocess.Popen[bytes]
    facts: dict[str, Any]
    log: Path


class ChildFailed(CyxError):
    """A child ended, or did not become ready in time; the text has the last lines of its log."""


@asynccontextmanager
async def open_child(
    name: str, arguments: list[str], home: Path, *, isolated: bool = False, waits: bool = True
) -> AsyncIterator[ChildProcess]:
    """Start `cyxnode ARGUMENTS --json --until-stdin-closes`, yield when it is ready, and stop it on exit.

    The child gets its own process group, which can be signalled as a whole. An `isolated` child does not inherit the
    environment variables that set options, because those are meant for the user's own node and network. Without
    `waits`, it is yielded at once and has no facts.
    """
    log = home / f"{name}.log"
    with file_errors(log, field="home", fix="choose a writable --home"):
        sink = log.open("wb")
    command = [sys.executable, "-P", "-m", "cyxnode.cli.main", "--log-level", "info", "--log-format", "json"]
    environment = isolated_environment(home) if isolated else os.environ | {"CYXNODE_HOME": str(home)}
    with sink:
        process = subprocess.Popen(  # noqa: ASYNC220 - must be the main thread: a parent-death signal follows the thread
            [*command, *arguments, "--json", "--until-stdin-closes"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE if waits else subprocess.DEVNULL,
            stderr=sink,
            env=environment,
            start_new_session=True,
        )
    try:
        yield ChildProcess(name, process, await _ready_line(name, process, log) if waits else {}, log)
    finally:
        with trio.CancelScope(shield=True):
            await stop(process)


def isolated_environment(home: Path) -> dict[str, str]:
    """Return the environment for a command in `home`, without the variables that set options."""
    return {name: value for name, value in os.environ.items() if not _sets_option(name)} | {"CYXNODE_HOME": str(home)}


def _sets_option(variable: str) -> bool:
    return variable.startswith("CYXNODE_") and not variable.startswith(INHERITED_VARIABLES)


async def _ready_line(name: str, process: subprocess.Popen[bytes], log: Path) -> dict[str, Any]:
    assert process.stdout is not None
    line = b""
    with trio.move_on_after(READY_TIMEOUT_S):
        async with trio.lowlevel.FdStream(os.dup(process.stdout.fileno())) as stream:
            while not line.endswith(b"\n"):
                chunk = await stream.receive_some(4096)
                if not chunk:
                    break
                line += chunk
    if not line.endswith(b"\n"):
        raise last_error(log).after(f"{name} did not start").as_error(ChildFailed)
    ready_info = json.loads(line)
    assert isinstance(ready_info, dict)
    return ready_info


def signal_group(process: subprocess.Popen[bytes], number: signal.Signals) -> None:
    """Send a signal to a child's process group, unless the child has exited."""
    if process.poll() is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)


def last_error(log: Path) -> Problem:
    """Return the error that a command has logged, or after a crash the last line of Python's traceback."""
    if (failure := logged_failure(log.read_bytes())) is not None:
        return failure
    lines = [line.lstrip(" |") for line in log.read_text(errors="replace").splitlines() if line.strip(" +-|")]
    return Problem(lines[-1] if lines else f"its log {log} is empty")


async def stop(process: subprocess.Popen[bytes]) -> None:
    """Ask a child to end; kill its process group if it does not within STOP_TIMEOUT_S."""
    if process.stdin is not None:
        process.stdin.close()
    process.terminate()
    signal_group(process, signal.SIGCONT)  # a stopped process would not handle SIGTERM
    try:
        await trio.to_thread.run_sync(partial(process.wait, timeout=STOP_TIMEOUT_S))
    except subprocess.TimeoutExpired:
        signal_group(process, signal.SIGKILL)
        process.wait()
    if process.stdout is not None:
        process.stdout.close()
