"""Finds the equal layers of a language model, so that capture has to run and trace only a few of them.

Leaving layers out is safe only if the code around them treats all alike, which no graph of the remaining ones can show.
So it is limited to families of transformers for which the tests compare the result with a full capture.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from types import MethodType
from typing import Any

from torch import Tensor, nn
from torch.func import functional_call

from ...executor.families import FAMILIES
from ...executor.program.document import decode_document, encode_document
from ...protocol.errors import LocalError
from .capture import CapturedTraining
from .holding import tensor_identity
from .repetition import LayersDiffer, Repetition, repeat_layers

_REPEATING_TYPES = frozenset(family.model_type for family in FAMILIES if family.repeats_layers)
_LIBRARIES = ("torch.", "transformers.", "peft.", f"{__name__.partition('.')[0]}.")


@dataclass(frozen=True, slots=True)
class _EqualLayers:
    layers: nn.ModuleList
    repetition: Repetition


def capture_with_few_layers(model: nn.Module, capture: Callable[[], CapturedTraining]) -> CapturedTraining:
    """Capture the whole model, by calling `capture` on a shortened model where that yields the same graph.

    The captured loss must not depend on the number of layers, or read a particular one. Raises LocalError.
    """
    if equal_layers := _find_equal_layers(model):
        with suppress(LayersDiffer, LocalError):  # the full capture reports an error with the layers' true names
            with _shortened(equal_layers):
                captured = capture()
            return _for_whole_model(captured, equal_layers)
    return capture()


@contextmanager
def few_layers(model: nn.Module) -> Iterator[None]:
    """Temporarily remove most of the model's identical layers, for a forward pass that does not depend on them."""
    if equal_layers := _find_equal_layers(model):
        with _shortened(equal_layers):
            yield
    else:
        yield


def has_equal_layers(model: nn.Module) -> bool:
    """Return whether `capture_with_few_layers` would try to leave out layers."""
    return _find_equal_layers(model) is not None


@contextmanager
def repeated_layers(model: nn.Module) -> Iterator[None]:
    """Make one forward pass compute what the expanded graph would, so that it can be compared with the model's own.

    The shortened model runs. After its first block, that block runs again with the weights of each omitted one.
    """
    if (equal_layers := _find_equal_layers(model)) is None:
        yield
        return
    size = equal_layers.repetition.block_layers
    layers = list(equal_layers.layers)
    omitted_layers = layers[2 * size : (2 + equal_layers.repetition.omitted_blocks) * size]
    calls = list[Any]()

    def record_and_repeat(layer: nn.Module, args: Any, kwargs: Any, hidden_states: Any) -> Any:
        calls.append((layer, args[1:], kwargs))
        for index, omitted_layer in enumerate(omitted_layers if len(calls) == size else ()):
            template, other_args, keywords = calls[index % size]
            tensors = dict([*omitted_layer.named_parameters(), *omitted_layer.named_buffers()])
            hidden_states = functional_call(template, tensors, (hidden_states, *other_args), keywords)
        return hidden_states

    with _shortened(equal_layers), ExitStack() as hooks:
        for layer in layers[size : 2 * size]:
            hooks.enter_context(layer.register_forward_hook(record_and_repeat, with_kwargs=True))
        yield


@contextmanager
def _shortened(equal_layers: _EqualLayers) -> Iterator[None]:
    """Temporarily remove the middle layers.

    The two remaining blocks come from opposite ends, so that comparing them reveals a layer whose computation depends
    on its index.
    """
    block_layers = equal_layers.repetition.block_layers
    all_layers = equal_layers.layers._modules
    kept_layers = list(all_layers.values())
    del kept_layers[2 * block_layers : (2 + equal_layers.repetition.omitted_blocks) * block_layers]
    equal_layers.layers._modules = {str(index): layer for index, layer in enumerate(kept_layers)}
    try:
        yield
    finally:
        equal_layers.layers._modules = all_layers


def _for_whole_model(captured: CapturedTraining, equal_layers: _EqualLayers) -> CapturedTraining:
    document = repeat_layers(decode_document(captured.document), equal_layers.repetition)
    path = equal_layers.repetition.prefix.removesuffix(".")
    parameters = dict(equal_layers.layers.named_parameters(path))
    values = {**captured.tensors, **parameters, **dict(equal_layers.layers.named_buffers(path))}
    tensors = {tensor.name: values[tensor.name].detach().cpu().contiguous() for tensor in document.tensors}
    return replace(
        captured, document=encode_document(document), tensors=tensors, parameters={**captured.parameters, **parameters}
    )


def _find_equal_layers(model: nn.Module) -> _EqualLayers | None:
    modules = dict(model.named_modules())
    stacks = [
        (f"{path}.{name}.".removeprefix("."), child, vars(owner.config))
        for path, owner in modules.items()
        if getattr(vars(owner).get("config"), "model_type", None) in _REPEATING_TYPES
        for name, child in owner.named_children()
        if isinstance(child, nn.ModuleList) and len(child) == getattr(owner.config, "num_hidden_layers", None)
    ]
    if len(stacks) != 1 or not all(map(is_library_code, modules.values())):
        return None
    prefix, layers, config = stacks[0]
    if _shares_tensors(model, prefix):
        return None
    per_layer = [
        values for values in config.values() if isinstance(values, list | tuple) and len(values) == len(layers)
    ]
    signatures = [(_signature(layer), [values[index] for values in per_layer]) for index, layer in enumerate(layers)]
    repetition = _shortest_repetition(prefix, signatures)
    return None if repetition is None else _EqualLayers(layers, repetition)


def _shortest_repetition(prefix: str, signatures: Sequence[object]) -> Repetition | None:
    """Find the smallest repeating block of layers, or return None.

    The shortened model keeps a head of one block, two more blocks, and a tail of at least one layer.
    """
    for block_layers in range(1, (len(signatures) - 1) // 4 + 1):
        if signatures[block_layers:-block_layers] == signatures[2 * block_layers :]:
            return Repetition(prefix, block_layers, (len(signatures) - 1) // block_layers - 3)
    return None


def is_library_code(module: nn.Module) -> bool:
    """Return whether a module's class, `forward` and hooks all come from a known library."""
    code = (type(module), module.forward, *module._forward_hooks.values(), *module._forward_pre_hooks.values())
    return all(str(getattr(function, "__module__", "")).startswith(_LIBRARIES) for function in code)


def _shares_tensors(model: nn.Module, prefix: str) -> bool:
    """Return whether a tensor of a layer also has another name, in any part of the model."""
    first_names: dict[object, str] = {}
    for name, tensor in (*model.named_parameters(remove_duplicate=False), *model.named_buffers(remove_duplicate=False)):
        first_name = first_names.setdefault(tensor_identity(tensor), name)
        if first_name != name and (name.startswith(prefix) or first_name.startswith(prefix)):
            return True
    return False


def _signature(value: object) -> object:
    """Return a comparable description of what a layer computes, ignoring its index and its weight values."""
    if value is None or isinstance(value, int | float | str):
        return value
    if isinstance(value, dict):
        return [(key, _signature(item)) for key, item in value.items()]
    if isinstance(value, list | tuple | set):
        return [_signature(item) for item in value]
    if isinstance(value, partial):
        return _signature([value.func, value.args, value.keywords])
    if isinstance(value, nn.Module):
        attributes = {**vars(value), "layer_idx": None, "kwargs": None}  # PEFT keeps the layer's name in `kwargs`
        tensors = {**attributes.pop("_parameters"), **attributes.pop("_buffers")}
        return type(value), _signature(attributes), [(name, _tensor_signature(tensors[name])) for name in tensors]
    return value.__func__ if isinstance(value, MethodType) else id(value)


def _tensor_signature(tensor: Tensor | None) -> object:
    if tensor is None:
        return None
    return tensor.dtype, tensor.shape, tensor.stride(), tensor.requires_grad, list(tensor._backward_hooks or ())
