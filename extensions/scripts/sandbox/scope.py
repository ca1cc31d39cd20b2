"""Has the kernel enforce a script's limits on RAM and processes, through a systemd scope where there is one.

At a shutdown, systemd stops the node before the scope, so that the node stops the script as at a pause. If the scope is
stopped all the same, its processes get a signal on which only the supervisor acts, and not SIGTERM all at once.

The node polls RAM, processes and disk, so a script can exceed these limits briefly. A systemd scope, where there is
one, also limits RAM and processes. A node without it has only the poll against a fork bomb, if it runs as root or on
Linux before 5.14.
"""

from __future__ import annotations

import functools
import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path

from ....protocol.limits.scripts import STOP_GRACE_S
from . import limits
from .inside.signals import SCOPE_STOP_SIGNAL

_STOP_TIMEOUT_S = round(STOP_GRACE_S) + 10


def scope_command(memory_bytes: int, tasks: int) -> list[str]:
    """Return the words that run a command in a new scope, or none without systemd. The first call blocks."""
    command = _working_command()
    if not command:
        return []
    properties = [f"MemoryMax={memory_bytes}", "MemorySwapMax=0", f"TasksMax={tasks}"]
    properties += [f"KillSignal={SCOPE_STOP_SIGNAL.name}", f"TimeoutStopSec={_STOP_TIMEOUT_S}"]
    if unit := enclosing_unit(Path("/proc/self/cgroup").read_text(), is_user_manager="--user" in command):
        properties.append(f"Before={unit}")  # Units stop in the reverse order of their start.
    return [*command, *(f"--property={text}" for text in properties), "--"]


def enclosing_unit(cgroups: str, *, is_user_manager: bool) -> str:
    """Return the unit in which a manager runs a process, from its /proc/PID/cgroup, or "" if it runs in none.

    Names with escapes are left out, because systemd's versions differ in how they read a backslash in a property.
    """
    group = re.search(r"^\d+:(?:name=systemd)?:(.*)", cgroups, re.MULTILINE)
    path = group[1] if group else ""
    if is_user_manager:
        path = "".join(re.split(r"/user@\d+\.service", path, maxsplit=1)[1:])
    unit = next((name for name in path.split("/") if name.endswith((".service", ".scope"))), "")
    return unit if re.fullmatch(r"[\w:.@-]+", unit, re.ASCII) else ""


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
