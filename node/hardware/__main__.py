"""`python -m cyxnode.node.hardware throughput|compare DEVICE INSTRUCTIONS THREADS PRECISION...` prints JSON.

A node runs it as a process of its own, since it never loads torch itself. No order of a stranger comes near it.
"""

from __future__ import annotations

import json
import os
import sys
from typing import cast

from ...executor.device.determinism import (
    CpuSettings,
    DeviceChoice,
    Instructions,
    choose_device,
    configure_environment,
    pin_torch,
)
from ...executor.limits import WORKER_NICENESS
from ...protocol.precision import parse_precision


def main(task: str, wanted: str, instructions: str, threads: str, *names: str) -> None:
    """By precision: MFLOP per second, or why the device and the CPU disagree (empty if they agree)."""
    os.nice(WORKER_NICENESS)
    configure_environment(arithmetic=CpuSettings(cast(Instructions, instructions)))
    pin_torch()
    import torch

    torch.set_num_threads(int(threads))
    device = choose_device(cast(DeviceChoice, wanted))
    precisions = [parse_precision(name) for name in names]
    if task == "throughput":
        from .throughput import measure

        print(json.dumps({precision: measure(device, precision) for precision in precisions}))
        return
    from .comparison import compare_with_cpu

    problems = dict.fromkeys(precisions, "")
    for one in (one for precision in precisions for one in compare_with_cpu(device, precision) if one.problem):
        problems[one.precision] = f"{one.model} on {one.worker}, verified on {one.juror}: {one.problem}"
    print(json.dumps(problems))


if __name__ == "__main__":
    main(*sys.argv[1:])
