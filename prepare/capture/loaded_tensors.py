"""Notes the tensors that a job file reads from files, which each later run of it will read again.

They are recognized by content, since the file may copy, cast or change them afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import wraps
from typing import Any

import safetensors.torch
import torch
from blake3 import blake3
from torch import Tensor, nn

from ..attributes import temporary_attributes

LOADED = "_is_hf_initialized"  # the attribute by which transformers marks a parameter that came from a checkpoint
_NESTING_MAX = 3  # A checkpoint may keep its state dict under a key.
_PIECE_SIZE = 1 << 22  # The number of values that are converted at once.
_CURRENT = ContextVar["LoadedTensors | None"]("loaded_tensors", default=None)


class LoadedTensors:
    """The tensors that were read during `recording`, as a container."""

    def __init__(self) -> None:
        self._digests = set[bytes]()
        self.has_saved = False
        """Whether the file has saved weights. What it reads afterwards may be its own random ones."""

    def __contains__(self, tensor: Tensor) -> bool:
        return bool(self._digests) and _is_plain(tensor) and _digest(tensor) in self._digests

    @contextmanager
    def recording(self) -> Iterator[None]:
        """Watch `torch.load` and safetensors' `load_file`. `intercepting` adds `from_pretrained`."""
        with ExitStack() as stack:
            stack.callback(_CURRENT.reset, _CURRENT.set(self))
            for module, load, save in ((torch, "load", "save"), (safetensors.torch, "load_file", "save_file")):
                wrappers = {load: noting_load(getattr(module, load)), save: noting_save(getattr(module, save))}
                stack.enter_context(temporary_attributes([module], **wrappers))
            yield

    def add(self, value: object, depth: int = 0) -> None:
        """Note a tensor, or those of a module or a checkpoint."""
        if isinstance(value, nn.Module):
            value = value.state_dict()
        if isinstance(value, Tensor) and _is_plain(value):
            self._digests.add(_digest(value))
        elif isinstance(value, Mapping) and depth < _NESTING_MAX:
            for item in value.values():
                self.add(item, depth + 1)


def noting_load(load: Callable[..., Any], tensors_in: Callable[[Any], object] | None = None) -> Callable[..., Any]:
    """Wrap a function that reads tensors. `tensors_in` selects those of its result that came from the file."""

    @wraps(load)
    def load_and_note(*args: Any, **options: Any) -> Any:
        result = load(*args, **options)
        if (loaded := _CURRENT.get()) is not None and not loaded.has_saved:
            loaded.add(result if tensors_in is None else tensors_in(result))
        return result

    return load_and_note


def noting_save(save: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function that writes tensors."""

    @wraps(save)
    def note_and_save(*args: Any, **options: Any) -> Any:
        if (loaded := _CURRENT.get()) is not None:
            loaded.has_saved = True
        return save(*args, **options)

    return note_and_save


def checkpoint_tensors(result: Any) -> dict[str, Tensor]:
    """Return the tensors of a result of `from_pretrained`, without the new ones that its checkpoint lacks."""
    model = result[0] if isinstance(result, tuple) else result
    return {name: tensor for name, tensor in model.state_dict(keep_vars=True).items() if hasattr(tensor, LOADED)}


def _is_plain(tensor: Tensor) -> bool:
    is_dense = tensor.layout == torch.strided and not (tensor.is_meta or tensor.is_quantized or tensor.is_nested)
    return type(tensor) in (Tensor, nn.Parameter) and is_dense


def _digest(tensor: Tensor) -> bytes:
    """Hash a tensor. Floats are rounded to bf16, so that a cast between that and float32 keeps the hash."""
    hasher = blake3()
    for piece in torch.split(tensor.detach().flatten(), _PIECE_SIZE):
        values = piece.bfloat16() if piece.is_floating_point() else piece.resolve_conj()
        hasher.update(values.cpu().clone(memory_format=torch.contiguous_format).view(torch.uint8).numpy().data)
    return hasher.digest(16)
