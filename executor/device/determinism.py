"""Makes results bitwise reproducible on one machine, with a fixed thread count and instruction set.

Autotuning is disabled too. Jurors may use different settings and can still verify the results. `configure_environment`
must run before torch is imported, because its libraries read the variables when they load.
"""

from __future__ import annotations

import os
import platform
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from ...protocol.errors import LocalError

if TYPE_CHECKING:
    import torch

DeviceChoice = Literal["auto", "cpu", "cuda"]
Instructions = Literal["default", "avx2", "avx512", "avx512-onednn"]
InstructionsChoice = Literal["auto", Instructions]
INSTRUCTIONS: dict[Instructions, tuple[str, str]] = {
    "default": ("SSE41", "COMPATIBLE"),
    "avx2": ("AVX2", "AVX2,STRICT"),
    "avx512": ("AVX512_CORE", "AVX512,STRICT"),
    "avx512-onednn": ("AVX512_CORE", "AVX512,STRICT"),
}
"""Each instruction set's name in oneDNN and in MKL. `default` runs on every x86-64 CPU.

`avx512-onednn` is `avx512` for AMD's CPUs, with the products of `program/onednn_linear.py`. These round differently, so
it has a name and a fingerprint of its own, and a job that began with `avx512` keeps that.
"""
ONEDNN_VARIABLE = "CYXNODE_ONEDNN_LINEAR"
_AVX512_FLAGS = {"avx512f", "avx512bw", "avx512dq", "avx512vl"}
_CPU_FLAGS: dict[Instructions, set[str]] = {
    "default": set(),
    "avx2": {"avx2"},
    "avx512": _AVX512_FLAGS,
    "avx512-onednn": _AVX512_FLAGS | {"sse4a"},  # Only AMD's CPUs have SSE4a.
}

ENVIRONMENT = {
    "OMP_NUM_THREADS": "1",
    "MKL_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "RAYON_NUM_THREADS": str(min(8, os.cpu_count() or 1)),  # a thread per CPU could exceed a worker's thread limit
    "OMP_DYNAMIC": "FALSE",
    "MKL_DYNAMIC": "FALSE",
    # An idle thread polls just long enough to bridge the gap between two operators, and then sleeps. Sleeping at once
    # costs a tenth of a step, and PyTorch's long polling takes many times longer when another program needs a core.
    "OMP_WAIT_POLICY": "PASSIVE",
    "GOMP_SPINCOUNT": "4000",
    "CUBLAS_WORKSPACE_CONFIG": ":4096:8",
    "TORCH_DISABLE_NATIVE_JIT": "1",  # otherwise some CUDA operators use Triton, which starts a compiler
    "PYTHONHASHSEED": "0",
    # Page faults cost more than much of the arithmetic, so keep freed memory and use huge pages.
    "MALLOC_MMAP_THRESHOLD_": str(1024**3),
    "MALLOC_TRIM_THRESHOLD_": str(1024**3),
    "MALLOC_ARENA_MAX": "4",  # each thread's own heap would take 64 MB of the address space that a job may use
    "THP_MEM_ALLOC_ENABLE": "1",
}
"""Variables that must be set before torch is imported, most even at process start. `CpuSettings` adds more."""

BIT_VARIABLES = ("ATEN_CPU_CAPABILITY", "ONEDNN_MAX_CPU_ISA", "MKL_CBWR", "CUBLAS_WORKSPACE_CONFIG")


@cache
def _cpu_flags() -> set[str] | None:
    """Return the features of an x86-64 CPU under Linux, or None where they are unknown."""
    if (platform.system(), platform.machine()) == ("Linux", "x86_64"):
        with suppress(OSError), Path("/proc/cpuinfo").open() as lines:
            return next((set(line.split()) for line in lines if line.startswith("flags")), None)
    return None


def supported_instructions() -> list[Instructions]:
    """Return the instruction sets that this CPU runs, slowest first."""
    flags = _cpu_flags() or _CPU_FLAGS["avx2"]
    return [name for name, needed_flags in _CPU_FLAGS.items() if needed_flags <= flags]


def choose_instructions(choice: InstructionsChoice) -> Instructions:
    """Resolve `auto` to this CPU's fastest instruction set. AVX-512 can multiply twice as fast as AVX2."""
    return supported_instructions()[-1] if choice == "auto" else choice


@dataclass(frozen=True, slots=True)
class CpuSettings:
    """The operator's CPU settings. Extra threads start only in workers, because the fork server must have none."""

    instructions: Instructions = "avx2"
    threads: int = 1

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables that apply these settings."""
        onednn, mkl = INSTRUCTIONS[self.instructions]
        capability, _, library = self.instructions.partition("-")
        isa_variables = {"ATEN_CPU_CAPABILITY": capability, "ONEDNN_MAX_CPU_ISA": onednn, "MKL_CBWR": mkl}
        return ENVIRONMENT | isa_variables | {ONEDNN_VARIABLE: "1" if library else ""}

    @property
    def other(self) -> CpuSettings:
        """These settings with another instruction set, whose kernels round and overflow differently."""
        return replace(self, instructions="avx2" if self.instructions == "default" else "default")

    def check(self) -> None:
        """Raise LocalError if this CPU lacks the instruction set, which would crash the worker."""
        if _cpu_flags() is not None and self.instructions not in supported_instructions():
            raise LocalError(
                f"this CPU does not support the {self.instructions} instruction set",
                field="instructions",
                fix="choose another instruction set",
            )


DEFAULT_CPU_SETTINGS = CpuSettings()  # supported by x86 machines of the last ten years


def configure_environment(
    environment: MutableMapping[str, str] = os.environ, arithmetic: CpuSettings = DEFAULT_CPU_SETTINGS
) -> None:
    """Set the variables that affect bitwise results in `environment`, overriding existing values."""
    environment.update(arithmetic.environment)


def uses_onednn_linear(environment: Mapping[str, str] = os.environ) -> bool:
    """Return whether a process with these variables has the instruction set `avx512-onednn`."""
    return bool(environment.get(ONEDNN_VARIABLE))


def pin_torch() -> None:
    """Enable torch's deterministic settings. This is idempotent, and must run before a process computes anything."""
    import torch
    import torch.utils.deterministic

    torch.set_num_threads(1)
    # Equivalent to torch.use_deterministic_algorithms, without importing the compiler (1.4 s and 90 MB).
    torch._C._set_deterministic_algorithms(True, warn_only=False)
    # Skip filling new buffers with NaN, since the supported operators never read uninitialized memory.
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]
    torch.set_float32_matmul_precision("highest")
    torch.set_flush_denormal(False)
    torch.backends.cudnn.deterministic = True
    torch.backends.cudnn.benchmark = False
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cuda.matmul.allow_tf32 = False
    torch.backends.cuda.matmul.allow_bf16_reduced_precision_reduction = False


def choose_device(choice: DeviceChoice) -> torch.device:
    """Resolve a device choice, preferring CUDA for `auto`. Raises LocalError if CUDA is required but unavailable."""
    import torch

    available = torch.cuda.is_available()
    if choice == "cuda" and not available:
        raise LocalError("torch finds no CUDA device", field="device", fix="install a CUDA build of torch, or use cpu")
    if not available or choice == "cpu":
        return torch.device("cpu")
    forbid_low_memory_fallbacks()
    return torch.device("cuda", 0)


@cache
def forbid_low_memory_fallbacks() -> None:
    """Make every failed allocation on a GPU reach the caller. Initialises CUDA.

    PyTorch's cuDNN code catches the allocator's C++ exception, takes an engine that needs less workspace, and keeps it.
    That engine rounds differently, so results would depend on other programs' memory use, and the worker could not
    reproduce them for its jurors. An exception raised in Python bypasses those handlers.
    """
    import torch

    def refuse(device: int, wanted_bytes: int, total_bytes: int, free_bytes: int) -> None:
        free = f"{free_bytes // 10**6} of {total_bytes // 10**6} MB are free"
        raise torch.OutOfMemoryError(f"CUDA cannot allocate {wanted_bytes // 10**6} MB on GPU {device}: {free}")

    torch._C._cuda_attach_out_of_memory_observer(refuse)  # type: ignore[attr-defined]
