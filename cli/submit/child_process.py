"""Captures a job in a forked process, which loads PyTorch while the command loads and checks the network.

The command's own process never has PyTorch, so it needs less memory while the job runs, and exits at once.

The child is a copy of the command, with its streams, options and clock. It ends as the command would: an exception
unwinds to `main`, which prints it and chooses the exit code, and Python runs the job file's exit handlers and flushes
its files. The parent then exits with the same code. So the command must open nothing before the fork that only one
process may close.
"""

from __future__ import annotations

import os
import secrets
import shutil
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection, Pipe
from pathlib import Path
from typing import Generic, NoReturn, TypeVar, cast

import click

from ...common.message_files import read_message, write_message
from ...common.platforms import is_linux
from ...protocol.errors import ExecutionFailed, file_errors

A = TypeVar("A")
R = TypeVar("R")


class LocalCall(Generic[A, R]):
    """Calls `load` and then `compute` in this process."""

    def __init__(self, load: Callable[[], None], compute: Callable[[A], R]) -> None:
        self._load = load
        self._compute = compute

    def __call__(self, argument: A, *, meanwhile: Callable[[], None]) -> R:
        """Return the result for `argument`. `meanwhile` is called only if there is time to wait."""
        self._load()
        return self._compute(argument)


class ChildCall(Generic[A, R]):
    """Calls `load` in a child at once, and `compute` when the argument is known. Both values must be picklable."""

    def __init__(self, load: Callable[[], None], compute: Callable[[A], R]) -> None:
        self._connection, child_connection = Pipe()
        self._folder: Path | None = None  # For the result. It is chosen when the child gets its argument.
        self._has_ended = False
        parent = os.getpid()
        sys.stdout.flush()
        sys.stderr.flush()
        self._pid = os.fork()
        if self._pid == 0:
            self._connection.close()
            try:
                _serve(parent, child_connection, load, compute)
            except KeyboardInterrupt:  # The parent reports it.
                sys.exit(128 + signal.SIGINT)
        child_connection.close()

    def __call__(self, argument: A, *, meanwhile: Callable[[], None]) -> R:
        """Return the result for `argument`. If the child fails, it has said why, and this exits with its code."""
        from ...executor.data import scratch

        folder = self._folder = scratch.folder() / f"cyxnode-job-{secrets.token_hex(8)}"
        try:
            with suppress(ConnectionError):
                self._connection.send((argument, folder))
            meanwhile()
            self._connection.recv()
        except (EOFError, ConnectionError):
            self._exit_like_child()
        except BaseException:
            os.kill(self._pid, signal.SIGINT)
            raise
        try:
            return cast(R, read_message(folder))
        finally:
            shutil.rmtree(folder)

    def close(self) -> None:
        """Wait for the child's exit, which deletes its temporary files. One that has only loaded is killed."""
        if self._folder is None:
            os.kill(self._pid, signal.SIGKILL)
        self._connection.close()
        if not self._has_ended:
            os.waitpid(self._pid, 0)
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _exit_like_child(self) -> NoReturn:
        exit_code = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        self._has_ended = True
        if exit_code < 0:
            fix = "free some memory, or give less data" if -exit_code == signal.SIGKILL else ""
            raise ExecutionFailed(f"the job's preparation has died: {signal.strsignal(-exit_code)}", fix=fix)
        sys.exit(exit_code)


def start_in_child(load: Callable[[], None], compute: Callable[[A], R]) -> LocalCall[A, R] | ChildCall[A, R]:
    """Return a call that runs in a child of the current command, or in the command itself where it cannot fork.

    Forking is safe only on Linux and without threads, and gains nothing once PyTorch is loaded. A command that has
    inherited an ignored SIGCHLD would never learn the child's exit code.
    """
    context = click.get_current_context()
    owns_process = context.ensure_object(dict).get("owns_process", False)
    can_fork = is_linux() and threading.active_count() == 1 and signal.getsignal(signal.SIGCHLD) != signal.SIG_IGN
    if owns_process and can_fork and "torch" not in sys.modules:
        call = ChildCall(load, compute)
        context.call_on_close(call.close)
        return call
    return LocalCall(load, compute)


def _serve(parent: int, connection: Connection, load: Callable[[], None], compute: Callable[[A], object]) -> NoReturn:
    from ...executor.sandbox.namespaces import die_with_parent

    die_with_parent(parent)
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, _interrupt_once)
    # A process that the job file forks must not keep the parent waiting after this one has ended.
    os.register_at_fork(after_in_child=connection.close)
    load()
    argument, folder = connection.recv()
    result = compute(argument)
    sys.stdout.flush()  # What the job file has printed belongs before the command's result.
    with file_errors(folder.parent, field="TMPDIR", fix="free some disk space there, or set TMPDIR"):
        folder.mkdir(mode=0o700)
        write_message(result, folder)
        connection.send(None)
    sys.exit(0)


def _interrupt_once(*_: object) -> NoReturn:
    """Ctrl-C arrives from the terminal and again from the parent, which must not interrupt the clean-up."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    raise KeyboardInterrupt
