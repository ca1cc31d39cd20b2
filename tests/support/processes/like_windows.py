"""`python like_windows.py ARGUMENTS` runs `cyxnode ARGUMENTS`, with what Windows lacks hidden from cyxnode's own code.

The standard library and the dependencies still see Linux: they have their own branches for Windows, which cannot run
here. So this finds POSIX calls of ours, and does not show that cyxnode runs on Windows.
"""

import builtins
import ctypes
import errno
import fcntl
import mmap
import os
import signal
import socket
import stat
import sys
from pathlib import Path
from types import ModuleType

import trio

MODULES = {"fcntl", "grp", "plyvel", "pty", "pwd", "resource", "termios", "tty"}
ATTRIBUTES = {
    os: "O_CLOEXEC O_DIRECTORY O_NOFOLLOW O_NONBLOCK chown fchmod fdatasync fork getegid geteuid getgid getloadavg "
    "getuid killpg memfd_create mkfifo nice posix_fadvise posix_fallocate pread pwrite register_at_fork "
    "sched_getaffinity sched_setaffinity setsid statvfs sysconf uname",
    signal: "SIGALRM SIGCHLD SIGCONT SIGHUP SIGKILL SIGPIPE SIGSTOP SIGURG SIGUSR1 alarm pthread_sigmask setitimer",
    socket: "AF_UNIX MSG_DONTWAIT SO_PASSCRED SO_REUSEPORT TCP_CORK TCP_NOTSENT_LOWAT TCP_USER_TIMEOUT",
    mmap: "MADV_DONTNEED MAP_SHARED PROT_READ",
    trio.lowlevel: "FdStream",
}


def is_ours(frame):
    return frame.f_globals.get("__name__", "").partition(".")[0] == "cyxnode"


def disguise(module, hidden, **replaced):
    class Disguised(ModuleType):
        def __getattribute__(self, name):
            if (name in hidden or name in replaced) and is_ours(sys._getframe(1)):
                if name in hidden:
                    raise AttributeError(f"Windows has no {name}")
                return replaced[name]
            return super().__getattribute__(name)

    module.__class__ = Disguised


def refusing(function, is_refused):
    def call(*arguments, **options):
        if is_refused(*arguments):
            raise OSError(errno.EBADF, f"Windows refuses this {function.__name__}")
        return function(*arguments, **options)

    return call


def is_socket(descriptor, *_):
    return stat.S_ISSOCK(os.fstat(descriptor).st_mode)


def hide_linux():
    def importing(name, *arguments, real=builtins.__import__, **options):
        if name in MODULES and is_ours(sys._getframe(1)):
            raise ModuleNotFoundError(f"Windows has no module {name}", name=name)
        return real(name, *arguments, **options)

    calls = {
        "read": refusing(os.read, is_socket),
        "write": refusing(os.write, is_socket),
        "open": refusing(os.open, lambda path, *_: os.path.isdir(path)),
        "fsync": refusing(os.fsync, lambda file: fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY),
    }
    builtins.__import__ = importing
    for module, names in ATTRIBUTES.items():
        disguise(module, set(names.split()), **(calls if module is os else {}))
    disguise(sys, (), platform="win32")
    disguise(ctypes, (), CDLL=refusing(ctypes.CDLL, lambda name, *_: name is None))
    Path.symlink_to = refusing(Path.symlink_to, lambda *_: True)
    sys.modules["sklearn"] = None


if __name__ == "__main__":
    hide_linux()
    from cyxnode.cli.main import main

    main()
