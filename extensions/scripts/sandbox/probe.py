"""Tests whether this machine can start the sandbox of scripts."""

from __future__ import annotations

import os
import platform
import shutil
import subprocess
from pathlib import Path

from ....common.hints import bubblewrap_fix
from ....executor.sandbox.bubblewrap_options import sized_tmpfs
from ....executor.sandbox.seccomp import script_program
from ....protocol.causes import shortened
from ....protocol.errors import with_fix
from . import limits
from .mounts import bubblewrap, interpreter
from .process import memory_file


def why_sandbox_fails(folder: Path) -> str:
    """Start Python in a sandbox, and return why that fails, with the fix."""
    if (platform.system(), platform.machine()) != ("Linux", "x86_64"):
        return "scripts need Linux on x86-64, for which their system call filter is written"
    if shutil.which("bwrap") is None:
        return with_fix("scripts need bubblewrap, which is not installed", bubblewrap_fix())
    with memory_file(script_program()) as seccomp:
        mounts = ["--seccomp", str(seccomp), "--proc", "/proc", *sized_tmpfs("/dev/shm", 4_096)]
        command = bubblewrap(folder, mounts, [interpreter(), "-I", "-S", "-c", ""])
        try:
            process = subprocess.run(
                command, capture_output=True, pass_fds=[seccomp], timeout=limits.PROBE_TIMEOUT_S, check=False
            )
            cause = os.fsdecode(process.stderr).strip() or f"exit code {process.returncode}"
            if not process.returncode:
                return ""
        except (OSError, subprocess.TimeoutExpired) as error:
            cause = str(error)
    return with_fix(f"scripts need bubblewrap, which does not run: {shortened(cause, 200)}", bubblewrap_fix())
