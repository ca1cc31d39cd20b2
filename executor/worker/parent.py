"""The warm parent: a process with torch loaded that never sees a stranger's bytes, and forks a worker for each session.

Each worker is the first process of namespaces of its own (users, processes, mounts, IPC, network) and stands behind
these walls before its first command comes: it sees neither parent nor siblings, and has no descriptor of theirs. In
between stays a keeper, a process that does nothing but wait: it kills the worker when the node says so or is gone,
however deep that hangs in native code, and tells the node how it ended.

The parent must have one thread only, and must not have touched CUDA: neither survives a fork.
"""

from __future__ import annotations

import gc
import os
import select
import signal
import socket
from contextlib import suppress
from typing import NoReturn

from ..limits import WORKER_FILES_MAX
from . import namespaces, seccomp
from .descriptors import pidfd_open
from .namespaces import NEW_IPC, NEW_MOUNTS, NEW_NETWORK, NEW_PIDS, NEW_USER, NEW_UTS

REPORTS = 3  # the descriptor on which frames go to the node, in every worker: 1 and 2 are for stray prints and errors
_KEEPER = 4
_HANDED_OVER = 4  # descriptors that come with a request: commands, reports, errors, and the keeper's line to the node
_NAMESPACES = NEW_MOUNTS | NEW_UTS | NEW_IPC | NEW_USER | NEW_PIDS | NEW_NETWORK
_COVERED = ("/proc", "/dev/pts")
"""What shows other processes; nothing else that siblings share can be written to behind bubblewrap."""
_READ_ONLY = 1
_NO_SETUID = 2
_NO_DEVICES = 4
_NO_PROGRAMS = 8
_WALLED, _WALLED_AND_FILTERED = 64, 65  # exit codes that no failure has


def try_sandbox() -> tuple[bool, bool]:
    """Whether workers can be forked behind walls of their own here, and whether these can filter system calls."""
    trial = os.fork()
    if trial == 0:
        worker = _fork_into_sandbox()
        if worker == 0:
            os._exit(_WALLED_AND_FILTERED if seccomp.confine() else _WALLED)
        os.close(pidfd_open(worker))
        os._exit(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]) & 0xFF)
    code = os.waitstatus_to_exitcode(os.waitpid(trial, 0)[1])
    return code in (_WALLED, _WALLED_AND_FILTERED), code == _WALLED_AND_FILTERED


def serve_requests() -> None:
    """Fork for each request on standard input, a socket. Returns in workers only; the parent ends with its socket."""
    # nobody waits for keepers
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.collect()
    # collecting would write to every page that is shared with the workers
    gc.freeze()
    control = socket.socket(fileno=0)
    while True:
        request, descriptors, _, _ = socket.recv_fds(control, 1, _HANDED_OVER)
        if not request:
            os._exit(0)
        if os.fork() == 0:
            control.detach()
            _become_worker(*descriptors)
            return
        for descriptor in descriptors:
            os.close(descriptor)


def _become_worker(commands: int, reports: int, errors: int, line: int) -> None:
    """Let go of all that is the parent's, and fork once more; the keeper stays here."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for source, target in ((commands, 0), (errors, 1), (errors, 2), (reports, REPORTS), (line, _KEEPER)):
        os.dup2(source, target)
    os.closerange(_KEEPER + 1, WORKER_FILES_MAX)
    os.write(_KEEPER, b"k")  # the kernel adds our pid, by which the node finds the worker to pin or suspend it
    worker = _fork_into_sandbox()
    if worker:
        _keep(worker)
    os.close(_KEEPER)


def _keep(worker: int) -> NoReturn:
    """Wait until the worker ends or the node hangs up; see to it that the worker is gone, and say how it went."""
    os.closerange(0, _KEEPER)
    events = select.poll()
    events.register(_KEEPER, select.POLLIN)
    events.register(pidfd_open(worker), select.POLLIN)
    events.poll()
    os.kill(worker, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1])
    with suppress(OSError):
        os.write(_KEEPER, b"%d" % code)
    os._exit(0)


def _fork_into_sandbox() -> int:
    """Fork into new namespaces: 0 in the worker, who has closed the door behind itself, and its pid in the caller."""
    namespaces.unshare(_NAMESPACES)
    worker = os.fork()
    if worker == 0:
        flags = _READ_ONLY | _NO_SETUID | _NO_DEVICES | _NO_PROGRAMS
        for path in filter(os.path.isdir, _COVERED):
            namespaces.checked(namespaces.libc.mount(b"none", path.encode(), b"tmpfs", flags, None), f"mount {path}")
        namespaces.drop_capabilities()
        namespaces.die_with_parent()
    return worker
