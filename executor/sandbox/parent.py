"""The fork server, which has torch loaded, never reads untrusted input, and forks a worker for each session.

Each worker enters its own user, PID, mount, IPC and network namespaces before its first command. It can see neither the
server nor other workers, and holds none of their descriptors. Between server and worker sits a supervisor process. It
kills the worker when the node asks or dies, even if the worker hangs in native code, and reports the exit code.

The server must be single-threaded and must not have initialized CUDA, since neither threads nor CUDA survive a fork.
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

REPORTS = 3  # a worker's descriptor for frames to the node; 1 and 2 take stray output and errors
_SUPERVISOR_FD = 4
_FDS_PER_REQUEST = 4  # commands, reports, errors, and the supervisor's socket to the node
_NAMESPACES = NEW_MOUNTS | NEW_UTS | NEW_IPC | NEW_USER | NEW_PIDS | NEW_NETWORK
_HIDDEN_PATHS = ("/proc", "/dev/pts")
"""Paths that would reveal other processes. Under bubblewrap, everything else that workers share is read-only."""
_READ_ONLY = 1
_NO_SETUID = 2
_NO_DEVICES = 4
_NO_EXEC = 8
# Exit codes of a successful sandbox test. No failure exits with these.
_ISOLATED = 64
_ISOLATED_WITH_SECCOMP = 65


def try_sandbox() -> tuple[bool, bool]:
    """Test whether workers can be forked into their own namespaces, and whether seccomp works there."""
    test_pid = os.fork()
    if test_pid == 0:
        worker = _fork_into_sandbox()
        if worker == 0:
            os._exit(_ISOLATED_WITH_SECCOMP if seccomp.confine() else _ISOLATED)
        os.close(pidfd_open(worker))
        os._exit(os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1]) & 0xFF)
    code = os.waitstatus_to_exitcode(os.waitpid(test_pid, 0)[1])
    return code in (_ISOLATED, _ISOLATED_WITH_SECCOMP), code == _ISOLATED_WITH_SECCOMP


def serve_requests() -> None:
    """Fork a worker for each request on standard input, which is a socket.

    This returns only in workers. The server exits when the socket closes.
    """
    # Let the kernel reap the supervisors.
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    gc.collect()
    # Garbage collection would dirty every copy-on-write page that is shared with the workers.
    gc.freeze()
    control = socket.socket(fileno=0)
    while True:
        request, descriptors, _, _ = socket.recv_fds(control, 1, _FDS_PER_REQUEST)
        if not request:
            os._exit(0)
        if os.fork() == 0:
            control.detach()
            _become_worker(*descriptors)
            return
        for descriptor in descriptors:
            os.close(descriptor)


def _become_worker(commands: int, reports: int, errors: int, supervisor_socket: int) -> None:
    """Close the server's descriptors and fork again. The worker returns, and this process becomes its supervisor."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for source, target in (
        (commands, 0),
        (errors, 1),
        (errors, 2),
        (reports, REPORTS),
        (supervisor_socket, _SUPERVISOR_FD),
    ):
        os.dup2(source, target)
    os.closerange(_SUPERVISOR_FD + 1, WORKER_FILES_MAX)
    os.write(_SUPERVISOR_FD, b"k")  # the kernel adds our pid, by which the node finds the worker to pin or suspend it
    worker = _fork_into_sandbox()
    if worker:
        _supervise(worker)
    os.close(_SUPERVISOR_FD)


def _supervise(worker: int) -> NoReturn:
    """Wait until the worker exits or the node hangs up, then kill the worker and report its exit code."""
    os.closerange(0, _SUPERVISOR_FD)
    events = select.poll()
    events.register(_SUPERVISOR_FD, select.POLLIN)
    events.register(pidfd_open(worker), select.POLLIN)
    events.poll()
    os.kill(worker, signal.SIGKILL)
    code = os.waitstatus_to_exitcode(os.waitpid(worker, 0)[1])
    with suppress(OSError):
        os.write(_SUPERVISOR_FD, b"%d" % code)
    os._exit(0)


def _fork_into_sandbox() -> int:
    """Fork into new namespaces. Return 0 in the isolated worker, and the worker's pid in the caller."""
    namespaces.unshare(_NAMESPACES)
    worker = os.fork()
    if worker == 0:
        flags = _READ_ONLY | _NO_SETUID | _NO_DEVICES | _NO_EXEC
        for path in filter(os.path.isdir, _HIDDEN_PATHS):
            namespaces.checked(namespaces.libc.mount(b"none", path.encode(), b"tmpfs", flags, None), f"mount {path}")
        namespaces.drop_capabilities()
        namespaces.die_with_parent()
    return worker
