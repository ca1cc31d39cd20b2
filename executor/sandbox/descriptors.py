"""Calls Linux's `memfd_create` and `pidfd_open` through the C library.

The Pythons of conda and uv are built for old systems, so their `os` and `fcntl` may lack these calls and constants.
"""

from __future__ import annotations

import ctypes
import os
from fcntl import fcntl

from .namespaces import libc

_MFD_CLOEXEC = 1
_MFD_ALLOW_SEALING = 2
_F_ADD_SEALS = 1033
_F_SEAL_SHRINK = 2
_F_SEAL_GROW = 4
_SYS_PIDFD_OPEN = 434  # on x86-64 and ARM alike


def memfd_create(name: str, *, allow_sealing: bool = False) -> int:
    """Create an anonymous in-memory file that is closed on exec, and return its descriptor."""
    flags = _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if allow_sealing else 0)
    return _checked(libc.memfd_create(name.encode(), flags))


def seal_size(descriptor: int) -> None:
    """Prevent a file from `memfd_create` from growing or shrinking."""
    fcntl(descriptor, _F_ADD_SEALS, _F_SEAL_GROW | _F_SEAL_SHRINK)


def pidfd_open(pid: int) -> int:
    """Return a descriptor that becomes readable when the process ends."""
    return _checked(libc.syscall(_SYS_PIDFD_OPEN, pid, 0))


def _checked(descriptor: int) -> int:
    if descriptor < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return descriptor
