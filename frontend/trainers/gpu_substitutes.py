"""What a script that was written for a GPU finds in place of CUDA and of bitsandbytes' layers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
from torch.overrides import TorchFunctionMode

from ...common.screen import print_notes

BITSANDBYTES_CLASS = "_cyxnode_bitsandbytes_class"  # The attribute that names the class a layer would have on a GPU.
BF16_CAPABILITY = (8, 0)  # Scripts choose bf16 from this compute capability on, and nodes train in bf16.


class CpuForCuda(TorchFunctionMode):
    """Keeps tensors on the CPU when a script sends them to a GPU, and says so once."""

    _has_noted = False

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        if func is torch.Tensor.cuda:
            return args[0].to(self._local("cuda"))
        if func is torch.Tensor.to and len(args) > 1:
            args = (args[0], self._local(args[1]), *args[2:])
        if "device" in kwargs:
            kwargs = kwargs | {"device": self._local(kwargs["device"])}
        return func(*args, **kwargs)

    def _local(self, device: Any) -> Any:
        is_gpu = type(device) is int or (isinstance(device, str | torch.device) and str(device).startswith("cuda"))
        if is_gpu and not self._has_noted:
            self._has_noted = True
            print_notes(["this machine has no CUDA device, so the script's own computations use the CPU"])
        return "cpu" if is_gpu else device


def matching_marked_layers(layer_class: type) -> type:
    """Return a subclass of a bitsandbytes layer for which `isinstance` also accepts the layers that replace it.

    Many QLoRA scripts find their adapter's target modules that way.
    """

    class Matching(type):
        def __instancecheck__(cls, layer: object) -> bool:
            if cls is not subclass:
                return super().__instancecheck__(layer)
            return isinstance(layer, layer_class) or getattr(layer, BITSANDBYTES_CLASS, "") == layer_class.__name__

    subclass = Matching(layer_class.__name__, (layer_class,), {})
    return subclass
