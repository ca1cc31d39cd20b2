"""The check of `cyxnode doctor --gpu` that runs a small PyTorch script in the sandbox of script jobs."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import trio

from ....node.hardware.checks import Outcome
from ....node.hardware.extension import GpuChecks, NamedCheck
from ....protocol.order import ScriptOrder
from ....protocol.slots import DeviceSlot
from ....protocol.units import JobId
from ..ports import ScriptLaunch
from ..sandbox.sandbox import BubblewrapScripts
from ..sandbox.settings import SandboxSettings

TIME_LIMIT_S = 900
LOG_TAIL_BYTES = 4_096
SCRIPT = """
import sys, torch
torch.autograd.set_multithreading_enabled(False)  # Its GPU thread can abort a process that exits right after backward.
device = torch.device(sys.argv[1])
weights = torch.ones(8, 8, device=device, requires_grad=True)
(weights @ weights).sum().backward()
if not weights.grad.cpu().equal(torch.full((8, 8), 16.0)):
    sys.exit("the gradient of a matrix product is wrong")
name = torch.cuda.get_device_name(device) if device.type == "cuda" else "the CPU"
print(f"a script with PyTorch {torch.__version__} computed a gradient on {name}")
"""


class ScriptGpuChecks(GpuChecks):
    def on_slot(self, slot: DeviceSlot) -> Iterator[NamedCheck]:
        yield "sandbox of script jobs", check_script(slot)


async def check_script(slot: DeviceSlot) -> Outcome:
    """Run the script on a slot as a member's job would run, but without any host to reach."""
    with tempfile.TemporaryDirectory(prefix="cyxnode-script-") as folder:
        sandbox = BubblewrapScripts(Path(folder), lambda: SandboxSettings(hosts=()))
        if sandbox.obstacle:
            return None, f"not run: {sandbox.obstacle}"
        job = JobId(bytes(32))
        command = ("python", "-c", SCRIPT, slot.kind)
        order = ScriptOrder(runs="command", command=command, manifest="", contents=(), secret=bytes(32))
        launch = ScriptLaunch(
            job=job, home=bytes(32), order=order, slots=(slot,), time_limit_s=TIME_LIMIT_S, restarts=0
        )
        script_exit = await sandbox.run(launch, trio.sleep_forever)
        log = sandbox.read_log(job, max(0, sandbox.log_bytes(job) - LOG_TAIL_BYTES), LOG_TAIL_BYTES)
    last_line = log.decode(errors="replace").strip().rpartition("\n")[2]
    return script_exit.has_succeeded, ": ".join(filter(None, (script_exit.failure, last_line)))
