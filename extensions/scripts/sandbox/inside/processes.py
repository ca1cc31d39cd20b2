"""Reads the sandbox's processes from /proc, and recognizes the programs that only start others."""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from typing import NamedTuple

SUPERVISOR_PID = 1
_SHELLS = {"sh", "ash", "bash", "dash", "fish", "ksh", "zsh"}
_MAKES = {"make", "gmake"}
_OTHER_LAUNCHERS = {
    *("uv", "uvx", "timeout", "accelerate", "accelerate-launch", "accelerate.commands.launch"),
    *("deepspeed", "deepspeed.launcher.launch"),
}
_ELASTIC_VARIABLE = b"TORCHELASTIC_RUN_ID="
_DATA_LOADER_THREAD = "pt_data_worker"
_PF_EXITING = 0x4


class Process(NamedTuple):
    """A process that has not begun to exit."""

    pid: int
    parent_pid: int
    thread_name: str
    handles_sigterm: bool
    is_in_background: bool  # A shell makes a command that ends with & ignore SIGQUIT.

    @property
    def program(self) -> str:
        """The name of its executable, or that of the script or module if the executable is Python."""
        words = [os.path.basename(os.fsdecode(word)) for word in _read(self.pid, "cmdline").split(b"\0")]
        if words[0].startswith("python"):
            return next((word for word in words[1:] if not word.startswith("-")), "")
        return words[0]

    @property
    def is_shell(self) -> bool:
        return self.program in _SHELLS

    @property
    def is_make(self) -> bool:
        return self.program in _MAKES

    @property
    def is_data_loader(self) -> bool:
        return self.thread_name == _DATA_LOADER_THREAD

    @property
    def reads_pipe(self) -> bool:
        """Whether its standard input is a pipe, like that of `tee` in `python train.py | tee log`."""
        with suppress(OSError):
            return os.readlink(f"/proc/{self.pid}/fd/0").startswith("pipe:")
        return False

    def is_launcher(self, children: list[Process]) -> bool:
        """Return whether it is known to do no work of its own.

        torchrun is recognized by the variable that it gives its ranks, because many tools call it as a function.
        """
        if self.program in _SHELLS | _MAKES | _OTHER_LAUNCHERS:
            return True
        return not self._is_elastic_rank() and any(child._is_elastic_rank() for child in children)

    def _is_elastic_rank(self) -> bool:
        return _ELASTIC_VARIABLE in _read(self.pid, "environ")


def read_process(pid: int) -> Process | None:
    """Return a process, or None once it has begun to exit, which is some milliseconds before its parent can know."""
    head, _, tail = _read(pid, "stat").rpartition(b")")
    fields = tail.split()  # These begin with the third field of proc_pid_stat(5).
    if not fields or int(fields[6]) & _PF_EXITING:
        return None
    handles_sigterm = bool(int(fields[31]) >> (signal.SIGTERM - 1) & 1)
    is_in_background = bool(int(fields[30]) >> (signal.SIGQUIT - 1) & 1)
    return Process(pid, int(fields[1]), os.fsdecode(head.partition(b"(")[2]), handles_sigterm, is_in_background)


def read_processes() -> dict[int, Process]:
    """Return all processes but the supervisor, by their ids."""
    pids = (int(name) for name in os.listdir("/proc") if name.isdigit())
    return {pid: process for pid in pids if pid != SUPERVISOR_PID and (process := read_process(pid))}


def send_signal(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


def _read(pid: int, name: str) -> bytes:
    with suppress(OSError), open(f"/proc/{pid}/{name}", "rb") as file:
        return file.read()
    return b""
