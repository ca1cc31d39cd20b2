"""The kernels of each device: compiled and self-tested once in a process, at first use.

Without them a device gives the same hashes and random numbers, computed on the host, and the same NF4 weights,
computed by several of PyTorch's kernels.
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch.utils._python_dispatch import _disable_current_modes

from .cuda import cuda_launcher
from .device import DeviceKernels
from .launcher import KernelError, Launcher
from .selftest import self_test

_LAUNCHERS: dict[str, Callable[[torch.device], Launcher]] = {"cuda": cuda_launcher}
_LOADED: dict[torch.device, DeviceKernels | str] = {}


def kernels_for(device: torch.device) -> DeviceKernels | None:
    """The device's kernels; None for the CPU, and where `fallback_reason` gives one."""
    found = _load(device)
    return found if isinstance(found, DeviceKernels) else None


def fallback_reason(device: torch.device) -> str | None:
    """Why an accelerator has to hash and generate random numbers on the host; None if it does not, and for the CPU."""
    found = _load(device)
    return found if isinstance(found, str) else None


def _load(device: torch.device) -> DeviceKernels | str | None:
    if device.type == "cpu":
        return None
    if device.type not in _LAUNCHERS:
        return f"there are no kernels for devices of type {device.type}"
    if device.index is None:
        device = torch.empty(0, device=device).device
    if device not in _LOADED:
        try:
            kernels = DeviceKernels(device, _LAUNCHERS[device.type](device))
            with _disable_current_modes():  # the first use may be a juror's, who perturbs all operands
                self_test(kernels)
            _LOADED[device] = kernels
        except KernelError as error:
            _LOADED[device] = str(error)
    return _LOADED[device]
