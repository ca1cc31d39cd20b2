"""Checks where language models would run, by starting llama.cpp in the sandbox."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

from ....executor.limits import WORKER_START_TIMEOUT_S
from ....node.checks.checkup import Check, CheckResult, success, warning
from ....node.checks.extension import DoctorChecks
from ....node.hardware.configured import configured_plan
from ....protocol.limits.shared import MICRO
from .model_device import find_model_device


class ModelChecks(DoctorChecks):
    def checks(self, folder: Path) -> Mapping[str, Sequence[Check]]:
        return {"gpu": (Check("models", lambda: check_models(folder.parent, folder.name), WORKER_START_TIMEOUT_S),)}


async def check_models(home: Path, name: str) -> Sequence[CheckResult]:
    """Report the device on which this identity's node would run GGUF models and adapters."""
    device = await find_model_device(configured_plan(home, name))
    if device.problem:
        return [warning(device.problem, device.fix)]
    if device.gpu is None:
        threads = device.placement.threads
        return [success(f"llama.cpp runs models on the CPU, with {threads} thread{'s' * (threads != 1)}")]
    memory = f"{device.gpu.free_bytes // MICRO} of {device.gpu.total_bytes // MICRO} MB of VRAM are free"
    return [success(f"llama.cpp runs models on {device.device_text()}: {memory}")]
