"""`python -m cyxnode.node.hardware throughput|compare DEVICE INSTRUCTIONS THREADS PRECISION...` prints JSON.

A node runs this as a child process, because it never imports torch itself. Only built-in models are run, never an
untrusted order.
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


def main(task: str, device_choice: str, instructions: str, threads: str, *precision_names: str) -> None:
    """Print a JSON object with one entry per precision.

    For `throughput`, the value is MFLOP/s. For `compare`, it says why the device and the CPU disagree, and is empty if
    they agree.
    """
    os.nice(WORKER_NICENESS)
    configure_environment(arithmetic=CpuSettings(cast(Instructions, instructions)))
    pin_torch()
    import torch

    torch.set_num_threads(int(threads))
    device = choose_device(cast(DeviceChoice, device_choice))
    precisions = [parse_precision(name) for name in precision_names]
    if task == "throughput":
        from .throughput import measure

        print(json.dumps({precision: measure(device, precision) for precision in precisions}))
        return
    from .comparison import compare_with_cpu

    problems = dict.fromkeys(precisions, "")
    for precision in precisions:
        for result in compare_with_cpu(device, precision):
            if result.problem:
                problems[precision] = f"{result.model} on {result.worker}, verified on {result.juror}: {result.problem}"
    print(json.dumps(problems))


if __name__ == "__main__":
    main(*sys.argv[1:])
