"""Process 1 of a script's sandbox. It starts the script, passes the node's signals on, and reaps orphans.

Its standard input is a socket to the node. It first hands out the proxy's listening socket and the sandbox's /proc and
/dev/shm, and last reports the exit code. It exits when that socket closes, which makes the kernel kill all the rest.
"""

from __future__ import annotations

import ctypes
import json
import os
import resource
import select
import shutil
import signal
import socket
import sys
from contextlib import suppress
from typing import Any, NoReturn

from . import JOB_FOLDER, MESSAGE_MAX_BYTES
from .command import prepare_command
from .environment import SetupFailed

_PR_SET_DUMPABLE = 4
_ALL_OTHERS = -1  # as the pid of `kill`
_PROBLEM_MAX_BYTES = 2_000


def main() -> None:
    channel = socket.socket(fileno=os.dup(0))
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    _, (request_descriptor,), _, _ = socket.recv_fds(channel, MESSAGE_MAX_BYTES, 1)
    with open(request_descriptor, "rb") as file:
        request = json.load(file)
    with suppress(OSError), open("/proc/self/oom_score_adj", "w") as file:
        file.write("1000")  # The OOM killer should pick the script, not the node.
    ctypes.CDLL(None).prctl(_PR_SET_DUMPABLE, 0, 0, 0, 0)  # The script must not write to this process's memory.
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # Process 1 gets only the signals that it handles.
    with socket.create_server(("127.0.0.1", 0), backlog=socket.SOMAXCONN) as listener:
        proxy_url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        folders = [os.open(path, os.O_RDONLY) for path in ("/proc", "/dev/shm")]
        socket.send_fds(channel, [b'{"is_ready": true}'], [listener.fileno(), *folders])
    proxies = dict.fromkeys(("http_proxy", "https_proxy", "HTTP_PROXY", "HTTPS_PROXY"), proxy_url)
    os.environ.update(proxies | request["variables"])
    problem_reader, problem_writer = os.pipe()
    script_pid = os.fork()
    if not script_pid:
        channel.close()
        _become_script(request, problem_writer)
    os.close(problem_writer)
    code = _supervise(channel, script_pid)
    os.set_blocking(problem_reader, False)
    problem = ""
    with suppress(BlockingIOError):
        problem = os.read(problem_reader, _PROBLEM_MAX_BYTES).decode(errors="replace")
    channel.send(json.dumps({"code": code, "problem": problem}).encode())
    while channel.recv(MESSAGE_MAX_BYTES):
        pass


def _become_script(request: dict[str, Any], problem_writer: int) -> NoReturn:
    """Set up the environment and execute the command, or write to the pipe why that fails."""
    try:
        os.setsid()
        os.nice(request["niceness"])
        os.sched_setaffinity(0, request["cores"])
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        _limit_tasks(request["tasks_max"])
        os.chdir(JOB_FOLDER)
        command = prepare_command(request["runs"], request["command"], request["packages"], request["package_folders"])
        for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and a program would inherit that.
            signal.signal(number, signal.SIG_DFL)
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


def _supervise(channel: socket.socket, script_pid: int) -> int:
    """Obey the node until the script has ended, and return its exit code as a shell reports it.

    SIGTERM goes to the script alone, so that its data loaders still work while it saves a checkpoint. The others get it
    when the script has gone, since that may have been only a shell around them.
    """
    wakeup_reader, wakeup_writer = os.pipe2(os.O_NONBLOCK)
    signal.set_wakeup_fd(wakeup_writer, warn_on_full_buffer=False)
    signal.signal(signal.SIGCHLD, lambda *_: None)
    code: int | None = None
    is_stopping = False
    while True:
        try:
            pid, status = os.waitpid(-1, os.WNOHANG)
        except ChildProcessError:
            return code or 0
        if pid == script_pid and code is None:
            code = 128 + os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)
            if not is_stopping:
                return code
            _signal(_ALL_OTHERS, signal.SIGTERM)
        readable, _, _ = select.select([channel.fileno(), wakeup_reader], [], [], 0 if pid else None)
        if wakeup_reader in readable:
            os.read(wakeup_reader, MESSAGE_MAX_BYTES)
        if channel.fileno() in readable:
            message = json.loads(channel.recv(MESSAGE_MAX_BYTES) or sys.exit())
            if message == "terminate":
                is_stopping = True
                _signal(script_pid, signal.SIGTERM)
            else:
                _signal(_ALL_OTHERS, signal.SIGSTOP if message == "suspend" else signal.SIGCONT)


def _signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)
