"""A convolution has the same bits however much VRAM is free, or it fails: cuDNN never changes its engine."""

from __future__ import annotations

import pytest
import torch
from torch.nn import functional

import mock_cuda
from cyxnode.executor.device.failures import translate_torch_errors
from cyxnode.protocol.errors import DeviceFailed

pytestmark = pytest.mark.gpu
WORKSPACE_BYTES = 256 * 10**6


def leave_free(count):
    torch.cuda.empty_cache()
    mock_cuda.configure(taken_bytes=mock_cuda.settings().vram_bytes - mock_cuda.used_bytes() - count)


@pytest.mark.parametrize(("backward", "side"), [(False, 37), (True, 41)])  # PyTorch remembers an engine for each shape
def test_a_workspace_that_does_not_fit_is_a_failure_of_the_device(device, backward, side):
    mock_cuda.configure(convolution_workspace_bytes=WORKSPACE_BYTES)
    x = torch.ones(1, 2, side, side, device=device, requires_grad=True)
    weight = torch.ones(2, 2, 3, 3, device=device)
    total = functional.conv2d(x, weight).sum() if backward else None

    def compute():
        return torch.autograd.grad(total, x, retain_graph=True) if backward else functional.conv2d(x, weight)

    leave_free(WORKSPACE_BYTES // 2)
    with pytest.raises(DeviceFailed, match=r"out of memory: CUDA cannot allocate 25\d MB"), translate_torch_errors():
        compute()
    leave_free(2 * WORKSPACE_BYTES)
    compute()
    assert mock_cuda.take_counts().libraries == {"cuDNN engine 0": 1 + backward}
