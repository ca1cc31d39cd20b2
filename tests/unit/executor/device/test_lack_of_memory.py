"""An assertion of the allocator about NVML counts as a lack of GPU memory."""

from unittest.mock import Mock

import pytest
import torch

from cyxnode.common.gpu_memory import lacks_gpu_memory
from cyxnode.executor.device.failures import device_failure, reports_no_memory
from cyxnode.executor.program.gpu_gaps import with_cpu_fallback

PLACE = 'INTERNAL ASSERT FAILED at "/pytorch/c10/cuda/CUDACachingAllocator.cpp":1377, please report a bug to PyTorch.'


@pytest.mark.parametrize(
    "error",
    [
        torch.OutOfMemoryError("CUDA out of memory."),
        RuntimeError(f"NVML_SUCCESS == DriverAPI::get()->nvmlInit_v2_() {PLACE}"),
        RuntimeError(f"NVML_SUCCESS == r {PLACE}"),
    ],
)
def test_a_full_gpu_is_recognized_everywhere(error):
    assert lacks_gpu_memory(error) and device_failure(error).is_out_of_memory and reports_no_memory(repr(error))
    with pytest.raises(RuntimeError):
        with_cpu_fallback(Mock(side_effect=[error, torch.ones(1)]), torch.device("cpu"))()


@pytest.mark.parametrize("text", [f"!block->allocated {PLACE}", "NVML_SUCCESS == r at PeerToPeerAccess.cpp:83"])
def test_other_assertions_are_not(text):
    assert not lacks_gpu_memory(RuntimeError(text)) and not reports_no_memory(text)
