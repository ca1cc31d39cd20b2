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
    "GOMP_SPINCOUNT": "100000",  # outlasts the pause between two tokens; `spinning.py` shortens it on a busy machine
}


def driver_paths() -> list[str]:
    """Return the existing files and folders outside /usr that Vulkan and ROCm read."""
    paths = [*_DRIVER_FOLDERS, os.path.realpath("/opt/rocm")]
    paths += [path for name in _PATH_VARIABLES for path in os.environ.get(name, "").split(":")]
    return [path for path in dict.fromkeys(paths) if os.path.isabs(path) and os.path.exists(path)]


def process_environment(hardware: ModelPlacement) -> dict[str, str]:
    """Return the environment of a model process. On a GPU, it includes the owner's settings for the drivers."""
    if not hardware.gpu:
        no_gpu = {"CUDA_VISIBLE_DEVICES": "-1", "HIP_VISIBLE_DEVICES": "-1", "GGML_DISABLE_VULKAN": "1"}
        # A GPU build links the driver even if it does not use it.
        return _ENVIRONMENT | no_gpu | {"LD_LIBRARY_PATH": os.environ.get("LD_LIBRARY_PATH", "")}
    settings = {name: value for name, value in os.environ.items() if name.startswith(_VARIABLE_PREFIXES)}
    selection = {} if hardware.gpu == ANY_GPU else {"CUDA_VISIBLE_DEVICES": hardware.gpu}
    return _ENVIRONMENT | {"MESA_SHADER_CACHE_DISABLE": "true"} | settings | selection
