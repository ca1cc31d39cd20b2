"""How a worker process is walled in: the bubblewrap command, its probe, and the limits a worker puts on itself.

Inside there is a read-only system, the Python installation, and of this package only `executor` and `protocol`; no
home, no /etc, no network, no other processes, a private /tmp, and the user nobody. Without bubblewrap a worker still
has its resource limits, its seccomp filter, and Landlock, which keeps it from files; where the kernel lacks that, too,
the node says 'none' in its description.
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
    WORKER_START_MAX_S,
    WORKER_THREADS_MAX,
    WORKER_TIME_MAX_S,
)

NO_SANDBOX = "an exploit in PyTorch or llama.cpp could read all your files, including this node's key"
Sandbox = Literal["bubblewrap", "none"]
SandboxChoice = Literal["auto", "bubblewrap", "none"]

_PACKAGE = Path(__file__).resolve().parents[1]
_INSIDE = "/app"
_SCRATCH = ("--size", str(WORKER_SCRATCH_MAX_BYTES), "--tmpfs")
_GPU_VARIABLES = ("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "LD_LIBRARY_PATH")  # which GPU, and where its driver is
_NO_KERNEL_CACHES = {"CUDA_CACHE_DISABLE": "1", "USE_PYTORCH_KERNEL_CACHE": "0"}  # they would lie in the home folder
_GPU_OPEN_FILES_MAX = 4 * WORKER_FILES_MAX  # the driver opens its device files once for each channel
_NVIDIA_FILES = ("ctl", "-uvm", "-uvm-tools", "-caps", *map(str, range(16)))
GPU_FILES = ("/dev/dxg", "/dev/kfd", "/dev/dri", *(f"/dev/nvidia{name}" for name in _NVIDIA_FILES))
"""Device files of WSL2, ROCm and NVIDIA."""
GPU_SCRATCH = ("/tmp", "/dev/shm")  # a GPU worker's own, behind bubblewrap
_disabled_limits: set[int] = set()  # of this process, like the limits themselves


def choose_sandbox(wanted: SandboxChoice) -> Sandbox:
    """Bubblewrap where it really works, probed by running it. LocalError when it is demanded and does not."""
    if wanted == "none":
        return "none"
    problem = _probe()
    if problem is None:
        return "bubblewrap"
    if wanted == "bubblewrap":
        raise LocalError(problem, field="sandbox", fix=f"{bubblewrap_fix()}; or use --sandbox none")
    return "none"


def _probe() -> str | None:
    """Why bubblewrap cannot be used here, or None."""
    if shutil.which("bwrap") is None:
        return "bwrap is not installed"
    command = bubblewrap([_python(), "-c", ""], {}, gpu=False)
    try:
        outcome = subprocess.run(command, capture_output=True, timeout=WORKER_START_MAX_S, check=False)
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
    module: str = "cyxnode.executor.worker",
    file: str = "",
    all_gpus: bool = False,
) -> tuple[list[str], dict[str, str]]:
    """Command line and environment that start `python -m MODULE`. `file`: what it may read beside libraries. With
    `all_gpus` it also gets the device files of GPUs that it does not compute on."""
    python = [_python(), "-s", "-P", "-B", "-m", module, *arguments]
    if gpu:
        inherited = {name: os.environ[name] for name in _GPU_VARIABLES if name in os.environ}
        environment = {**inherited, **environment, **_NO_KERNEL_CACHES}
    if sandbox == "bubblewrap":
        inside = {**environment, "PYTHONPATH": _INSIDE, "HOME": "/tmp", "TMPDIR": "/tmp", "PATH": "/usr/bin:/bin"}
        # what bubblewrap itself is started with can be read inside, where /proc shows it
        wrapped = bubblewrap(python, inside, gpu=gpu, file=file, all_gpus=all_gpus)
        return wrapped, {"PATH": os.environ.get("PATH", os.defpath)}
    kept = {name: os.environ[name] for name in ("PATH", "LD_LIBRARY_PATH", "PYTHONPATH") if name in os.environ}
    return python, {**kept, **environment}


def bubblewrap(
    command: Sequence[str], environment: Mapping[str, str], *, gpu: bool, file: str = "", all_gpus: bool = False
) -> list[str]:
    """Wrap `command`. The command must end by itself when its standard input does, as a worker does.

    --die-with-parent is left out: a bubblewrap that is killed in its first milliseconds leaves a child behind that
    waits for it forever, so nothing may kill it when the node dies; it goes when the worker goes.
    """
    wrapped = ["bwrap", "--unshare-all", "--new-session", "--clearenv", "--cap-drop", "ALL"]
    wrapped += ["--uid", "65534", "--gid", "65534", "--hostname", "worker"]
    wrapped += ["--ro-bind", "/usr", "/usr", "--proc", "/proc", "--dev", "/dev", *_SCRATCH, "/tmp"]
    wrapped += ["--ro-bind", file, file] if file else []
    for name in ("lib", "lib32", "lib64", "bin", "sbin"):
        root = Path("/", name)
        if root.is_symlink():
            wrapped += ["--symlink", os.readlink(root), str(root)]
        elif root.is_dir():
            wrapped += ["--ro-bind", str(root), str(root)]
    for optional in ("/etc/ld.so.cache", "/sys/devices/system/cpu"):
        wrapped += ["--ro-bind-try", optional, optional]
    for prefix in _prefixes():
        if not Path(prefix).is_relative_to("/usr"):
            wrapped += ["--ro-bind", prefix, prefix]
    wrapped += _interpreter_link()
    if gpu:
        for node in gpu_files(environment.get("CUDA_VISIBLE_DEVICES", ""), all_gpus=all_gpus):
            wrapped += ["--dev-bind-try", node, node]
        # Debian links libcuda through it
        wrapped += ["--ro-bind-try", "/etc/alternatives", "/etc/alternatives"]
        # what lies there is memory that counts for no process
        shared_bytes = WORKER_SCRATCH_MAX_BYTES * len(environment.get("CUDA_VISIBLE_DEVICES", "").split(","))
        wrapped += ["--ro-bind-try", "/sys", "/sys", "--size", str(shared_bytes), "--tmpfs", "/dev/shm"]
    else:
        # workers of one parent share it, and must find nothing there of one another
        wrapped += ["--remount-ro", "/tmp"]
    wrapped += ["--remount-ro", "/dev"]
    wrapped += _package_binds()
    for name, value in environment.items():
        wrapped += ["--setenv", name, value]
    return [*wrapped, "--remount-ro", "/", "--chdir", "/tmp", "--", *command]


def gpu_files(visible: str, *, all_gpus: bool = False) -> list[str]:
    """The device files for a value of CUDA_VISIBLE_DEVICES: where it lists UUIDs, none of any other GPU, unless
    `all_gpus`."""
    known = gpu_minors()
    minors = [known.get(uuid) for uuid in (known if all_gpus else visible.split(","))]
    if None in minors:
        return list(GPU_FILES)
    shared = [path for path in GPU_FILES if not path[-1].isdigit() and path != "/dev/dri"]
    return [*shared, *(f"/dev/nvidia{minor}" for minor in minors)]


def _python() -> str:
    """Started as ../venv/bin/python, its path would lead through a hidden folder."""
    return os.path.normpath(sys.executable)


def _prefixes() -> list[str]:
    """Returns the folders of Python and of its virtual environment. Python 3.14 leaves `..` in their paths."""
    return list(dict.fromkeys(os.path.normpath(prefix) for prefix in (sys.base_prefix, sys.prefix)))


def _interpreter_link() -> list[str]:
    """A virtual environment may reach Python through a link that the sandbox hides, such as ~/.local/bin/python3."""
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
    """Only what a worker imports, and at one place, whether the package is installed or linked from a checkout."""
    root = _PACKAGE.parent
    binds = ["--ro-bind", str(root / "__init__.py"), f"{_INSIDE}/cyxnode/__init__.py"]
    for part in WORKER_PACKAGE_PARTS:
        binds += ["--ro-bind", str(root / part), f"{_INSIDE}/cyxnode/{part}"]
    return binds


def disable_limits() -> None:
    """Leaves the memory, files and threads of the calling process unlimited, whatever it asks for later."""
    _disabled_limits.update(
        (resource.RLIMIT_DATA, resource.RLIMIT_FSIZE, resource.RLIMIT_NOFILE, resource.RLIMIT_NPROC)
    )


def limit_self(
    *, memory_bytes: int | None, seconds: float = WORKER_TIME_MAX_S, niceness: int = WORKER_NICENESS, gpu: bool = False
) -> None:
    """Resource limits of the calling process, for good. `memory_bytes` bounds address space, for good once
    `allow_mapped` was called; None if `limit_memory` follows."""
    os.nice(niceness)
    _limit(resource.RLIMIT_CORE, 0)
    hard = resource.getrlimit(resource.RLIMIT_FSIZE)[1]
    file_bytes = WORKER_SCRATCH_MAX_BYTES if gpu else WORKER_FILE_BYTES_MAX  # CUDA's shared memory
    _set_limit(resource.RLIMIT_FSIZE, (file_bytes if hard < 0 else min(hard, file_bytes), hard))
    _limit(resource.RLIMIT_NOFILE, _GPU_OPEN_FILES_MAX if gpu else WORKER_FILES_MAX)
    _limit(resource.RLIMIT_CPU, int(seconds))
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")  # a machine that runs out of memory ends us, not the node
    if memory_bytes is not None:
        _limit_address_space(memory_bytes)


def _limit_address_space(memory_bytes: int) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_AS)
    beside = memory_bytes + ORDER_BLOBS_MAX * STORED_MAX_BYTES
    _set_limit(resource.RLIMIT_AS, (memory_bytes, beside) if hard < 0 else (min(hard, memory_bytes), min(hard, beside)))


def limit_memory(memory_bytes: int, *, gpu: bool) -> None:
    """Let the calling process take so much beyond what it has now: torch's CUDA build alone maps several gigabytes.

    CUDA reserves far more address space than it uses, so with a GPU the limit is on private writable memory instead.
    """
    pages = Path("/proc/self/statm").read_text().split()
    address_space, data = (int(pages[column]) * resource.getpagesize() for column in (0, 5))
    if gpu:
        _limit(resource.RLIMIT_DATA, data + memory_bytes)
    else:
        _limit_address_space(address_space + memory_bytes)


def lower_memory_limit(by_bytes: int, *, gpu: bool) -> None:
    """Give up some of what `limit_memory` allowed. Comes before `allow_mapped`."""
    if gpu:
        _limit(resource.RLIMIT_DATA, resource.getrlimit(resource.RLIMIT_DATA)[0] - by_bytes)
    else:
        _limit_address_space(max(0, resource.getrlimit(resource.RLIMIT_AS)[0] - by_bytes))


def allow_mapped(count: int, *, scratch_bytes: int = 0) -> None:
    """Let so many bytes of files be mapped beside the memory that a process may have: the system takes them back when
    it is short; and let a file grow to `scratch_bytes`. For good, and so before anything of a stranger is read."""
    _limit(resource.RLIMIT_FSIZE, max(scratch_bytes, resource.getrlimit(resource.RLIMIT_FSIZE)[0]))
    memory_bytes, _ = resource.getrlimit(resource.RLIMIT_AS)
    if memory_bytes >= 0:
        _limit(resource.RLIMIT_AS, memory_bytes + count)


def limit_threads(ranks: int = 1, pool_threads: int = 0) -> None:
    """Bound processes and threads, where the kernel counts them per namespace; otherwise leave them alone.

    Elsewhere the count includes all of the user's processes, and the limit could forbid our own threads.
    """
    most = ranks * (WORKER_THREADS_MAX + pool_threads)
    soft, hard = resource.getrlimit(resource.RLIMIT_NPROC)
    _set_limit(resource.RLIMIT_NPROC, (min(most, hard) if hard >= 0 else most, hard))
    try:
        thread = threading.Thread(target=int)
        thread.start()
        thread.join()
    except RuntimeError:
        _set_limit(resource.RLIMIT_NPROC, (soft, hard))
    else:
        _limit(resource.RLIMIT_NPROC, most)


def _limit(kind: int, value: int) -> None:
    _, hard = resource.getrlimit(kind)
    value = value if hard < 0 else min(value, hard)
    _set_limit(kind, (value, value))


def _set_limit(kind: int, soft_and_hard: tuple[int, int]) -> None:
    if kind not in _disabled_limits:
        resource.setrlimit(kind, soft_and_hard)
