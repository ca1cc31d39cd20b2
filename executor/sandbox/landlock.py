"""Uses Landlock to permanently drop a worker's access to the user's files and to other processes.

The worker can still read the libraries that Python and torch load lazily, and use descriptors that it has or receives.
Landlock needs only Linux 5.13, with no privileges or namespaces; newer kernels also block TCP, signals and abstract
sockets. It is applied inside bubblewrap too, where /proc could reveal who started the worker.
"""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from ..limits import WORKER_PACKAGE_PARTS
from .seccomp import set_no_new_privs

# System call numbers, which are equal on all architectures.
_CREATE = 444
_ADD_RULE = 445
_RESTRICT = 446
_ASK_VERSION = 1
_BENEATH = 1
_WRITE_FILE = 1 << 1
_READ_FILE = 1 << 2
_READ_FOLDER = 1 << 3
_REMOVE_FILE = 1 << 5
_MAKE_FOLDER = 1 << 7
_MAKE_FILE = 1 << 8
_TRUNCATE = 1 << 14
_IOCTL = 1 << 15
_FOLDERS_ONLY = _READ_FOLDER | _REMOVE_FILE | _MAKE_FOLDER | _MAKE_FILE
_READ = _READ_FILE | _READ_FOLDER
_READ_WRITE = _READ | _WRITE_FILE | _TRUNCATE
_DRIVER_READS = (
    "/sys",
    "/proc/self",
    "/proc/driver",
    "/proc/devices",
    "/proc/modules",
    "/proc/cpuinfo",
    "/proc/meminfo",
    "/proc/sys/vm",
    "/dev/urandom",
)
_NCCL_READS = ("/proc/sys/kernel/random/boot_id", "/proc/sys/kernel/numa_balancing", "/proc/version", "/proc/cmdline")
_DRIVER_WRITES = ("/dev/null", "/dev/zero", "/proc/self/task")  # cuInit fails unless it can name its threads
_FILE_RIGHTS = (0, 13, 14, 15, 15, 16)  # the number of file access rights in each ABI version
_TCP_SINCE = 4
_TCP = 0b11
_SCOPES_SINCE = 6
_SCOPES = 0b11
_SIGNALS = 0b10
_PACKAGE = Path(__file__).resolve().parents[2]
_libc = ctypes.CDLL(None, use_errno=True)


def version() -> int:
    """Return the kernel's Landlock ABI version, or 0 if Landlock is unavailable."""
    return max(0, int(_libc.syscall(_CREATE, None, ctypes.c_size_t(0), _ASK_VERSION)))


def restrict_to_libraries(
    *extra_paths: str, gpu_files: Sequence[str] = (), scratch: Sequence[str] = (), ranks: bool = False
) -> bool:
    """Restrict file access to reading libraries and `extra_paths`. Return False if the kernel cannot.

    This affects only the calling thread and those that it starts later, so call it before starting any. `gpu_files`
    stay accessible with the files that their driver needs, and files may be created in `scratch` folders. With `ranks`,
    TCP and abstract sockets stay allowed; they are confined to the ranks' network namespace.
    """
    abi_version = version()
    if not abi_version or not set_no_new_privs():
        return False
    file_rights = (1 << _FILE_RIGHTS[min(abi_version, len(_FILE_RIGHTS) - 1)]) - 1
    network = 0 if ranks else _TCP
    scopes = _SIGNALS if ranks else _SCOPES
    attributes = struct.pack(
        "3Q", file_rights, network * (abi_version >= _TCP_SINCE), scopes * (abi_version >= _SCOPES_SINCE)
    )
    ruleset = int(_libc.syscall(_CREATE, attributes, ctypes.c_size_t(len(attributes)), 0))
    if ruleset < 0:
        return False
    try:
        _allow(ruleset, ("/usr", "/lib", "/lib64", "/etc/ld.so.cache", "/sys/devices/system/cpu"))
        _allow(ruleset, (*extra_paths, *(("/sys",) if ranks else ())))  # gloo looks its network device up there
        _allow(ruleset, (sys.prefix, sys.base_prefix, *(str(_PACKAGE / part) for part in WORKER_PACKAGE_PARTS)))
        if gpu_files:
            _allow(ruleset, (*_DRIVER_READS, *(_NCCL_READS if ranks else ())))
            _allow(ruleset, _DRIVER_WRITES, file_rights & _READ_WRITE)
            _allow(ruleset, gpu_files, file_rights & (_READ_WRITE | _IOCTL))
        _allow(ruleset, scratch, file_rights & (_READ_WRITE | _FOLDERS_ONLY))
        return int(_libc.syscall(_RESTRICT, ruleset, 0)) == 0
    finally:
        os.close(ruleset)


def _allow(ruleset: int, paths: Iterable[str], rights: int = _READ) -> None:
    """Grant `rights` beneath each of `paths` that exists.

    The descriptors stay open. A rule belongs to an inode, and file systems such as procfs and 9p make a new one for a
    path that nobody has open.
    """
    for path in filter(os.path.exists, paths):
        descriptor = os.open(path, os.O_PATH | os.O_CLOEXEC)
        path_rights = rights if os.path.isdir(path) else rights & ~_FOLDERS_ONLY
        _libc.syscall(_ADD_RULE, ruleset, _BENEATH, struct.pack("=Qi", path_rights, descriptor), 0)
