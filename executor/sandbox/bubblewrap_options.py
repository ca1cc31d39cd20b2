"""The options that not every supported bubblewrap has. The oldest is 0.6.1, which Ubuntu 22.04 ships.

bubblewrap before 0.7.0, such as Ubuntu 22.04's, cannot size a `tmpfs`. A script's `/dev/shm` then still counts towards
its RAM limit, and a captured job's scratch folders may grow to half of the machine's RAM.
"""

from __future__ import annotations

import functools
import shutil
import subprocess

from ..limits import WORKER_START_TIMEOUT_S


def sized_tmpfs(path: str, size_bytes: int) -> list[str]:
    """Return the arguments that mount a tmpfs. The first call blocks.

    Before 0.7.0, bubblewrap has no --size, and the tmpfs may grow to half of the machine's RAM.
    """
    try:
        has_size = "--size" in _options(shutil.which("bwrap") or "bwrap")
    except (OSError, subprocess.TimeoutExpired):
        has_size = True  # Starting the sandbox then reports what is wrong.
    return ["--size", str(size_bytes), "--tmpfs", path] if has_size else ["--tmpfs", path]


@functools.cache
def _options(program: str) -> list[str]:
    process = subprocess.run([program, "--help"], capture_output=True, timeout=WORKER_START_TIMEOUT_S, check=False)
    return process.stdout.decode(errors="replace").split()
