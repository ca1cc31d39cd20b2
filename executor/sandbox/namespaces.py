"""Linux namespaces and capabilities for processes that run untrusted jobs. Failed calls raise OSError."""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Callable
from pathlib import Path

NEW_MOUNTS = 1 << 17
NEW_UTS = 1 << 26
NEW_IPC = 1 << 27
NEW_USER = 1 << 28
NEW_PIDS = 1 << 29
NEW_NETWORK = 1 << 30
_PR_SET_PDEATHSIG = 1
_CAPABILITY_VERSION = 0x20080522
libc = ctypes.CDLL(None, use_errno=True)


def unshare(namespaces: int) -> None:
    """Enter new namespaces, which must include NEW_USER, keeping the user ID. The process must be single-threaded."""
    user = os.getuid()
    group = os.getgid()
    checked(libc.unshare(namespaces), "unshare")
    for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
        Path("/proc/self", name).write_text(text)


def enter_network_namespace(set_up: Callable[[], None]) -> None:
    """Enter an empty network namespace, call `set_up`, and then drop the right to configure it."""
    unshare(NEW_USER | NEW_NETWORK | NEW_IPC)
    set_up()
    drop_capabilities()


def drop_capabilities() -> None:
    """Drop the capabilities that creating a user namespace has granted."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0)
    checked(libc.capset(header, (ctypes.c_uint32 * 6)()), "capset")


def die_with_parent(parent: int | None = None) -> None:
    """Make the kernel kill this process when the thread that forked it ends.

    If the `parent` pid is given and that process is already gone, exit immediately.
    """
    checked(libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0), "prctl")
    if parent is not None and os.getppid() != parent:
        os._exit(0)


def checked(result: int, call_name: str) -> None:
    """Raise OSError from `errno` unless a libc call returned 0."""
    if result != 0:
        error_code = ctypes.get_errno()
        raise OSError(error_code, f"{call_name}: {os.strerror(error_code)}")
