"""What a script that was written for a GPU finds in place of CUDA, FlashAttention and bitsandbytes' layers.

On a machine without a GPU, `.to("cuda")` keeps tensors on the CPU, except inside a custom loss or collator. A script
that stops because `torch.cuda.is_available()` is false runs again, and then finds a GPU named `cyxnode` with 24 GiB.
`flash_attention_2` and `device_map` are ignored.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator, Sequence
from functools import wraps
from types import SimpleNamespace
from typing import Any

import torch
from torch.overrides import TorchFunctionMode, _get_current_function_mode

from ...common.screen import print_notes
from ..capture.places import is_user_file

BITSANDBYTES_CLASS = "_cyxnode_bitsandbytes_class"  # The attribute that names the class a layer would have on a GPU.
# Scripts choose bf16 from compute capability 8 on. The real memory is checked when the job is priced.
_GPU = SimpleNamespace(name="cyxnode", major=8, minor=0, total_memory=24 * 2**30)
_DEVICE_ANSWERS = {
    "current_device": 0,
    "get_device_capability": (_GPU.major, _GPU.minor),
    "get_device_name": _GPU.name,
    "get_device_properties": _GPU,
    "mem_get_info": (_GPU.total_memory, _GPU.total_memory),
    "reset_peak_memory_stats": None,
    "set_device": None,
    "synchronize": None,
}
_PRESENCE_ANSWERS = {"is_available": True, "is_bf16_supported": True, "device_count": 1}


def cuda_substitutes(*, reports_gpu: bool) -> Iterator[tuple[str, Callable[..., Any]]]:
    """Yield replacements for the functions of `torch.cuda` that fail without a GPU, by name.

    With `reports_gpu`, those that look for a GPU find one. Libraries always get the real answers.
    """
    for name, answer in (_DEVICE_ANSWERS | _PRESENCE_ANSWERS if reports_gpu else _DEVICE_ANSWERS).items():
        yield name, _answering_user_code(getattr(torch.cuda, name), answer)


def _answering_user_code(function: Callable[..., Any], answer: object) -> Callable[..., Any]:
    @wraps(function)
    def substitute(*args: Any, **kwargs: Any) -> Any:
        return answer if is_user_file(sys._getframe(1).f_code.co_filename) else function(*args, **kwargs)

    return substitute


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

    def __exit__(self, *exception: Any) -> None:
        # PyTorch removes a mode while it handles a call, and a script may have been stopped within one.
        if _get_current_function_mode() is not None:  # type: ignore[no-untyped-call]
            super().__exit__(*exception)  # type: ignore[no-untyped-call]

    def _local(self, device: Any) -> Any:
        is_gpu = type(device) is int or (isinstance(device, str | torch.device) and str(device).startswith("cuda"))
        if is_gpu and not self._has_noted:
            self._has_noted = True
            print_notes(["this machine has no CUDA device, so the script's own computations use the CPU"])
        return "cpu" if is_gpu else device


def is_flash_attention(attention: object) -> bool:
    """Return whether an `attn_implementation` names FlashAttention, in any version or as a kernel on the hub."""
    return "flash" in str(attention)


def note_replaced_attention(attention: object) -> None:
    """Tell the user that FlashAttention is not used."""
    print_notes([f"{attention} is replaced by the model's default attention, for which nodes choose the kernel"])


def without_flash_attention(choose: Callable[..., str]) -> Callable[..., str]:
    """Wrap the method with which a model of transformers settles its attention, however that was requested."""

    @wraps(choose)
    def choose_default(model: Any, attn_implementation: str | None, *args: Any, **kwargs: Any) -> str:
        if is_flash_attention(attn_implementation):
            note_replaced_attention(attn_implementation)
            attn_implementation = None
        return choose(model, attn_implementation, *args, **kwargs)

    return choose_default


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
