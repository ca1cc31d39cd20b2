"""Attributes an exception from torch to this node (DeviceFailed) or to the order (OrderAtFault).

Jurors reject a claim that wrongly blames the order, so a wrong OrderAtFault costs a worker its deposit, while a wrong
DeviceFailed costs only one verdict. Therefore only a CPU may blame the order. A GPU reports an invalid index as a
delayed device-side assert, which looks like any other kernel failure and makes the GPU unusable for the process. To
find the cause, repeat the step on the CPU.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from ...common.disk_space import is_disk_full
from ...common.gpu_memory import NVML_ASSERTION, lacks_gpu_memory
from ...common.panics import panics_as_errors
from ...protocol.causes import headline_of
from ...protocol.errors import DeviceFailed, DiskFull, ExecutionFailed, OrderAtFault, with_fix

if TYPE_CHECKING:
    import torch

# cuDNN opens its engines by file name. PyTorch's wheel of cuDNN 9.20 lacks libcudnn_engines_tensor_ir.so, so the loader
# takes that file from any newer cuDNN of the system: https://github.com/pytorch/pytorch/issues/188892
CUDNN_MISMATCH = "CUDNN_STATUS_SUBLIBRARY_VERSION_MISMATCH"
MIXED_CUDNN = f"PyTorch's cuDNN is mixed with another version on this machine ({CUDNN_MISMATCH})"
MIXED_CUDNN_FIX = "uninstall the system's cuDNN, or take its folder out of LD_LIBRARY_PATH and ld.so.conf"
_NO_MEMORY = re.compile(r"allocate|out of memory|bad_alloc|ALLOC_FAILED")
_LIBRARY = re.compile(
    r"\b(CUDA|HIP|NCCL|NVRTC|NVML|cuDNN|cuFFT)\b|\b(CUDA|CUBLAS|CUDNN|CUFFT|CUSOLVER|CUSPARSE|NVRTC)_[A-Z]"
    r"|NVIDIA driver|deterministic implementation|could not (create|execute) a primitive$"
    r"|Resource temporarily unavailable"
)
"""Messages of drivers and libraries. oneDNN cannot "create a primitive" when it has no memory for its code."""
_DEVICE_ERRORS = (
    "AcceleratorError",
    "CudaError",
    "DeferredCudaCallError",
    "DistError",
    "KernelError",
)
"""The names of device exceptions. They are matched by name, because the node's process never imports torch."""


class UnexplainedFailure(ExecutionFailed):
    """A worker process hung, exited or raised an unknown error. On a GPU, a plainer mode may avoid that."""

    process_exit_code: int | None = None


class AllocationFailed(DeviceFailed):
    """This process has run out of memory. An error from another process has only `is_out_of_memory`."""

    def __init__(self, message: str) -> None:
        super().__init__(message, is_out_of_memory=True)


def reports_no_memory(library_message: str) -> bool:
    """Return whether a message of PyTorch, CUDA or another library reports a failed allocation."""
    is_plain = "out of memory" in library_message or "OutOfMemoryError" in library_message
    return is_plain or NVML_ASSERTION.search(library_message) is not None


def write_failure(message: str, error: OSError) -> DiskFull | ExecutionFailed:
    """Return the error for a failed write to the disk."""
    kind = DiskFull if is_disk_full(error) else ExecutionFailed
    return kind(f"{message}: {error.strerror or error}")


def device_failure(error: BaseException) -> DeviceFailed | None:
    """Return a DeviceFailed if the error's type or message shows a failure of the machine, and otherwise None."""
    line = str(error).partition("\n")[0]
    classes = {kind.__name__ for kind in type(error).__mro__}
    if "MemoryError" in classes or lacks_gpu_memory(error) or _NO_MEMORY.search(line):
        return AllocationFailed(f"out of memory: {headline_of(error)}" if line else "out of memory")
    if CUDNN_MISMATCH in str(error):
        return DeviceFailed(with_fix(f"the device failed: {MIXED_CUDNN}", MIXED_CUDNN_FIX))
    if classes.intersection(_DEVICE_ERRORS) or _LIBRARY.search(line):
        return DeviceFailed(f"the device failed: {headline_of(error)}")
    return None


def classify_error(error: Exception, subject: str, device: torch.device) -> OrderAtFault | DeviceFailed:
    """Classify an error that torch raised on `device`. `subject` describes the computation, such as "step 3"."""
    if (failure := device_failure(error)) is not None:
        return failure
    if device.type != "cpu":
        return DeviceFailed(f"{subject} failed on {device}: {headline_of(error)}")
    return OrderAtFault(f"{subject} cannot be computed: {headline_of(error)}")


@contextmanager
def translate_torch_errors() -> Iterator[None]:
    """Convert torch's errors in this block to one-line errors of ours. A GPU may report a failure at any call."""
    try:
        with panics_as_errors():
            yield
    except (MemoryError, RuntimeError) as error:
        raise device_failure(error) or UnexplainedFailure(f"the computation failed: {headline_of(error)}") from None
