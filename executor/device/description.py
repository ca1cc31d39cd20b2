"""Describes everything that affects bitwise results: torch build, CPU or GPU, driver, libraries and threads."""

from __future__ import annotations

import os
import platform
from collections.abc import Mapping
from hashlib import sha256
from pathlib import Path

import torch

from .determinism import (
    BIT_VARIABLES,
    INSTRUCTIONS,
    CpuSettings,
    Instructions,
    supported_instructions,
    uses_onednn_linear,
)
from .gpus import driver_version

CPU = torch.device("cpu")


def describe(device: torch.device) -> dict[str, str]:
    """Return the description of `device` from which its hardware fingerprint is computed."""
    description = {
        "torch": str(torch.__version__),
        "torch_build": _build_digest(torch.__config__.show()),
        "machine": platform.machine(),
        "threads": str(torch.get_num_threads()),
        "flags": _flags(device.type, os.environ),
        "compute": device.type,
    }
    description |= {name.lower(): os.environ.get(name, "") for name in BIT_VARIABLES}
    description |= _describe_cuda(device) if device.type == "cuda" else _describe_cpu()
    return description


def describe_instruction_sets(description: dict[str, str]) -> dict[Instructions, dict[str, str]]:
    """Return what `description` would be in a process with each instruction set that this CPU runs."""
    build = torch.__config__.show()
    capability = torch.backends.cpu.get_cpu_capability()
    descriptions = {}
    for name in supported_instructions():
        environment = CpuSettings(name).environment
        changes = {variable.lower(): environment[variable] for variable in BIT_VARIABLES}
        changes["flags"] = _flags(description["compute"], environment)
        if capability.lower() in INSTRUCTIONS and platform.machine() == "x86_64":
            changes["cpu_isa"] = isa = environment["ATEN_CPU_CAPABILITY"].upper()
            changes["torch_build"] = _build_digest(build.replace(f"usage: {capability}", f"usage: {isa}"))
        descriptions[name] = {key: changes.get(key, value) for key, value in description.items()}
    return descriptions


def _flags(device_type: str, environment: Mapping[str, str]) -> str:
    has_onednn_linear = device_type == "cpu" and uses_onednn_linear(environment)
    return "deterministic,float32=highest" + (",linear=onednn" if has_onednn_linear else "")


def _build_digest(build: str) -> str:
    return sha256(build.encode()).hexdigest()[:16]


def _describe_cpu() -> dict[str, str]:
    return {"cpu_vendor": _cpu_vendor(), "cpu_isa": torch.backends.cpu.get_cpu_capability()}


def _cpu_vendor() -> str:
    try:
        with Path("/proc/cpuinfo").open() as lines:
            for line in lines:
                if line.startswith(("vendor_id", "CPU implementer")):
                    return line.partition(":")[2].strip()
    except OSError:
        pass
    return platform.processor() or "unknown"


def _describe_cuda(device: torch.device) -> dict[str, str]:
    major, minor = torch.cuda.get_device_capability(device)
    return {
        "gpu": torch.cuda.get_device_name(device),
        "gpu_capability": f"{major}.{minor}",
        "driver": driver_version(),
        "cuda": str(torch.version.cuda),
        "cudnn": str(torch.backends.cudnn.version()),  # type: ignore[no-untyped-call]
    }
