"""Placeholders that download their values when a script first uses them, and then become ordinary tensors.

A script may generate text, resize embeddings or merge an adapter, before or after training. One that does none of that
never downloads its frozen weights.

A quantized script downloads a weight's file only when it trains or uses that weight. A custom loss or hook, images, or
an adapter other than LoRA needs all of them.

Plain placeholders would break a script that evaluates after the job is paid, and running it again with real weights
would repeat its side effects. A model that is not quantized is loaded and uploaded, so that it also trains on providers
that cannot reach the hub.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from copy import deepcopy
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves

from ..capture.placeholders import LINK, NeedsWeights, Placeholder, QuantizedSource, read_values

_CASTS = frozenset({"to", "float", "bfloat16", "half", "cpu"})
_READS_MEMORY = frozenset({"data_ptr", "untyped_storage", "storage", "numpy", "tolist", "__array__"})


class DeferredWeight(Placeholder):
    """A placeholder that loads itself. Its `aliases`, such as `weight.data`, get the same memory at the same time."""

    aliases: list[DeferredWeight]

    @classmethod
    def __torch_function__(cls, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:  # type: ignore[override]
        name = getattr(func, "__name__", "")
        kwargs = kwargs or {}
        with torch._C.DisableTorchFunctionSubclass():
            if name not in _READS_MEMORY:
                with suppress(NeedsWeights):
                    result = func(*args, **kwargs)
                    if type(result) is not Placeholder:
                        return result
                    if name == "detach":
                        return defer(result, args[0].aliases)
                    if name in _CASTS and not result.requires_grad:
                        return defer(result, [])
                    del result  # Its autograd graph refers to the tensors that are about to be replaced.
            load_deferred(tree_leaves((args, kwargs)))
            return func(*args, **kwargs)

    @property
    def data(self) -> Tensor:
        """The detached tensor. Assigning anything but a cast of it loads the weight."""
        return self.detach()

    @data.setter
    def data(self, value: Tensor) -> None:
        if isinstance(value, DeferredWeight) and value.source is self.source:
            self.aliases[:] = [alias for alias in self.aliases if alias is not self]
            defer(self, value.aliases)
        else:
            load_deferred([self, value])
        Tensor.data.__set__(self, value)  # type: ignore[attr-defined]

    def __deepcopy__(self, memo: Any) -> Any:
        load_deferred([self])
        return deepcopy(self, memo)

    def __reduce_ex__(self, protocol: Any) -> Any:
        load_deferred([self])
        return self.__reduce_ex__(protocol)


def defer(placeholder: Any, aliases: list[DeferredWeight]) -> Any:
    """Turn a placeholder into a `DeferredWeight` in place, add it to `aliases`, and return it."""
    placeholder.__class__ = DeferredWeight
    placeholder.aliases = aliases
    aliases.append(placeholder)
    return placeholder


def has_deferred_weights(model: object) -> bool:
    """Return whether `model` is a module with weights that could still be loaded."""
    return isinstance(model, nn.Module) and any(isinstance(weight, DeferredWeight) for weight in model.parameters())


def load_deferred(values: Iterable[object]) -> None:
    """Load each `DeferredWeight` among `values` in place. Raises LocalError or TransientError."""
    for weight in values:
        if isinstance(weight, DeferredWeight):
            with torch.inference_mode(False):
                loaded = read_values(weight.source, cached=True).to(weight.dtype, copy=True)
                for alias in weight.aliases:
                    _become(alias, loaded)


def _become(weight: Any, values: Tensor) -> None:
    """Make `weight` an ordinary tensor, keeping its identity, which modules and optimizers rely on."""
    attributes = vars(weight)
    is_parameter = attributes.pop("_is_param", False)
    replacement = nn.Parameter(values, weight.requires_grad) if is_parameter else values.detach()
    source = attributes.pop("source")
    del attributes["aliases"], attributes["stored"]
    is_linkable = isinstance(source, QuantizedSource) or (source.parts[0] is source and not source.file.local_path)
    if is_parameter and is_linkable:  # Nodes still get the stored bytes, unless the script changes the values.
        attributes[LINK] = source
    hooks = weight._backward_hooks
    weight.__class__ = type(replacement)
    torch._C._swap_tensor_impl(weight, replacement)
    if hooks:
        weight._backward_hooks = hooks
