"""Builds and probes a worker's bubblewrap sandbox, and sets the worker's resource limits.

The sandbox contains a read-only system, the Python installation, the parts of this package in `WORKER_PACKAGE_PARTS`
and a private /tmp. The worker runs as the user `nobody`, without a home, /etc, a network or other processes. Without
bubblewrap it still has resource limits, seccomp and Landlock. If the kernel lacks Landlock too, a node starts only
with `--sandbox none`.
"""

from __future__ import annotations

import os
import resource
import shutil
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Literal

from ...common.hints import bubblewrap_fix
from ...protocol.causes import shortened
from ...protocol.errors import LocalError
from ...protocol.limits.data import STORED_MAX_BYTES
from ..device.gpus import gpu_minors
from ..limits import (
    ORDER_BLOBS_MAX,
    WORKER_FILE_BYTES_MAX,
    WORKER_FILES_MAX,
    WORKER_NICENESS,
    WORKER_PACKAGE_PARTS,
    WORKER_SCRATCH_MAX_BYTES,
    WORKER_START_TIMEOUT_S,
    WORKER_THREADS_MAX,
    WORKER_TIME_MAX_S,
)
from . import landlock
from .bubblewrap_options import sized_tmpfs

NO_SANDBOX = "an exploit in PyTorch or llama.cpp could read all your files, including this node's key"
Sandbox = Literal["bubblewrap", "none"]
SandboxChoice = Literal["auto", "bubblewrap", "landlock", "none"]

_PACKAGE = Path(__file__).resolve().parents[1]
_MOUNT_POINT = "/app"
_GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "LD_LIBRARY_PATH")  # which GPU, and where its driver is
# these caches would be in the home folder
_NO_KERNEL_CACHES = {"CUDA_CACHE_DISABLE": "1", "USE_PYTORCH_KERNEL_CACHE": "0"}
_GPU_OPEN_FILES_MAX = 4 * WORKER_FILES_MAX  # the driver opens its device files once for each channel
_NVIDIA_FILES = ("ctl", "-uvm", "-uvm-tools", "-caps", *map(str, range(16)))
GPU_FILES = ("/dev/dxg", "/dev/kfd", "/dev/dri", *(f"/dev/nvidia{name}" for name in _NVIDIA_FILES))
"""Device files of WSL2, ROCm and NVIDIA."""
GPU_SCRATCH = ("/tmp", "/dev/shm")  # private to each GPU worker under bubblewrap
_disabled_limits: set[int] = set()  # process-wide, like the limits themselves


def choose_sandbox(choice: SandboxChoice) -> Sandbox:
    """Choose bubblewrap if a test run succeeds. Raises LocalError if the required sandbox does not work.

    The result says only what wraps a worker. A worker applies Landlock itself, wherever the kernel has it.
    """
    if choice == "landlock" and not landlock.version():
        fix = f"use Linux 5.13 or newer with Landlock enabled; with --sandbox none, {NO_SANDBOX}"
        raise LocalError("this kernel or container has no Landlock", field="sandbox", fix=fix)
    if choice in ("landlock", "none"):
        return "none"
    problem = _probe()
    if problem is None:
        return "bubblewrap"
    if choice == "bubblewrap":
        raise LocalError(problem, field="sandbox", fix=f"{bubblewrap_fix()}; or use --sandbox none")
    return "none"


def require_sandbox(choice: SandboxChoice) -> None:
    """Raise LocalError if a node's jobs would have neither bubblewrap nor Landlock, unless `choice` is "none"."""
    if choice == "auto" and not landlock.version() and (problem := _probe()) is not None:
        fix = (
            f"{bubblewrap_fix()}; or accept that risk with `--sandbox none`, or for the studio, the demo and Python "
            "with the variable `CYXNODE_SANDBOX=none`"
        )
        message = f"this machine has no Landlock, and {problem}. Without a sandbox, {NO_SANDBOX}"
        raise LocalError(message, field="sandbox", fix=fix)


def _probe() -> str | None:
    """Return the reason why bubblewrap is unusable, or None if it works."""
    if shutil.which("bwrap") is None:
        return "bwrap is not installed"
    command = bubblewrap([_python(), "-c", ""], {}, gpu=False)
    try:
        outcome = subprocess.run(command, capture_output=True, timeout=WORKER_START_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return f"bwrap does not run: {error}"
    if outcome.returncode != 0:
        return f"bwrap does not run: {shortened(outcome.stderr.decode(errors='replace').strip(), 200)}"
    return None


def worker_command(
    sandbox: Sandbox,
    arguments: Sequence[str],
    environment: Mapping[str, str],
    *,
    gpu: bool,
    module: str = "cyxnode.executor.sandbox",
    files: Sequence[str] = (),
    devices: Sequence[str] = (),
    all_gpus: bool = False,
) -> tuple[list[str], dict[str, str]]:
    """Return the command line and environment that start `python -m MODULE` in the sandbox.

    The worker may read the extra `files`, and with a GPU use the extra `devices`. With `all_gpus`, it also gets the
    device files of GPUs that it does not use.
    """
    python = [_python(), "-s", "-P", "-B", "-m", module, *arguments]
    if gpu:
        environment = {**gpu_variables(), **environment, **_NO_KERNEL_CACHES}
    if sandbox == "bubblewrap":
        sandbox_environment = {
            **environment,
            "PYTHONPATH": _MOUNT_POINT,
            "HOME": "/tmp",
            "TMPDIR": "/tmp",
            "PATH": "/usr/bin:/bin",
        }
        # Keep bubblewrap's own environment minimal, because the worker can read it through /proc.
        argv = bubblewrap(python, sandbox_environment, gpu=gpu, files=files, devices=devices, all_gpus=all_gpus)
        return argv, {"PATH": os.environ.get("PATH", os.defpath)}
    host_environment = {
        name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH", "PYTHONPATH") if name in os.environ
    }
    return python, {**host_environment, **environment}


def bubblewrap(
    command: Sequence[str],
    environment: Mapping[str, str],
    *,
    gpu: bool,
    files: Sequence[str] = (),
    devices: Sequence[str] = (),
    all_gpus: bool = False,
) -> list[str]:
    """Wrap `command` in bubblewrap. The command must exit by itself when its standard input closes.

    --die-with-parent is not used, because killing bubblewrap in its first milliseconds leaves a child that waits for it
    forever. Bubblewrap exits when the worker does.
    """
    argv = ["bwrap", "--unshare-all", "--new-session", "--clearenv", "--cap-drop", "ALL"]
    argv += ["--uid", "65534", "--gid", "65534", "--hostname", "worker"]
    argv += ["--ro-bind", "/usr", "/usr", "--proc", "/proc", "--dev", "/dev"]
    argv += sized_tmpfs("/tmp", WORKER_SCRATCH_MAX_BYTES)
    for file in files:
        argv += ["--ro-bind", file, file]
    for name in ("lib", "lib32", "lib64", "bin", "sbin"):
        root = Path("/", name)
        if root.is_symlink():
            argv += ["--symlink", os.readlink(root), str(root)]
        elif root.is_dir():
            argv += ["--ro-bind", str(root), str(root)]
    for optional in ("/etc/ld.so.cache", "/sys/devices/system/cpu"):
        argv += ["--ro-bind-try", optional, optional]
    for prefix in _prefixes():
        if not Path(prefix).is_relative_to("/usr"):
            argv += ["--ro-bind", prefix, prefix]
    argv += _interpreter_link()
    if gpu:
        for node in (*gpu_files(environment.get("CUDA_VISIBLE_DEVICES", ""), all_gpus=all_gpus), *devices):
            argv += ["--dev-bind-try", node, node]
        # Debian links libcuda through /etc/alternatives.
        argv += ["--ro-bind-try", "/etc/alternatives", "/etc/alternatives"]
        # Limit /dev/shm, whose memory does not count against any process.
        shared_bytes = WORKER_SCRATCH_MAX_BYTES * len(environment.get("CUDA_VISIBLE_DEVICES", "").split(","))
        argv += ["--ro-bind-try", "/sys", "/sys", *sized_tmpfs("/dev/shm", shared_bytes)]
    else:
        # Workers of one fork server share /tmp, and must not be able to leave data for each other.
        argv += ["--remount-ro", "/tmp"]
    argv += ["--remount-ro", "/dev"]
    argv += _package_binds()
    for name, value in environment.items():
        argv += ["--setenv", name, value]
    return [*argv, "--remount-ro", "/", "--chdir", "/tmp", "--", *command]


def gpu_variables() -> dict[str, str]:
    """Return those of the node's variables that a sandbox needs to find the GPU and its driver."""
    return {name: os.environ[name] for name in _GPU_VARIABLES if name in os.environ}


def gpu_files(visible: str, *, all_gpus: bool = False) -> list[str]:
    """Return the device files for a value of CUDA_VISIBLE_DEVICES.

    If the value lists UUIDs, other GPUs are excluded unless `all_gpus` is set.
    """
    minor_by_uuid = gpu_minors()
    minors = [minor_by_uuid.get(uuid) for uuid in (minor_by_uuid if all_gpus else visible.split(","))]
    if None in minors:
        return list(GPU_FILES)
    shared = [path for path in GPU_FILES if not path[-1].isdigit() and path != "/dev/dri"]
    return [*shared, *(f"/dev/nvidia{minor}" for minor in minors)]


def _python() -> str:
    """Return the interpreter's normalized path, since ../venv/bin/python may lead through a hidden folder."""
    return os.path.normpath(sys.executable)


def _prefixes() -> list[str]:
    """Return the folders of Python and of its virtual environment. Python 3.14 leaves `..` in their paths."""
    return list(dict.fromkeys(os.path.normpath(prefix) for prefix in (sys.base_prefix, sys.prefix)))


def _interpreter_link() -> list[str]:
    """Return arguments that recreate a symlink to Python which the sandbox hides, such as ~/.local/bin/python3."""
    path = Path(_python())
    visible = ("/usr", "/bin", *_prefixes())
    while path.is_symlink():
        if not any(map(path.is_relative_to, visible)):
            real = path.resolve()
            base = Path(sys.base_prefix).resolve()
            target = _prefixes()[0] / real.relative_to(base) if real.is_relative_to(base) else real
            return ["--symlink", str(target), str(path)]
        path = Path(os.path.normpath(path.parent / path.readlink()))
    return []


def _package_binds() -> list[str]:
    """Return arguments that mount the worker's modules at a fixed path, from an installation or a checkout."""
    root = _PACKAGE.parent
    binds = ["--ro-bind", str(root / "__init__.py"), f"{_MOUNT_POINT}/cyxnode/__init__.py"]
    for part in WORKER_PACKAGE_PARTS:
        binds += ["--ro-bind", str(root / part), f"{_MOUNT_POINT}/cyxnode/{part}"]
    return binds


def disable_limits() -> None:
    """Make later calls skip this process's limits on data size, files and threads."""
    _disabled_limits.update(
        (resource.RLIMIT_DATA, resource.RLIMIT_FSIZE, resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC)
    )


def limit_self(
    *, memory_bytes: int | None, seconds: float = WORKER_TIME_MAX_S, niceness: int = WORKER_NICENESS, gpu: bool = False
) -> None:
    """Permanently limit this process's resources.

    `memory_bytes` limits the address space, which only `allow_mapped` may still raise. Pass None if `limit_memory` will
    be called later.
    """
    os.nice(niceness)
    _limit(resource.RLIMIT_CORE, 0)
    hard = resource.getrlimit(resource.RLIMIT_FSIZE)[1]
    file_bytes = WORKER_SCRATCH_MAX_BYTES if gpu else WORKER_FILE_BYTES_MAX  # CUDA's shared memory
    _set_limit(resource.RLIMIT_FSIZE, (file_bytes if hard < 0 else min(hard, file_bytes), hard))
    _limit(resource.RLIMIT_NOFILE, _GPU_OPEN_FILES_MAX if gpu else WORKER_FILES_MAX)
    _limit(resource.RLIMIT_CPU, int(seconds))
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")  # the OOM killer should pick us, not the node
    if memory_bytes is not None:
        _limit_address_space(memory_bytes)


def _limit_address_space(memory_bytes: int) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    hard_limit = memory_bytes + ORDER_BLOBS_MAX * STORED_MAX_BYTES
    _set_limit(
        resource.RLIMIT_AS, (memory_bytes, hard_limit) if hard < 0 else (min(hard, memory_bytes), min(hard, hard_limit))
    )


def limit_memory(memory_bytes: int, *, gpu: bool) -> None:
    """Limit this process to `memory_bytes` above its current use, since torch's CUDA build alone maps gigabytes.

    CUDA reserves far more address space than it uses, so with a GPU the limit is on private writable memory instead.
    """
    pages = Path("/proc/self/statm").read_text().split()
    address_space, data = (int(pages[column]) * resource.getpagesize() for column in (0, 5))
    if gpu:
        _limit(resource.RLIMIT_DATA, data + memory_bytes)
    else:
        _limit_address_space(address_space + memory_bytes)


def lower_memory_limit(by_bytes: int, *, gpu: bool) -> None:
    """Lower the limit from `limit_memory`. Call this before `allow_mapped`."""
    if gpu:
        _limit(resource.RLIMIT_DATA, resource.getrlimit(resource.RLIMIT_DATA)[0] - by_bytes)
    else:
        _limit_address_space(max(0, resource.getrlimit(resource.RLIMIT_AS)[0] - by_bytes))


def allow_mapped(count: int, *, scratch_bytes: int = 0) -> None:
    """Allow `count` extra bytes of mapped files, and files of up to `scratch_bytes`.

    Mapped pages need no budget, because the kernel can reclaim them. This makes both limits final, so call it before
    reading untrusted input.
    """
    _limit(resource.RLIMIT_FSIZE, max(scratch_bytes, resource.getrlimit(resource.RLIMIT_FSIZE)[0]))
    memory_bytes, _ = resource.getrlimit(resource.RLIMIT_AS)
    if memory_bytes >= 0:
        _limit(resource.RLIMIT_AS, memory_bytes + count)


def limit_threads(ranks: int = 1, pool_threads: int = 0) -> None:
    """Bound processes and threads, where the kernel counts them per namespace; otherwise leave them alone.

    Call this only in a user namespace of the process's own. Outside one, and before Linux 5.14, the count includes all
    of the user's processes, and the limit could forbid our own threads.
    """
    max_threads = ranks * (WORKER_THREADS_MAX + pool_threads)
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    _set_limit(resource.RLIMIT_NPROC, (min(max_threads, hard) if hard >= 0 else max_threads, hard))
    try:
        thread = threading.Thread(target=int)
        thread.start()
        thread.join()
    except RuntimeError:
        _set_limit(resource.RLIMIT_NPROC, (soft, hard))
    else:
        _limit(resource.RLIMIT_NPROC, max_threads)


def _limit(kind: int, value: int) -> None:
    _, hard = resource.getrlimit(kind)
    value = value if hard < 0 else min(value, hard)
    _set_limit(kind, (value, value))


def _set_limit(kind: int, soft_and_hard: tuple[int, int]) -> None:
    if kind not in _disabled_limits:
        resource.setrlimit(kind, soft_and_hard)
