"""A module of the user's: which examples it takes, and how they come to it, in a training as afterwards."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from inspect import signature
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from ...common.files import read_or_map
from ...executor.data.tensors import Array, BadTensors, read_tensors
from ...executor.steps.frozen import shared_tensor
from ...protocol.causes import cause_of, headline_of, shortened
from ...protocol.errors import LocalError
from ..capture.autocast import following_autocast
from ..capture.placeholders import has_numbers
from ..capture.untouched import untouched


def unsaved_tensors(model: nn.Module) -> dict[str, Tensor]:
    """Those that `state_dict()` leaves out: buffers that are not persistent, and plain attributes."""
    return {
        f"{path}.{name}".removeprefix("."): value
        for path, part in model.named_modules()
        for name, value in (*vars(part).items(), *part._buffers.items())
        if isinstance(value, Tensor) and (name not in part._buffers or name in part._non_persistent_buffers_set)
        if has_numbers(value) and not value.requires_grad and not value.is_meta
    }


def set_unsaved(model: nn.Module, tensors: Mapping[str, Tensor]) -> None:
    """Give a model copies of those among `tensors` that it has as `unsaved_tensors`, in the same shape."""
    for name, own in unsaved_tensors(model).items():
        if name in tensors and tensors[name] is not own and tensors[name].shape == own.shape:
            path, _, last = name.rpartition(".")
            setattr(model.get_submodule(path), last, tensors[name].to(own, copy=True))


@contextmanager
def using_weights(model: nn.Module, weights: Mapping[str, Array]) -> Iterator[None]:
    """While the context is open the model has these weights, by their names in a result."""
    own = model.state_dict()
    unsaved = unsaved_tensors(model)
    kept = {name: own[name].clone() for name in weights if name in own}
    model.load_state_dict({name: shared_tensor(weights[name]) for name in kept}, strict=False)
    set_unsaved(model, {name: shared_tensor(weights[name]) for name in weights.keys() & unsaved.keys()})
    try:
        yield
    finally:
        model.load_state_dict(kept, strict=False)
        for name in weights.keys() & unsaved.keys():
            path, _, last = name.rpartition(".")
            setattr(model.get_submodule(path), last, unsaved[name])


def read_weights(path: Path) -> dict[str, Array]:
    """What a job has delivered. Raises LocalError."""
    try:
        return read_tensors(read_or_map(path))
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="weights", fix="correct the path") from None
    except BadTensors as error:
        raise _misfit_weights(path, error) from None


def load_weights(model: nn.Module, path: Path) -> None:
    """Give a model what a job has delivered. Raises LocalError when it does not fit."""
    trained = {name: shared_tensor(array) for name, array in read_weights(path).items()}
    try:
        missing = model.load_state_dict(trained, strict=False)
    except RuntimeError as error:
        raise _misfit_weights(path, error) from None
    set_unsaved(model, trained)
    loaded = {
        name for name, one in unsaved_tensors(model).items() if name in trained and trained[name].shape == one.shape
    }
    # names with a colon are not the model's
    if unexpected := [name for name in missing.unexpected_keys if ":" not in name and name not in loaded]:
        message = f"{path} has {unexpected[0]}, which the model lacks"
        raise LocalError(message, field="weights", fix="give the weights file that this job produced")


def _misfit_weights(path: Path, error: Exception) -> LocalError:
    cause = str(error).partition("\n")[2] or str(error)
    message = f"{path} does not fit the model: {cause_of(cause)}"
    return LocalError(message, field="weights", fix="give the weights file that this job produced")


def on_model_device(model: nn.Module, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """A batch on the device of the model's first weight."""
    device = next((one.device for one in model.parameters()), torch.device("cpu"))
    return {name: value.to(device) for name, value in batch.items()}


def takes(model: nn.Module, columns: Iterable[str]) -> bool:
    """Whether its `forward` has a parameter for each column. `torch.compile` wraps that in one that takes anything."""
    parameters = signature(getattr(model, "_orig_mod", model).forward).parameters.values()
    return {one.name for one in parameters} >= set(columns) or any(one.kind is one.VAR_KEYWORD for one in parameters)


@dataclass(frozen=True, slots=True)
class InputConversion:
    """What a step does to `x` before the model gets it."""

    divisor: int | None = None  # None: the type stays; else to float32, and divided by this
    to_rgb: bool = False  # grey pictures get three equal channels, as in torchvision's ImageFolder

    def __call__(self, x: Tensor) -> Tensor:
        x = x if self.divisor is None else x.float() / self.divisor
        return x.expand(-1, 3, -1, -1) if self.to_rgb else x

    @property
    def notes(self) -> tuple[str, ...]:
        """For the user."""
        scaled = "images are divided by 255, as by ToTensor (give x.float() to keep their values)"
        return (scaled,) * (self.divisor == 255) + (
            "grayscale images are expanded to three equal channels",
        ) * self.to_rgb


def seen_by(model: nn.Module, x: Tensor, *, pixels: bool) -> InputConversion:
    """How examples come to a model: as they are, if it takes them. Otherwise as float32, and bytes that are `pixels` as
    numbers from 0 to 1."""
    if x.dtype == torch.float32 or _takes_examples(model, x):
        return InputConversion()
    conversion = InputConversion(255 if pixels and x.dtype == torch.uint8 else 1)
    if conversion.divisor == 255 and x.dim() == 4 and x.shape[1] == 1 and not _takes_examples(model, conversion(x[:1])):
        coloured = InputConversion(255, to_rgb=True)
        return coloured if _takes_examples(model, coloured(x[:1])) else conversion
    return conversion


def _takes_examples(model: nn.Module, x: Tensor) -> bool:
    try:
        output_shape(model, x[:1])
    except LocalError as error:
        if isinstance(error.__cause__, IndexError):
            raise
        return False
    return True


def main_output(output: Any) -> Any:
    """The tensor that an output is about: models of transformers give an object with logits."""
    return getattr(output, "logits", output)


def mixing_types(model: nn.Module) -> AbstractContextManager[object]:
    """Lets a model run on this machine whose bf16 and float32 weights fit together only under autocast."""
    mixed = {one.dtype for one in model.parameters()} >= {torch.bfloat16, torch.float32}
    return following_autocast("bf16") if mixed else nullcontext()


def output_shape(model: nn.Module, x: Tensor) -> tuple[int, ...]:
    """Shape of what the model gives for one example."""
    with untouched(model), mixing_types(model), torch.no_grad():
        model.eval()
        found = output_of(model, x)
    if not isinstance(found, Tensor):
        raise LocalError(f"returns {type(found).__name__}", field="model", fix="give a loss that takes (module, batch)")
    return tuple(found.shape[1:])


def output_of(model: nn.Module, x: Tensor) -> Any:
    """What the model gives for some examples. Raises LocalError when it cannot take them."""
    try:
        return main_output(model(x))
    except Exception as error:
        cause, layer = headline_of(error), _misfit(model, x)
        message = f"cannot take an example of shape {list(x.shape[1:])}: {layer and f'{layer}: '}{cause}"
        raise LocalError(message, field="model", fix=_remedy(model, x, error, layer)) from error


def _misfit(model: nn.Module, x: Tensor) -> str:
    """The layer with weights at which examples get stuck; empty where it is the first one, or none."""
    inside = list[str]()
    passed = list[str]()
    hooks = []
    for name, layer in model.named_modules():
        if name and next(layer.parameters(recurse=False), None) is not None:
            hooks.append(layer.register_forward_pre_hook(lambda layer, _, name=name: inside.append(f"{name}, {layer}")))
            hooks.append(layer.register_forward_hook(lambda *_: passed.append(inside.pop())))
    try:
        model(x)
    except Exception:
        return shortened(f"in layer {inside[-1]}", 120) if inside and passed else ""
    finally:
        for hook in hooks:
            hook.remove()
    return ""


def _remedy(model: nn.Module, x: Tensor, error: Exception, layer: str) -> str:
    """What most likely keeps a model from taking examples."""
    if isinstance(error, IndexError) and not x.is_floating_point() and x.numel():
        return f"the data has indices up to {int(x.max())}: increase the embedding's num_embeddings"
    odd = next((one.dtype for one in model.parameters() if one.requires_grad and one.dtype != torch.float32), None)
    if odd is not None:
        return f"it has weights of {str(odd).removeprefix('torch.')}, and nodes train in float32: call model.float()"
    if layer:
        return "match its input size to the output of the previous layer"
    match x.shape[1:]:
        case ():
            return "add a feature dimension: x[:, None]"
        case (_, _, 1 | 3 | 4):
            return "put the channel dimension first: x.transpose(0, 3, 1, 2)"
        case (_, _):
            return "match the data's shape to the first layer; images need a channel dimension: x[:, None]"
    return "match the data's shape to the first layer"
