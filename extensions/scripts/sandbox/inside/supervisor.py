"""Process 1 of a script's sandbox. It starts the script, passes the node's signals on, and reaps orphans.

Its standard input is a socket to the node. It first hands out the proxy's listening socket and the sandbox's /proc and
/dev/shm, then says if the machine stops the script, and last reports the exit code. It exits when that socket closes,
which makes the kernel kill all the rest.
"""

from __future__ import annotations

import ctypes
import fcntl
import json
import os
import resource
import select
import shutil
import signal
import socket
import sys
import termios
import time
from contextlib import suppress
from typing import Any, NoReturn

from . import JOB_FOLDER, MESSAGE_MAX_BYTES
from .command import prepare_command
from .environment import SetupFailed, say
from .processes import read_processes, send_signal
from .signals import open_signal_descriptor, read_machines_signals, reset_signals
from .stopping import DRAIN_S, POLL_S, Stop

_PR_SET_DUMPABLE = 4
_ALL_OTHERS = -1  # as the pid of `kill`
_PROBLEM_MAX_BYTES = 2_000
_TERMINATED = 128 + signal.SIGTERM
_KILLED = 128 + signal.SIGKILL
_SETTLING_S = 0.25  # A machine that shuts down may signal the script a moment before the supervisor.
_UMASK = 0o022
_OPEN_FILES = 65_536  # A DataLoader needs a descriptor for each tensor in transit.


def main() -> None:
    channel = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    _, (request_descriptor,), _, _ = socket.recv_fds(channel, MESSAGE_MAX_BYTES, 1)
    with open(request_descriptor, "rb") as file:
        request = json.load(file)
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:
        file.write("1000")  # The OOM killer should pick the script, not the node.
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)  # The script must not write to this process's memory.
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Process 1 gets only the signals that it handles or blocks.
    signals = open_signal_descriptor()
    fcntl.ioctl(1, termios.TIOCSCTTY, 0)  # Else a new session would get the terminal by opening /dev/tty.
    with socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN) as listener:
        proxy_url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        folders = [os.open(path, os.O_RDONLY) for path in ("/proc", "/dev/shm")]
        socket.send_fds(channel, [b'{"is_ready": true}'], [listener.fileno(), *folders])
    proxies = dict.fromkeys(("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"), proxy_url)
    os.environ.pop("LC_CTYPE", None)  # Python sets it when it starts without a locale. It would override LANG.
    os.environ.update(proxies | request["variables"])
    problem_reader, problem_writer = os.pipe()
    script_pid = os.fork()
    if not script_pid:
        channel.close()
        _become_script(request, problem_writer)
    os.close(problem_writer)
    supervisor = _Supervisor(channel, signals, script_pid, problem_reader)
    code = supervisor.run()
    os.set_blocking(problem_reader, False)
    problem = ""
    with suppress(BlockingIOError):
        problem = os.read(problem_reader, _PROBLEM_MAX_BYTES).decode(errors="replace")
    channel.send(json.dumps({"code": code, "problem": problem, "was_installing": supervisor.was_installing}).encode())
    while channel.recv(MESSAGE_MAX_BYTES):
        pass


def _become_script(request: dict[str, Any], problem_writer: int) -> NoReturn:
    """Set up the environment and execute the command, or write to the pipe why that fails."""
    try:
        os.setpgid(0, 0)  # as a shell starts a command
        fcntl.ioctl(1, termios.TIOCNOTTY)  # Only the supervisor has a controlling terminal.
        os.umask(_UMASK)
        reset_signals()
        os.nice(request["niceness"])
        os.sched_setaffinity(0, request["cores"])
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        _limit_tasks(request["tasks_max"])
        _allow_open_files()
        os.chdir(JOB_FOLDER)
        command = prepare_command(request)
        try:
            os.execvp(command[0], command)
        except OSError as error:
            raise SetupFailed(
                f"the command {command[0]!r:.80} cannot be started: {_diagnose(command[0], error)}"
            ) from None
    except Exception as error:
        problem = str(error) if isinstance(error, SetupFailed) else f"the environment cannot be set up: {error!r}"
        os.write(problem_writer, problem.encode(errors="replace")[:_PROBLEM_MAX_BYTES])
    finally:
        os._exit(1)


def _diagnose(program: str, error: OSError) -> str:
    """Return why a program does not start. The kernel reports a missing interpreter as if the program were missing."""
    with suppress(OSError), open(shutil.which(program) or "", "rb") as file:
        line = os.fsdecode(file.readline(_PROBLEM_MAX_BYTES))
        if isinstance(error, FileNotFoundError) and line.startswith("#!") and line[2:].split():
            if line.endswith("\r\n"):
                return "it has Windows line ends (CRLF); save it with LF, or convert it with dos2unix"
            fix = "use one that it has, such as `#!/usr/bin/env python` or `#!/bin/bash`"
            return f"the node lacks the interpreter {line[2:].split()[0]!r:.80} of its #! line; {fix}"
    return f"{error.strerror}; check its name, or add the package that has it with --with"


def _limit_tasks(tasks_max: int) -> None:
    """Limit processes and threads. Before Linux 5.14 the count would include the owner's, and root is always exempt."""
    major, minor = os.uname().release.replace("-", ".").split(".")[:2]
    if (int(major), int(minor)) >= (5, 14):
        _, hard_limit = resource.getrlimit(resource.RLIMIT_NPROC)
        limit = tasks_max if hard_limit < 0 else min(tasks_max, hard_limit)
        resource.setrlimit(resource.RLIMIT_NPROC, (limit, limit))


def _allow_open_files() -> None:
    soft_limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft_limit, min(_OPEN_FILES, hard_limit)), hard_limit))


def _name_background_commands() -> None:
    """Say what ends with the script. Waiting for it would let a server, such as TensorBoard, hold the node."""
    if programs := sorted({process.program for process in read_processes().values() if process.is_in_background}):
        say(f"the script has ended, and with it {', '.join(programs):.200}; to let them finish, end it with `wait`")


class _Supervisor:
    """Obeys the node and the machine until the script has ended."""

    def __init__(self, channel: socket.socket, signals: int, script_pid: int, problem_reader: int) -> None:
        self.was_installing = False  # when the stop began
        self._problem_reader = problem_reader  # Its other end closes when the command is executed.
        self._channel = channel
        self._signals = signals
        self._script_pid = script_pid
        self._code: int | None = None
        self._stop: Stop | None = None

    def run(self) -> int:
        """Return the script's exit code as a shell reports it. After a stop, wait for all other processes too."""
        while self._reap() and self._code is None:
            self._serve(None)
        ended_at_s = time.monotonic()
        while self._stop is None and self._is_lingering(time.monotonic() - ended_at_s):
            self._serve(POLL_S)
        if self._stop is None:
            _name_background_commands()
        while self._stop is not None and self._reap():
            self._serve(None)
        return self._code or 0

    def _is_lingering(self, since_end_s: float) -> bool:
        """Return whether to wait for the machine's signal, or for the `tee` of `exec > >(tee log)` to finish."""
        processes = read_processes().values()
        if since_end_s < _SETTLING_S:
            return self._code == _TERMINATED or bool(processes)
        return since_end_s < DRAIN_S and any(process.reads_pipe for process in processes)

    def _reap(self) -> bool:
        """Reap the processes that have ended, and return whether any is left."""
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return False
            if not pid:
                return True
            if pid == self._script_pid and self._code is None:
                self._code = 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
                if self._code == _KILLED and self._stop is not None and self._stop.has_killed_make:
                    self._code = _TERMINATED  # 137 would suggest that the grace period has run out.

    def _serve(self, timeout_s: float | None) -> None:
        """Wait for a signal or a message, and act on it."""
        if self._stop is not None:
            self._stop.advance(time.monotonic())
            timeout_s = POLL_S
        readable, _, _ = select.select([self._channel.fileno(), self._signals], [], [], timeout_s)
        if self._signals in readable and (numbers := read_machines_signals(self._signals)):
            self._channel.send(b'{"is_interrupted": true}')
            self._begin_stop(is_everyone_signalled=signal.SIGTERM in numbers)
        if self._channel.fileno() in readable:
            message = json.loads(self._channel.recv(MESSAGE_MAX_BYTES) or sys.exit())
            if message == "terminate":
                self._begin_stop(is_everyone_signalled=False)
            elif self._stop is None:
                send_signal(_ALL_OTHERS, signal.SIGSTOP if message == "suspend" else signal.SIGCONT)

    def _begin_stop(self, *, is_everyone_signalled: bool) -> None:
        if self._stop is None:
            self.was_installing = not select.select([self._problem_reader], [], [], 0)[0]
            self._stop = Stop(is_everyone_signalled=is_everyone_signalled)
            send_signal(_ALL_OTHERS, signal.SIGCONT)  # The script may be suspended.
