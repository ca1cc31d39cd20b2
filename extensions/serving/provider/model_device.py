"""Finds the device on which a node would run GGUF models, and explains why it is not the machine's GPU."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path

import trio

from ....common.commands import cyxnode_command
from ....common.hints import extra_command, installer_command
from ....common.installer import (
    choose_llama_build,
    find_nvidia_gpus,
    installed_llama_build,
    installed_torch_build,
    llama_library_fix,
)
from ....executor.device.cores import default_threads
from ....executor.limits import MODEL_VRAM_HEADROOM_BYTES
from ....executor.local_slots import SlotPlan
from ....protocol.errors import ExecutionFailed, LocalError
from ..backends.llama import LlamaInference
from ..backends.llama_cpp.options import ANY_GPU, GpuDevice
from ..backends.placement import ModelPlacement

DRM_FOLDER = Path("/sys/class/drm")
_DISCRETE_VRAM_MIN_BYTES = 3 * 1024**3  # integrated GPUs usually reserve less


@dataclass(frozen=True, slots=True)
class ModelDevice:
    """Where llama.cpp runs. `problem` says why it does not start, or why it leaves a GPU unused."""

    placement: ModelPlacement
    is_usable: bool = True
    gpu: GpuDevice | None = None
    problem: str = ""
    fix: str = ""

    def device_text(self, model_bytes: int = 0) -> str:
        """Return the device on which a model of this size runs while no job needs the GPU."""
        if not self.is_usable:
            return "nothing"
        if self.gpu is None:
            return "CPU"
        fits = model_bytes <= self.gpu.total_bytes - MODEL_VRAM_HEADROOM_BYTES
        return f"{self.gpu.name} ({self.gpu.backend}){'' if fits else ' and CPU'}"

    def test_placement(self) -> ModelPlacement:
        """Return a placement for a test outside the node. It leaves a running job room to double its VRAM."""
        if self.gpu is None:
            return self.placement
        used_bytes = self.gpu.total_bytes - self.gpu.free_bytes
        vram_bytes = self.gpu.free_bytes - max(used_bytes, MODEL_VRAM_HEADROOM_BYTES)
        return replace(self.placement, vram_bytes=vram_bytes) if vram_bytes > 0 else replace(self.placement, gpu="")


async def find_model_device(plan: SlotPlan) -> ModelDevice:
    """Start llama.cpp in the sandbox, as a node with this plan would, and ask it for its GPUs."""
    on_cpu = ModelPlacement(plan.threads or default_threads())
    wants_gpu = plan.device != "cpu"
    gpu_fix = await trio.to_thread.run_sync(_gpu_build_fix) if wants_gpu else ""
    build = installed_llama_build()
    if build is None:
        problem = "llama.cpp is not installed, so this node cannot serve GGUF models or adapters"
        return ModelDevice(on_cpu, is_usable=False, problem=problem, fix=gpu_fix or extra_command("llama"))
    try:
        backend = await trio.to_thread.run_sync(LlamaInference, plan.sandbox)
        on_gpu = replace(on_cpu, gpu=ANY_GPU, disabled_layers=plan.disable_gpu_sandbox)
        gpus = await backend.devices(on_gpu if wants_gpu and backend.supports_gpu else on_cpu)
    except LocalError as error:
        return ModelDevice(on_cpu, is_usable=False, problem=error.message, fix=error.fix)
    except ExecutionFailed as error:
        problem = error.message
        fix = llama_library_fix(problem) or f"check the GPU's driver, or run {installer_command('--llama', 'cpu')}"
        return ModelDevice(on_cpu, is_usable=False, problem=problem, fix=fix)
    if gpus:
        return ModelDevice(on_gpu, gpu=gpus[0])
    if wants_gpu and backend.supports_gpu:
        problem = f"the {build} build of llama.cpp finds no GPU in the sandbox, so models run on the CPU"
        return ModelDevice(
            on_cpu, problem=problem, fix=f"check the GPU's driver, and run `{cyxnode_command('doctor')} --gpu`"
        )
    if gpu_fix:
        problem = "this machine has a GPU, but llama.cpp is the CPU build, so models run on the CPU"
        return ModelDevice(on_cpu, problem=problem, fix=gpu_fix)
    return ModelDevice(on_cpu)


def _gpu_build_fix() -> str:
    """Return how to install llama.cpp for this machine's GPU, or an empty string if it has none."""
    if gpus := find_nvidia_gpus():
        build, reason = choose_llama_build(gpus, installed_torch_build())
        return f"{reason}: {extra_command('llama')}" if build == "cpu" else installer_command("--llama", build)
    for path in DRM_FOLDER.glob("card*/device/mem_info_vram_total"):  # AMD's driver provides this file
        with suppress(OSError, ValueError):
            if int(path.read_text()) >= _DISCRETE_VRAM_MIN_BYTES:
                return installer_command("--llama", "vulkan")
    return ""
