"""Whose failure an exception from torch is: this node's (DeviceFailed) or the order's (OrderAtFault).

A juror rejects a claim whose step "nobody can do", so a wrong OrderAtFault costs a worker its deposit, while a wrong
DeviceFailed costs one verdict. Hence only a CPU can establish that an order is at fault. A GPU reports an order's bad
index as a device-side assert, some calls later, which looks like any other broken kernel and leaves the process unable
to use the GPU. Whoever needs to know repeats the step on the CPU.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ...protocol.causes import headline_of
from ...protocol.errors import DeviceFailed, ExecutionFailed, OrderAtFault

if TYPE_CHECKING:
    import torch

OUT_OF_MEMORY = "out of memory"  # begins the message of such a DeviceFailed
_NO_MEMORY = re.compile(r"allocate|out of memory|bad_alloc|ALLOC_FAILED")
_LIBRARY = re.compile(
    r"\b(CUDA|HIP|NCCL|NVRTC|NVML|cuDNN|cuFFT)\b|\b(CUDA|CUBLAS|CUDNN|CUFFT|CUSOLVER|CUSPARSE|NVRTC)_[A-Z]"
    r"|NVIDIA driver|deterministic implementation|could not (create|execute) a primitive$"
    r"|Resource temporarily unavailable"
)
"""Messages of drivers and libraries. oneDNN cannot "create a primitive" when it has no memory for its code."""
_DEVICE_ERRORS = (
    "OutOfMemoryError",
    "AcceleratorError",
    "CudaError",
    "DeferredCudaCallError",
    "DistError",
    "KernelError",
)
"""Classes by name, since the node's own process never imports torch."""


def device_failure(error: BaseException) -> DeviceFailed | None:
    """The error as a failure of the machine, if its type or its message shows that it is one."""
    line = str(error).partition("\n")[0]
    classes = {kind.__name__ for kind in type(error).__mro__}
    if classes & {"MemoryError", "OutOfMemoryError"} or _NO_MEMORY.search(line):
        return DeviceFailed(f"{OUT_OF_MEMORY}: {headline_of(error)}" if line else OUT_OF_MEMORY)
    if classes.intersection(_DEVICE_ERRORS) or _LIBRARY.search(line):
        return DeviceFailed(f"the device failed: {headline_of(error)}")
    return None


def at_fault(error: Exception, what: str, device: torch.device) -> OrderAtFault | DeviceFailed:
    """The error to raise because torch refused to compute `what` on `device`."""
    if (failure := device_failure(error)) is not None:
        return failure
    if device.type != "cpu":
        return DeviceFailed(f"{what} failed on {device}: {headline_of(error)}")
    return OrderAtFault(f"{what} cannot be computed: {headline_of(error)}")


@contextmanager
def failures_named() -> Iterator[None]:
    """Turns what torch raises anywhere else into one line. A GPU may report a failure at any later call."""
    try:
        yield
    except (MemoryError, RuntimeError) as error:
        raise device_failure(error) or ExecutionFailed(f"the computation failed: {headline_of(error)}") from None
