"""The kernels built for the CPU, so that machines without a GPU can test them.

A node never uses this build: on a CPU, `blake3` and numpy are faster.
"""

from __future__ import annotations

import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from hashlib import sha256
from pathlib import Path

from torch import Tensor

from cyxnode.executor.kernels.launcher import SOURCE, THREADS, KernelError

HARNESS = Path(__file__).with_suffix(".cpp")
FLAGS = ("-std=c++20", "-O2", "-shared", "-fPIC", "-fno-strict-aliasing", "-Werror=return-type")
COMPILE_TIMEOUT_S = 900  # ziglang first builds its C++ library
_FAILURES = {1: "no such kernel", 2: "invalid grid or arguments", 3: "some threads of a block skipped a barrier"}


class HostLauncher:
    """Runs kernels at once, on CPU memory. `on_launch` gets the name of each kernel that a GPU would launch."""

    def __init__(self, on_launch: Callable[[str], object] | None = None) -> None:
        self._on_launch = on_launch
        # PyDLL keeps the interpreter lock: the harness has one set of shared memory
        self._launch = ctypes.PyDLL(str(build())).launch
        self._launch.argtypes = [ctypes.c_char_p, ctypes.c_uint, ctypes.c_uint, ctypes.c_void_p, ctypes.c_uint64]

    def address(self, tensor: Tensor) -> int:
        """See `Launcher`."""
        return tensor.data_ptr()

    def launch(self, name: str, blocks: int, arguments: ctypes.Structure) -> None:
        """See `Launcher`."""
        if self._on_launch is not None:
            self._on_launch(name)
        status = self._launch(name.encode(), blocks, THREADS[name], ctypes.byref(arguments), ctypes.sizeof(arguments))
        if status:
            raise KernelError(f"{name} failed on the host: {_FAILURES[status]}")


def compiler() -> list[str]:
    """The machine's C++ compiler; without one, that of the package ziglang, which the extra `dev` installs."""
    found = os.environ.get("CXX") or shutil.which("c++")
    return [found] if found else [sys.executable, "-m", "ziglang", "c++"]


@cache
def build() -> Path:
    """The shared library, compiled once for each version of the sources and kept beside their bytecode."""
    version = sha256(SOURCE.read_bytes() + HARNESS.read_bytes() + " ".join(FLAGS).encode()).hexdigest()[:16]
    library = HARNESS.with_name("__pycache__") / f"host-{version}.so"
    if library.exists():
        return library
    partial = library.with_suffix(f".{os.getpid()}.tmp")
    command = [*compiler(), *FLAGS, f"-I{SOURCE.parent}", str(HARNESS), "-o", str(partial)]
    try:
        library.parent.mkdir(exist_ok=True)
        done = subprocess.run(command, capture_output=True, text=True, timeout=COMPILE_TIMEOUT_S)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise KernelError(f"the host build failed: {error} (fix: install g++, or set CXX)") from error
    if done.returncode:
        raise KernelError(f"the host build failed:\n{done.stderr}")
    return partial.replace(library)
