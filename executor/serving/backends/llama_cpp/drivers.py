"""The files and environment variables that llama.cpp's back ends need in the sandbox, beyond those of PyTorch."""

from __future__ import annotations

import os

from ..placement import ModelPlacement
from .options import ANY_GPU

DRIVER_DEVICES = ("/dev/nvidia-modeset",)  # NVIDIA's Vulkan driver opens it
_DRIVER_FOLDERS = ("/etc/vulkan", "/etc/glvnd", "/opt/amdgpu", "/opt/rocm")
_PATH_VARIABLES = ("VK_DRIVER_FILES", "VK_ICD_FILENAMES", "GGML_BACKEND_PATH")
_VARIABLE_PREFIXES = ("GGML_", "VK_", "MESA_", "RADV_", "LP_", "HSA_", "HIP_", "ROCR_")
_ENVIRONMENT = {
    "OPENBLAS_NUM_THREADS": "1",
    "RAYON_NUM_THREADS": "1",
    "MALLOC_ARENA_MAX": "4",
}
# Threads wait for each other after every operation. Spinning saves a wake-up, but only if each has a core to itself.
_IDLE_SPINS = 3_000
_BUSY_SPINS = 100


def driver_paths() -> list[str]:
    """Return the existing files and folders outside /usr that Vulkan and ROCm read."""
    paths = [*_DRIVER_FOLDERS, os.path.realpath("/opt/rocm")]
    paths += [path for name in _PATH_VARIABLES for path in os.environ.get(name, "").split(":")]
    return [path for path in dict.fromkeys(paths) if os.path.isabs(path) and os.path.exists(path)]


def process_environment(hardware: ModelPlacement) -> dict[str, str]:
    """Return the environment of a model process. On a GPU, it includes the owner's settings for the drivers."""
    is_busy = os.getloadavg()[0] > (os.cpu_count() or 1)
    environment = _ENVIRONMENT | {"GOMP_SPINCOUNT": str(_BUSY_SPINS if is_busy else _IDLE_SPINS)}
    if not hardware.gpu:
        return environment | {"CUDA_VISIBLE_DEVICES": "-1", "HIP_VISIBLE_DEVICES": "-1", "GGML_DISABLE_VULKAN": "1"}
    settings = {name: value for name, value in os.environ.items() if name.startswith(_VARIABLE_PREFIXES)}
    selection = {} if hardware.gpu == ANY_GPU else {"CUDA_VISIBLE_DEVICES": hardware.gpu}
    return environment | {"MESA_SHADER_CACHE_DISABLE": "true"} | settings | selection
