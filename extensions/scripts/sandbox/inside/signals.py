"""Receives the supervisor's signals through a descriptor, which also tells who has sent them."""

from __future__ import annotations

import ctypes
import os
import signal
import struct

SCOPE_STOP_SIGNAL = signal.SIGURG  # systemd stops a script's scope with it. Programs ignore it by default.
_RECEIVED = (signal.SIGCHLD, signal.SIGTERM, SCOPE_STOP_SIGNAL)
_RECORD = struct.Struct("I8xI112x")  # the number and the sender of a `signalfd_siginfo`
_SIGSET_WORDS = 16


def open_signal_descriptor() -> int:
    """Block the signals that the supervisor waits for, and return a descriptor that is readable while one is due."""
    signal.pthread_sigmask(signal.SIG_BLOCK, _RECEIVED)
    mask = (ctypes.c_uint64 * _SIGSET_WORDS)(sum(1 << (number - 1) for number in _RECEIVED))
    descriptor = int(ctypes.CDLL(None, use_errno=True).signalfd(-1, mask, os.O_CLOEXEC))
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "signalfd has failed")
    return descriptor


def read_machines_signals(descriptor: int) -> set[int]:
    """Take the pending signals, and return those from outside the sandbox, whose sender has no id in it."""
    records = _RECORD.iter_unpack(os.read(descriptor, _RECORD.size * len(_RECEIVED)))
    return {number for number, sender_pid in records if not sender_pid and number != signal.SIGCHLD}


def reset_signals() -> None:
    """Give this process a shell's signals. Python ignores SIGPIPE, and a node under nohup ignores SIGHUP."""
    for number in signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP}:
        signal.signal(number, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
