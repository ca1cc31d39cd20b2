"""What makes a machine compute the same bits again: so many threads, one instruction set, no autotuning.

Other machines may compute with other ones, and judge it all the same. `configure_environment` must run before torch is
imported, because its libraries read the variables when they load.
"""

from __future__ import annotations

import os
import platform
from collections.abc import MutableMapping
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from ...protocol.errors import LocalError

if TYPE_CHECKING:
    import torch

DeviceChoice = Literal["auto", "cpu", "cuda"]
Instructions = Literal["default", "avx2", "avx512"]
INSTRUCTIONS: dict[Instructions, tuple[str, str]] = {
    "default": ("SSE41", "COMPATIBLE"),
    "avx2": ("AVX2", "AVX2,STRICT"),
    "avx512": ("AVX512_CORE", "AVX512,STRICT"),
}
"""What oneDNN and MKL call them. `default` runs on every x86 processor."""

ENVIRONMENT = {
    "OMP_NUM_THREADS": "1",
    "MKL_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "OMP_DYNAMIC": "FALSE",
    "MKL_DYNAMIC": "FALSE",
    "OMP_WAIT_POLICY": "PASSIVE",
    "CUBLAS_WORKSPACE_CONFIG": ":4096:8",
    "TORCH_DISABLE_NATIVE_JIT": "1",  # or torch gives some CUDA operators to Triton, which starts a compiler
    "PYTHONHASHSEED": "0",
    # fresh pages from the system cost more than much of the arithmetic: keep what was freed, and take large pages
    "MALLOC_MMAP_THRESHOLD_": str(1024**3),
    "MALLOC_TRIM_THRESHOLD_": str(1024**3),
    "MALLOC_ARENA_MAX": "4",  # each thread's own heap would take 64 MB of the address space that a job may use
    "THP_MEM_ALLOC_ENABLE": "1",
}
"""Set before torch is imported, most of it before the process begins, with what `CpuSettings` adds."""

BIT_VARIABLES = ("ATEN_CPU_CAPABILITY", "ONEDNN_MAX_CPU_ISA", "MKL_CBWR", "CUBLAS_WORKSPACE_CONFIG")


@dataclass(frozen=True, slots=True)
class CpuSettings:
    """What an operator may choose for a processor. Threads start in workers only: their parent could not fork any
    more."""

    instructions: Instructions = "avx2"
    threads: int = 1

    @property
    def environment(self) -> dict[str, str]:
        """All variables that have to be set."""
        onednn, mkl = INSTRUCTIONS[self.instructions]
        chosen = {"ATEN_CPU_CAPABILITY": self.instructions, "ONEDNN_MAX_CPU_ISA": onednn, "MKL_CBWR": mkl}
        return ENVIRONMENT | chosen

    @property
    def other(self) -> CpuSettings:
        """Other code for the same operations, which rounds, overflows and cancels elsewhere."""
        return replace(self, instructions="avx2" if self.instructions == "default" else "default")

    def check(self) -> None:
        """LocalError when this processor lacks the instructions: the first operation would end its process."""
        if (platform.system(), platform.machine()) != ("Linux", "x86_64") or self.instructions == "default":
            return
        flag = {"avx2": "avx2", "avx512": "avx512f"}[self.instructions]
        if f" {flag} " not in Path("/proc/cpuinfo").read_text().replace("\n", " "):
            raise LocalError(
                f"this CPU does not support the {self.instructions} instruction set",
                field="instructions",
                fix="choose another instruction set",
            )


USUAL = CpuSettings()  # every x86 machine of the last ten years can do it


def configure_environment(environment: MutableMapping[str, str] = os.environ, arithmetic: CpuSettings = USUAL) -> None:
    """Write all that decides about bits into `environment`, whatever was there."""
    environment.update(arithmetic.environment)


def pin_torch() -> None:
    """Set torch's own switches. Idempotent; must run in each process before the first computation."""
    import torch
    import torch.utils.deterministic

    torch.set_num_threads(1)
    # what torch.use_deterministic_algorithms does, without importing the compiler (1.4 s and 90 MB)
    torch._C._set_deterministic_algorithms(True, warn_only=False)
    # it would overwrite every fresh buffer with NaN, to find reads of them; our operations do not read them
    torch.utils.deterministic.fill_uninitialized_memory = False  # type: ignore[attr-defined]
    torch.set_float32_matmul_precision("highest")
    torch.set_flush_denormal(False)
    torch.backends.cudnn.deterministic = True
    torch.backends.cudnn.benchmark = False
    torch.backends.cudnn.allow_tf32 = False
    torch.backends.cuda.matmul.allow_tf32 = False
    torch.backends.cuda.matmul.allow_bf16_reduced_precision_reduction = False


def choose_device(wanted: DeviceChoice) -> torch.device:
    """CUDA where there is one, else the CPU; LocalError when CUDA is wished for and absent."""
    import torch

    available = torch.cuda.is_available()
    if wanted == "cuda" and not available:
        raise LocalError("torch finds no CUDA device", field="device", fix="install a CUDA build of torch, or use cpu")
    if not available or wanted == "cpu":
        return torch.device("cpu")
    forbid_low_memory_fallbacks()
    return torch.device("cuda", 0)


@cache
def forbid_low_memory_fallbacks() -> None:
    """Make every failed allocation on a GPU reach the caller. Initialises CUDA.

    PyTorch's cuDNN code catches the allocator's C++ exception, takes an engine that needs less workspace, and keeps it.
    That engine rounds otherwise, so a step's bits would depend on what other programs held at the time, and the worker
    could not repeat them for its jurors. An exception raised in Python passes those handlers.
    """
    import torch

    def refuse(device: int, wanted_bytes: int, total_bytes: int, free_bytes: int) -> None:
        free = f"{free_bytes // 10**6} of {total_bytes // 10**6} MB are free"
        raise torch.OutOfMemoryError(f"CUDA cannot allocate {wanted_bytes // 10**6} MB on GPU {device}: {free}")

    torch._C._cuda_attach_out_of_memory_observer(refuse)  # type: ignore[attr-defined]
