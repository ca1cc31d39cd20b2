"""Has the kernel enforce a script's limits on RAM and processes, through a systemd scope where there is one."""

from __future__ import annotations

import functools
import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path

from . import limits


def scope_command(memory_bytes: int, tasks: int) -> list[str]:
    """Return the words that run a command in a new scope, or none without systemd. The first call blocks."""
    command = _working_command()
    properties = (f"MemoryMax={memory_bytes}", "MemorySwapMax=0", f"TasksMax={tasks}")
    return [*command, *(f"--property={text}" for text in properties), "--"] if command else []


@functools.cache
def _working_command() -> tuple[str, ...]:
    if not os.path.isdir("/run/systemd/system"):
        return ()
    manager = "--user" if os.geteuid() else "--system"
    command = ("systemd-run", manager, "--scope", "--quiet", "--collect", "--no-ask-password")
    # From version 253 on, systemd stops the whole scope after an OOM kill, before the node could read the cause.
    for candidate in ((*command, "--property=OOMPolicy=continue"), command):
        with suppress(OSError, subprocess.SubprocessError):
            subprocess.run([*candidate, "true"], capture_output=True, timeout=limits.PROBE_TIMEOUT_S, check=True)
            return candidate
    return ()


def has_run_out_of_memory(pid: int) -> bool:
    """Return whether the kernel has killed a process in the scope of `pid` for lack of memory."""
    with suppress(OSError):
        if group := re.search(r"^0::/(.*)", Path(f"/proc/{pid}/cgroup").read_text(), re.MULTILINE):
            events = Path("/sys/fs/cgroup", group[1], "memory.events").read_text()
            return bool(re.search(r"^oom_kill [1-9]", events, re.MULTILINE))
    return False
