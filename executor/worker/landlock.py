"""Landlock: a worker gives up its user's files for good, and all processes but itself, without bubblewrap, too.

It may still read what Python and torch load late, and write nowhere. Descriptors that it has or is handed stay open.
This needs no privilege, no namespace and no program, only Linux 5.13; TCP, signals to others and abstract sockets are
given up where it is newer. It stands behind bubblewrap, too, where /proc may show who started the worker.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from ..limits import WORKER_PACKAGE_PARTS
from .seccomp import gain_no_privileges

_CREATE, _ADD_RULE, _RESTRICT = 444, 445, 446  # the same on every machine
_ASK_VERSION = 1
_BENEATH = 1
_WRITE_FILE, _READ_FILE, _READ_FOLDER, _REMOVE_FILE, _MAKE_FILE, _TRUNCATE, _IOCTL = (
    1 << bit for bit in (1, 2, 3, 5, 8, 14, 15)
)
_FOLDERS_ONLY = _READ_FOLDER | _REMOVE_FILE | _MAKE_FILE
_READ = _READ_FILE | _READ_FOLDER
_READ_WRITE = _READ | _WRITE_FILE | _TRUNCATE
_DRIVER_READS = (
    "/sys", "/proc/self", "/proc/driver", "/proc/devices", "/proc/modules", "/proc/cpuinfo", "/proc/meminfo",
    "/proc/sys/vm", "/dev/urandom",
)  # fmt: skip
_NCCL_READS = ("/proc/sys/kernel/random/boot_id", "/proc/sys/kernel/numa_balancing", "/proc/version", "/proc/cmdline")
_DRIVER_WRITES = ("/dev/null", "/dev/zero", "/proc/self/task")  # cuInit fails unless it can name its threads
_FILE_RIGHTS = (0, 13, 14, 15, 15, 16)  # how many there are, by version
_TCP_SINCE = 4
_TCP = 0b11
_SCOPES_SINCE = 6
_SCOPES = 0b11
_SIGNALS = 0b10
_9P = 0x01021997  # the file system of Windows' drives under WSL2
_PACKAGE = Path(__file__).resolve().parents[2]
_libc = ctypes.CDLL(None, use_errno=True)


def version() -> int:
    """What this kernel can do; 0 for nothing."""
    return max(0, int(_libc.syscall(_CREATE, None, ctypes.c_size_t(0), _ASK_VERSION)))


def keep_to_libraries(
    *beside: str, gpu_files: Sequence[str] = (), scratch: Sequence[str] = (), ranks: bool = False
) -> bool:
    """And to files `beside` them: the calling thread and all that it starts later, so before there is a second one.
    With `gpu_files` it keeps these devices and what their driver needs; in `scratch` folders it may create files.
    `ranks` keep TCP and abstract sockets, which reach no further than their own network namespace.
    False where the kernel does not support it."""
    known = version()
    if not known or not gain_no_privileges():
        return False
    files = (1 << _FILE_RIGHTS[min(known, len(_FILE_RIGHTS) - 1)]) - 1
    network, scopes = (0, _SIGNALS) if ranks else (_TCP, _SCOPES)
    wanted = struct.pack("3Q", files, network * (known >= _TCP_SINCE), scopes * (known >= _SCOPES_SINCE))
    rules = int(_libc.syscall(_CREATE, wanted, ctypes.c_size_t(len(wanted)), 0))
    if rules < 0:
        return False
    try:
        _allow(rules, ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/sys/devices/system/cpu"))
        _allow(rules, (*beside, *(("/sys",) if ranks else ())))  # gloo looks its network device up there
        _allow(rules, (sys.prefix, sys.base_prefix, *(str(_PACKAGE / part) for part in WORKER_PACKAGE_PARTS)))
        if gpu_files:
            _allow(rules, (*_DRIVER_READS, *(_NCCL_READS if ranks else ())))
            _allow(rules, _DRIVER_WRITES, files & _READ_WRITE)
            _allow(rules, gpu_files, files & (_READ_WRITE | _IOCTL))
        _allow(rules, scratch, files & (_READ_WRITE | _FOLDERS_ONLY))
        return int(_libc.syscall(_RESTRICT, rules, 0)) == 0
    finally:
        os.close(rules)


def _allow(rules: int, paths: Iterable[str], rights: int = _READ) -> None:
    """Grant rights beneath paths, as far as they exist."""
    for path in filter(os.path.exists, paths):
        place = os.open(path, os.O_PATH | os.O_CLOEXEC)
        granted = rights if os.path.isdir(path) else rights & ~_FOLDERS_ONLY
        _libc.syscall(_ADD_RULE, rules, _BENEATH, struct.pack("=Qi", granted, place), 0)
        # A rule belongs to an inode, and 9p makes a new one for each lookup of a path that nobody has open.
        if _file_system(place) != _9P:
            os.close(place)


def _file_system(descriptor: int) -> int:
    """Its magic number, the first field of `struct statfs`."""
    fields = (ctypes.c_long * 32)()
    _libc.fstatfs(descriptor, fields)
    return int(fields[0])
