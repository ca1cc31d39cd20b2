"""A seccomp filter that blocks unneeded system calls. A worker installs it once torch is loaded.

It works with and without bubblewrap. It is a deny list, because torch and its libraries use too many calls for an allow
list to stay correct across versions. It blocks exec, new processes (but not threads), sockets, tracing, mounts,
namespaces, keyrings, kernel modules, BPF, io_uring and changes of file permissions. It also blocks System V IPC and
message queues, whose memory would escape the resource limits. Only x86-64 is supported.

The CUDA driver opens its Unix sockets when it starts, so a GPU worker takes the same filter once its context exists.
So do ranks on gloo, which has all its connections by then. NCCL connects while it runs, so ranks on GPUs keep sockets;
bubblewrap leaves them no network but their own loopback, and no socket files. llama.cpp's server `listens` while it
starts, and takes the whole filter before its first request.

A script job has a milder filter, `script_program`, which bubblewrap installs.
"""

from __future__ import annotations

import ctypes
import errno
import platform
import socket
import struct

_ARCH_X86_64 = 0xC000003E
_X32_BIT = 0x40000000
_CLONE_THREAD = 0x00010000
_CLONE = 56
_CLONE3 = 435
_MEMFD_CREATE = 319  # escapes the memory limits, but the CUDA driver needs it
_DENIED = {
    "shmget": 29,
    "shmat": 30,
    "shmctl": 31,
    "socket": 41,
    "connect": 42,
    "accept": 43,
    "bind": 49,
    "listen": 50,
    # A datagram socket pair could send to any socket that has a path.
    "socketpair": 53,
    "fork": 57,
    "vfork": 58,
    "execve": 59,
    "semget": 64,
    "semop": 65,
    "semctl": 66,
    "msgget": 68,
    "msgsnd": 69,
    "msgrcv": 70,
    "msgctl": 71,
    "chmod": 90,
    "fchmod": 91,
    "ptrace": 101,
    "pivot_root": 155,
    "chroot": 161,
    "mount": 165,
    "umount2": 166,
    "init_module": 175,
    "delete_module": 176,
    "setxattr": 188,
    "lsetxattr": 189,
    "fsetxattr": 190,
    "semtimedop": 220,
    "mq_open": 240,
    "kexec_load": 246,
    "add_key": 248,
    "request_key": 249,
    "keyctl": 250,
    "fchmodat": 268,
    "unshare": 272,
    "accept4": 288,
    "perf_event_open": 298,
    "name_to_handle_at": 303,
    "open_by_handle_at": 304,
    "setns": 308,
    "process_vm_readv": 310,
    "process_vm_writev": 311,
    "finit_module": 313,
    "bpf": 321,
    "execveat": 322,
    "userfaultfd": 323,
    "io_uring_setup": 425,
    "io_uring_enter": 426,
    "io_uring_register": 427,
    "open_tree": 428,
    "move_mount": 429,
    "fsopen": 430,
    "fchmodat2": 452,
    "setxattrat": 463,
}
_SOCKETS = ("socket", "socketpair", "connect", "bind", "listen", "accept", "accept4")
_ALLOWED_IN_SCRIPTS = (
    *_SOCKETS,
    *("fork", "vfork", "execve", "execveat", "chmod", "fchmod", "fchmodat", "fchmodat2"),
    *("setxattr", "lsetxattr", "fsetxattr", "setxattrat"),
)
_DENIED_IN_SCRIPTS = {"syslog": 103, "fsconfig": 431, "fsmount": 432, "fspick": 433, "pidfd_getfd": 438}
_NAMESPACE_FLAGS = 0x7E020000  # all CLONE_NEW* flags that `clone` takes
_AF_UNIX = 1
_AF_NETLINK = 16
_PRCTL = 157
_PR_SET_PDEATHSIG = 1
_LOAD = 0x20
_JUMP_EQUAL = 0x15
_JUMP_AT_LEAST = 0x35
_JUMP_ANY_BIT = 0x45
_RETURN = 0x06
_ALLOW = 0x7FFF0000
_KILL = 0x80000000
_ERROR = 0x00050000
_NUMBER_OFFSET = 0
_ARCH_OFFSET = 4
_FIRST_ARGUMENT_OFFSET = 16
_THIRD_ARGUMENT_OFFSET = 32
_PR_SET_NO_NEW_PRIVS = 38
_SECCOMP_CALL = 317
_SET_MODE_FILTER = 1
_ALL_THREADS = 1


def _instruction(code: int, value: int, if_true: int = 0, if_false: int = 0) -> bytes:
    return struct.pack("<HBBI", code, if_true, if_false, value)


def _denying(denied_calls: list[int]) -> list[bytes]:
    """Return the start of a filter, which refuses other architectures and these calls, and loads the call's number."""
    body = [
        _instruction(_LOAD, _ARCH_OFFSET),
        _instruction(_JUMP_EQUAL, _ARCH_X86_64, 1, 0),
        _instruction(_RETURN, _KILL),
        _instruction(_LOAD, _NUMBER_OFFSET),
        _instruction(_JUMP_AT_LEAST, _X32_BIT, 0, 1),
        _instruction(_RETURN, _ERROR | errno.ENOSYS),
        # A filter cannot inspect clone3's flags. On ENOSYS, glibc falls back to clone, whose flags it can.
        _instruction(_JUMP_EQUAL, _CLONE3, 0, 1),
        _instruction(_RETURN, _ERROR | errno.ENOSYS),
    ]
    for number in denied_calls:
        body += [_instruction(_JUMP_EQUAL, number, 0, 1), _instruction(_RETURN, _ERROR | errno.EPERM)]
    return body


def program(*, gpu: bool = False, ranks: bool = False, listens: bool = False) -> bytes:
    """Assemble the filter as classic BPF, with eight bytes per instruction."""
    keeps_sockets = listens or (gpu and ranks)
    calls = [number for name, number in _DENIED.items() if not (keeps_sockets and name in _SOCKETS)]
    denied_calls = sorted([*calls, *(() if gpu else (_MEMFD_CREATE,))])
    body = _denying(denied_calls)
    if ranks:  # A rank must not clear its parent-death signal and outlive rank 0.
        body += [
            _instruction(_JUMP_EQUAL, _PRCTL, 0, 4),
            _instruction(_LOAD, _FIRST_ARGUMENT_OFFSET),
            _instruction(_JUMP_EQUAL, _PR_SET_PDEATHSIG, 0, 1),
            _instruction(_RETURN, _ERROR | errno.EPERM),
            _instruction(_RETURN, _ALLOW),
        ]
    body += [
        _instruction(_JUMP_EQUAL, _CLONE, 0, 3),
        _instruction(_LOAD, _FIRST_ARGUMENT_OFFSET),
        _instruction(_JUMP_ANY_BIT, _CLONE_THREAD, 1, 0),
        _instruction(_RETURN, _ERROR | errno.EPERM),
        _instruction(_RETURN, _ALLOW),
    ]
    return b"".join(body)


def script_program() -> bytes:
    """Assemble the filter of a script job, which may start processes but create no namespace.

    It may open only sockets that its network namespace confines. AF_VSOCK, for one, would reach the host of a virtual
    machine. Of netlink it gets only the routing protocol, with which programs list the network interfaces.
    """
    calls = [number for name, number in _DENIED.items() if name not in _ALLOWED_IN_SCRIPTS]
    allow = _instruction(_RETURN, _ALLOW)
    body = _denying(sorted([*calls, *_DENIED_IN_SCRIPTS.values()]))
    body += [
        _instruction(_JUMP_EQUAL, _CLONE, 0, 4),
        _instruction(_LOAD, _FIRST_ARGUMENT_OFFSET),
        _instruction(_JUMP_ANY_BIT, _NAMESPACE_FLAGS, 0, 1),
        _instruction(_RETURN, _ERROR | errno.EPERM),
        allow,
        _instruction(_JUMP_EQUAL, _DENIED["socket"], 2, 0),
        _instruction(_JUMP_EQUAL, _DENIED["socketpair"], 1, 0),
        allow,
        _instruction(_LOAD, _FIRST_ARGUMENT_OFFSET),
    ]
    for family in (_AF_UNIX, socket.AF_INET, socket.AF_INET6):
        body += [_instruction(_JUMP_EQUAL, family, 0, 1), allow]
    body += [
        _instruction(_JUMP_EQUAL, _AF_NETLINK, 0, 3),
        _instruction(_LOAD, _THIRD_ARGUMENT_OFFSET),
        _instruction(_JUMP_EQUAL, 0, 0, 1),
        allow,
        _instruction(_RETURN, _ERROR | errno.EAFNOSUPPORT),
    ]
    return b"".join(body)


class _Program(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("filter", ctypes.c_void_p))


def set_no_new_privs() -> bool:
    """Set `no_new_privs`, which seccomp and Landlock require. Return whether that succeeded."""
    return int(ctypes.CDLL(None).prctl(_PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)) == 0


def confine(*, gpu: bool = False, ranks: bool = False, listens: bool = False) -> bool:
    """Permanently filter all threads of this process. Return False if the kernel or architecture lacks support."""
    if platform.system() != "Linux" or platform.machine() != "x86_64":
        return False
    code = program(gpu=gpu, ranks=ranks, listens=listens)
    buffer = ctypes.create_string_buffer(code, len(code))
    filter_program = _Program(len(code) // 8, ctypes.cast(buffer, ctypes.c_void_p))
    if not set_no_new_privs():
        return False
    return (
        int(ctypes.CDLL(None).syscall(_SECCOMP_CALL, _SET_MODE_FILTER, _ALL_THREADS, ctypes.byref(filter_program))) == 0
    )
