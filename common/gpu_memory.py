"""Recognizes a full GPU without importing PyTorch."""

from __future__ import annotations

import re

# The allocator asks NVML while it words its out-of-memory error, and asserts if NVML refuses, as under MIG.
NVML_ASSERTION = re.compile(r"NVML_SUCCESS == .*CUDACachingAllocator\.cpp")


def lacks_gpu_memory(error: BaseException) -> bool:
    """Return whether PyTorch's allocator has refused an allocation. Use this instead of `torch.OutOfMemoryError`."""
    is_plain = any(kind.__name__ == "OutOfMemoryError" for kind in type(error).__mro__)
    return is_plain or (isinstance(error, RuntimeError) and NVML_ASSERTION.search(str(error)) is not None)
