"""Keeps activations in RAM between the forward and the backward pass.

Whole storages are copied, so a tensor returns with its strides and alignment, and kernels give the same bits. The
copies block and use pageable memory: the sandbox's RAM limit does not count pinned memory, and WSL2 allows little.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from weakref import WeakKeyDictionary

import torch
from torch import Tensor, UntypedStorage
from torch.utils._python_dispatch import _disable_current_modes


@dataclass(frozen=True, slots=True)
class HostActivation:
    """The bytes of a tensor's storage in RAM, and how the tensor views them."""

    data: Tensor
    device: torch.device
    dtype: torch.dtype
    view: tuple[int, torch.Size, tuple[int, ...]]  # offset, shape and strides
    requires_grad: bool


class HostActivations:
    """Copies the activations of one pass to RAM. A storage that many layers read, such as a mask, is copied once."""

    def __init__(self) -> None:
        self._copies = WeakKeyDictionary[UntypedStorage, dict[int, Tensor]]()  # by the tensor's version

    def download(self, tensor: Tensor) -> HostActivation:
        storage = tensor.untyped_storage()
        copies = self._copies.setdefault(storage, {})
        if tensor._version not in copies:
            with _disable_current_modes():  # A juror's perturbation must not reach a copy.
                data = torch.empty(0, dtype=torch.uint8, device=tensor.device).set_(storage)
                copies[tensor._version] = data.to("cpu", copy=True)
        view = int(tensor.storage_offset()), tensor.shape, tensor.stride()
        return HostActivation(copies[tensor._version], tensor.device, tensor.dtype, view, tensor.requires_grad)


def can_download(value: object) -> bool:
    """Return whether `value` is a tensor that its storage and strides describe completely."""
    return isinstance(value, Tensor) and not (value.is_conj() or value.is_neg())


def upload(activations: Mapping[int, HostActivation]) -> dict[int, Tensor]:
    """Return the tensors on their device. Those that shared a storage share one again."""
    storages: dict[int, UntypedStorage] = {}
    tensors = {}
    with _disable_current_modes():
        for slot, activation in activations.items():
            key = id(activation.data)
            if key not in storages:
                storages[key] = activation.data.to(activation.device, copy=True).untyped_storage()
            tensor = torch.empty(0, dtype=activation.dtype, device=activation.device)
            tensors[slot] = tensor.set_(storages[key], *activation.view).requires_grad_(activation.requires_grad)
    return tensors
