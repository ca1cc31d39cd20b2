"""Linux namespaces and capabilities for processes that compute for strangers. Failures are OSError."""

from __future__ import annotations

import ctypes
import os
import signal
from collections.abc import Callable
from pathlib import Path

NEW_MOUNTS, NEW_UTS, NEW_IPC, NEW_USER, NEW_PIDS, NEW_NETWORK = (1 << bit for bit in (17, 26, 27, 28, 29, 30))
_PR_SET_PDEATHSIG = 1
_CAPABILITY_VERSION = 0x20080522
libc = ctypes.CDLL(None, use_errno=True)


def unshare(namespaces: int) -> None:
    """Enter new namespaces, NEW_USER among them, as the same user. The process must have one thread."""
    user = os.getuid()
    group = os.getgid()
    checked(libc.unshare(namespaces), "unshare")
    for name, text in (("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1")):
        Path("/proc/self", name).write_text(text)


def enter_network_namespace(set_up: Callable[[], None]) -> None:
    """Move into an empty network, which only `set_up` may configure."""
    unshare(NEW_USER | NEW_NETWORK | NEW_IPC)
    set_up()
    drop_capabilities()


def drop_capabilities() -> None:
    """Give up what a new user namespace grants over itself."""
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION, 0)
    checked(libc.capset(header, (ctypes.c_uint32 * 6)()), "capset")


def die_with_parent(parent: int | None = None) -> None:
    """Have the kernel kill this process when the thread that forked it ends. With the `parent`'s pid, exit if that
    has happened already."""
    checked(libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0), "prctl")
    if parent is not None and os.getppid() != parent:
        os._exit(0)


def checked(result: int, what: str) -> None:
    """Raises OSError unless a call of `libc` has returned 0."""
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")
