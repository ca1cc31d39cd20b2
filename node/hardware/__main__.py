"""`python -m cyxnode.node.hardware throughput|compare|compare-plain DEVICE INSTRUCTIONS THREADS NAME...` prints JSON.

A node runs this as a child process, because it never imports torch itself. Only built-in models are run, never an
untrusted order.
"""

from __future__ import annotations

import json
import os
import sys
from typing import cast

from ...common.frame_stack import reserves_frames
from ...common.garbage import collecting_rarely
from ...executor.device.determinism import (
    CpuSettings,
    DeviceChoice,
    Instructions,
    choose_device,
    configure_environment,
    pin_torch,
)
from ...executor.limits import WORKER_NICENESS
from ...executor.sandbox.wire import NO_OWN_KERNELS
from ...protocol.ports.compute import ComputeMode
from ...protocol.precision import parse_precision


@reserves_frames
def main(task: str, device_choice: str, instructions: str, threads: str, *arguments: str) -> None:
    """Print a JSON object with one entry per name.

    For `throughput`, a name is a precision, and its value is MFLOP/s. For a comparison, a name is PRECISION:MODEL. Its
    value says why the device and the CPU disagree, and is empty if they agree.
    """
    os.nice(WORKER_NICENESS)
    configure_environment(arithmetic=CpuSettings(cast(Instructions, instructions)))
    with collecting_rarely():
        pin_torch()
        import torch

        from ...executor.kernels.registry import disable_kernels
        from .throughput import measure

    if NO_OWN_KERNELS in arguments:
        disable_kernels("they do not work on this GPU")
    torch.set_num_threads(int(threads))
    device = choose_device(cast(DeviceChoice, device_choice))
    names = [name for name in arguments if name != NO_OWN_KERNELS]
    if task == "throughput":
        print(json.dumps({name: measure(device, parse_precision(name)) for name in names}))
        return
    from ...executor.device.plain_kernels import kernels_of
    from .comparison import compare_with_cpu

    problems = dict.fromkeys(names, "")
    for name in names:
        precision, model = name.split(":")
        with kernels_of(ComputeMode.PLAIN if task == "compare-plain" else ComputeMode.TUNED):
            results = list(compare_with_cpu(device, parse_precision(precision), [model]))
        for result in results:
            if result.problem:
                problems[name] = f"{result.model} on {result.worker}, verified on {result.juror}: {result.problem}"
    print(json.dumps(problems))


if __name__ == "__main__":
    main(*sys.argv[1:])
