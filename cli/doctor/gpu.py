"""What `cyxnode doctor` asks of the GPU: it starts a sandboxed worker on it, as `cyxnode run` would."""

from __future__ import annotations

from collections.abc import Sequence

import trio

from ...executor.device.availability import find_gpu
from ...executor.worker.runner import open_runner
from ...node.qualification import WITHOUT_KERNELS
from ...protocol.errors import LocalError
from .checkup import CheckResult, fine, warning


async def check_gpu() -> Sequence[CheckResult]:
    """Whether device files, driver, PyTorch and sandbox fit together."""
    try:
        if not await trio.to_thread.run_sync(find_gpu):
            return [fine("no GPU was found: jobs run on the CPU")]
        async with open_runner(device="cuda", warm=0) as runner:
            about = runner.description
            slot = runner.slot
    except LocalError as error:
        return [warning(f"{error.message}; jobs would run on the CPU", error.fix)]
    name = f"{about.get('gpu', about['device'])}, driver {about.get('driver', 'unknown')}, PyTorch {about['torch']}"
    found = [fine(f"{name}: {slot.vram_mb} MB of VRAM are free, for {' and '.join(slot.precisions)}")]
    if fallback := about.get("kernel_fallback"):
        found.append(warning(f"{WITHOUT_KERNELS}: {fallback}", "run `cyxnode doctor --gpu`"))
    return found
