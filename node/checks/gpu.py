"""Checks the GPU by starting a sandboxed worker on it, as `cyxnode run` would."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from ...common.commands import cyxnode_command
from ...executor.device.availability import find_gpu
from ...executor.sandbox.runner import open_runner
from ...protocol.errors import LocalError
from ..qualification import WITHOUT_KERNELS
from .checkup import CheckResult, success, warning


async def check_gpu() -> Sequence[CheckResult]:
    """Check that the device files, the driver, PyTorch and the sandbox work together."""
    try:
        if not await trio.to_thread.run_sync(find_gpu):
            return [success("no GPU was found: jobs run on the CPU")]
        async with open_runner(device="cuda", warm=0) as runner:
            description = runner.description
            slot = runner.slot
    except LocalError as error:
        return [warning(f"{error.message}; jobs would run on the CPU", error.fix)]
    gpu = description.get("gpu", description["device"])
    name = f"{gpu}, driver {description.get('driver', 'unknown')}, PyTorch {description['torch']}"
    results = [success(f"{name}: {slot.vram_mb} MB of VRAM are free, for {' and '.join(slot.precisions)}")]
    if fallback := description.get("kernel_fallback"):
        results.append(warning(f"{WITHOUT_KERNELS}: {fallback}", f"run `{cyxnode_command('doctor')} --gpu`"))
    return results
