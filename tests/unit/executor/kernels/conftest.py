import pytest
import torch

from cyxnode.executor.kernels.device import DeviceKernels
from support.training.host_kernels import HostLauncher


@pytest.fixture
def launches():
    return []


@pytest.fixture
def kernels(launches):
    """The host build, on CPU tensors."""
    return DeviceKernels(torch.device("cpu"), HostLauncher(on_launch=launches.append))
