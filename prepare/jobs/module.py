"""Runs a user's module locally: loads its weights, probes its inputs, and converts examples to suit it."""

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
from ...executor.data.tensors import Array, BadTensors, read_saved_tensors
from ...executor.steps.frozen import shared_tensor
from ...protocol.causes import cause_of, headline_of, shortened
from ...protocol.errors import LocalError
from ..capture.autocast import following_autocast
from ..capture.placeholders import has_values
from ..capture.untouched import preserve_state


def unsaved_tensors(model: nn.Module) -> dict[str, Tensor]:
    """Return the tensors that `state_dict()` omits: non-persistent buffers and plain attributes."""
    return {
        f"{path}.{name}".removeprefix("."): value
        for path, module in model.named_modules()
        for name, value in (*vars(module).items(), *module._buffers.items())
        if isinstance(value, Tensor) and (name not in module._buffers or name in module._non_persistent_buffers_set)
        if has_values(value) and not value.requires_grad and not value.is_meta
    }


def set_unsaved(model: nn.Module, tensors: Mapping[str, Tensor]) -> None:
    """Replace the model's `unsaved_tensors` with copies from `tensors`, where name and shape match."""
    for name, tensor in unsaved_tensors(model).items():
        if name in tensors and tensors[name] is not tensor and tensors[name].shape == tensor.shape:
            path, _, attribute = name.rpartition(".")
            setattr(model.get_submodule(path), attribute, tensors[name].to(tensor, copy=True))


@contextmanager
def using_weights(model: nn.Module, weights: Mapping[str, Array]) -> Iterator[None]:
    """Temporarily load the weights of a job's result into the model."""
    state_dict = model.state_dict()
    unsaved = unsaved_tensors(model)
    originals = {name: state_dict[name].clone() for name in weights if name in state_dict}
    model.load_state_dict({name: shared_tensor(weights[name]) for name in originals}, strict=False)
    set_unsaved(model, {name: shared_tensor(weights[name]) for name in weights.keys() & unsaved.keys()})
    try:
        yield
    finally:
        model.load_state_dict(originals, strict=False)
        for name in weights.keys() & unsaved.keys():
            path, _, attribute = name.rpartition(".")
            setattr(model.get_submodule(path), attribute, unsaved[name])


def read_weights(path: Path) -> dict[str, Array]:
    """Read the tensors of a job's result file. Raises LocalError."""
    return read_weights_file(path)[0]


def read_weights_file(path: Path) -> tuple[dict[str, Array], dict[str, str]]:
    """Read the tensors and the metadata of a job's result file. Raises LocalError."""
    try:
        return read_saved_tensors(read_or_map(path))
    except OSError as error:
        raise LocalError(f"{path}: {error.strerror}", field="weights", fix="correct the path") from None
    except BadTensors as error:
        raise _weights_mismatch_error(path, error) from None


def load_weights(model: nn.Module, path: Path) -> None:
    """Load a job's result file into a model. Raises LocalError if the weights do not match it."""
    weights = {name: shared_tensor(array) for name, array in read_weights(path).items()}
    try:
        load_result = model.load_state_dict(weights, strict=False)
    except RuntimeError as error:
        raise _weights_mismatch_error(path, error) from None
    set_unsaved(model, weights)
    restored_names = {
        name
        for name, tensor in unsaved_tensors(model).items()
        if name in weights and weights[name].shape == tensor.shape
    }
    # Names with a colon belong to the loss or to metadata, not to the model.
    if unexpected := [name for name in load_result.unexpected_keys if ":" not in name and name not in restored_names]:
        message = f"{path} has {unexpected[0]}, which the model lacks"
        raise LocalError(message, field="weights", fix="give the weights file that this job produced")


def _weights_mismatch_error(path: Path, error: Exception) -> LocalError:
    cause = str(error).partition("\n")[2] or str(error)
    message = f"{path} does not fit the model: {cause_of(cause)}"
    return LocalError(message, field="weights", fix="give the weights file that this job produced")


def on_model_device(model: nn.Module, batch: Mapping[str, Tensor]) -> dict[str, Tensor]:
    """Move a batch to the device of the model's first weight."""
    device = next((parameter.device for parameter in model.parameters()), torch.device("cpu"))
    return {name: value.to(device) for name, value in batch.items()}


def accepts_columns(model: nn.Module, columns: Iterable[str]) -> bool:
    """Return whether the model's `forward` accepts each column as a keyword.

    A `torch.compile` wrapper, which accepts anything, is unwrapped first.
    """
    parameters = signature(getattr(model, "_orig_mod", model).forward).parameters.values()
    return {parameter.name for parameter in parameters} >= set(columns) or any(
        parameter.kind is parameter.VAR_KEYWORD for parameter in parameters
    )


@dataclass(frozen=True, slots=True)
class InputConversion:
    """The conversion that a step applies to `x` before calling the model."""

    divisor: int | None = None  # If set, `x` is cast to float32 and divided by this.
    to_rgb: bool = False  # Expand grayscale images to three channels, as torchvision's ImageFolder does.

    def __call__(self, x: Tensor) -> Tensor:
        x = x if self.divisor is None else x.float() / self.divisor
        return x.expand(-1, 3, -1, -1) if self.to_rgb else x

    @property
    def notes(self) -> tuple[str, ...]:
        """Descriptions of the conversion for the user."""
        notes = []
        if self.divisor == 255:
            notes.append("images are divided by 255, as by ToTensor (give x.float() to keep their values)")
        if self.to_rgb:
            notes.append("grayscale images are expanded to three equal channels")
        return tuple(notes)


def input_conversion(model: nn.Module, x: Tensor, *, pixels: bool) -> InputConversion:
    """Choose the input conversion for a model.

    Inputs that the model accepts are unchanged. Others are cast to float32, and uint8 images (`pixels`) are scaled to
    the range 0 to 1.
    """
    if x.dtype == torch.float32 or _takes_examples(model, x):
        return InputConversion()
    conversion = InputConversion(255 if pixels and x.dtype == torch.uint8 else 1)
    if conversion.divisor == 255 and x.dim() == 4 and x.shape[1] == 1 and not _takes_examples(model, conversion(x[:1])):
        rgb_conversion = InputConversion(255, to_rgb=True)
        return rgb_conversion if _takes_examples(model, rgb_conversion(x[:1])) else conversion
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
    """Return `output.logits` if it exists, as with Transformers models, or else the output itself."""
    return getattr(output, "logits", output)


def mixing_types(model: nn.Module) -> AbstractContextManager[object]:
    """Return a context in which a model with both bf16 and float32 weights, which needs autocast, can run locally."""
    is_mixed = {parameter.dtype for parameter in model.parameters()} >= {torch.bfloat16, torch.float32}
    return following_autocast("bf16") if is_mixed else nullcontext()


def output_shape(model: nn.Module, x: Tensor) -> tuple[int, ...]:
    """Return the shape of the model's output for one example."""
    with preserve_state(model), mixing_types(model), torch.no_grad():
        model.eval()
        output = output_of(model, x)
    if not isinstance(output, Tensor):
        raise LocalError(
            f"returns {type(output).__name__}", field="model", fix="give a loss that takes (module, batch)"
        )
    return tuple(output.shape[1:])


def output_of(model: nn.Module, x: Tensor) -> Any:
    """Run the model on `x`. Raises LocalError with a suggested fix if that fails."""
    try:
        return main_output(model(x))
    except Exception as error:
        cause = headline_of(error)
        layer = _failing_layer(model, x)
        message = f"cannot take an example of shape {list(x.shape[1:])}: {layer and f'{layer}: '}{cause}"
        raise LocalError(message, field="model", fix=_suggest_fix(model, x, error, layer)) from error


def _failing_layer(model: nn.Module, x: Tensor) -> str:
    """Describe the layer with weights in which the forward pass fails. Returns "" for the first layer or none."""
    running_layers = list[str]()
    finished_layers = list[str]()
    hooks = []
    for name, layer in model.named_modules():
        if name and next(layer.parameters(recurse=False), None) is not None:
            hooks.append(
                layer.register_forward_pre_hook(lambda layer, _, name=name: running_layers.append(f"{name}, {layer}"))
            )
            hooks.append(layer.register_forward_hook(lambda *_: finished_layers.append(running_layers.pop())))
    try:
        model(x)
    except Exception:
        return shortened(f"in layer {running_layers[-1]}", 120) if running_layers and finished_layers else ""
    finally:
        for hook in hooks:
            hook.remove()
    return ""


def _suggest_fix(model: nn.Module, x: Tensor, error: Exception, layer: str) -> str:
    """Suggest the most likely fix for a model that rejects its input."""
    if isinstance(error, IndexError) and not x.is_floating_point() and x.numel():
        return f"the data has indices up to {int(x.max())}: increase the embedding's num_embeddings"
    wrong_dtype = next(
        (
            parameter.dtype
            for parameter in model.parameters()
            if parameter.requires_grad and parameter.dtype != torch.float32
        ),
        None,
    )
    if wrong_dtype is not None:
        dtype_name = str(wrong_dtype).removeprefix("torch.")
        return f"it has weights of {dtype_name}, and nodes train in float32: call model.float()"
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
