"""Determines how a loss must be called.

PyTorch's losses take (output, target). A custom function may take the same, or be a whole step that takes (module,
batch).
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from inspect import signature
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.nn.modules.module import register_module_forward_pre_hook

from ...protocol.errors import LocalError
from ..capture.placeholders import has_values
from ..capture.reference_run import user_code_error
from ..capture.untouched import preserve_state
from .metrics import Measure
from .module import input_conversion, main_output, output_shape
from .parts import TupleBatch

LOSSES: Mapping[str, Measure] = {
    "cross_entropy": functional.cross_entropy,
    "mse": functional.mse_loss,
    "mae": functional.l1_loss,
}
_CLASSIFICATION_LOSSES = (
    *(functional.cross_entropy, functional.nll_loss, functional.multi_margin_loss),
    *(nn.CrossEntropyLoss, nn.NLLLoss, nn.MultiMarginLoss),
)
_BINARY_THRESHOLDS: Mapping[object, float] = {
    functional.binary_cross_entropy_with_logits: 0.0,
    nn.BCEWithLogitsLoss: 0.0,
    functional.binary_cross_entropy: 0.5,
    nn.BCELoss: 0.5,
}
"""The binary classification losses, each with the output value that separates the two classes."""


def named_loss(loss: Any) -> Any:
    """Resolve a loss's name to its function, passing through callables and None. Raises LocalError if it is invalid."""
    if isinstance(loss, type):
        raise LocalError("is a class", field="loss", fix=f"give an instance: {loss.__name__}()")
    if type(loss).__module__ == nn.MSELoss.__module__ and getattr(loss, "reduction", "") == "none":
        raise LocalError('has reduction="none", and must give one number', field="loss", fix='reduction="mean"')
    if loss is None or callable(loss):
        return loss
    if not isinstance(loss, str) or loss not in LOSSES:
        description = repr(loss) if isinstance(loss, str) else type(loss).__name__
        raise LocalError(f"{description} is unknown", field="loss", fix=f"one of {', '.join(LOSSES)}, or a function")
    return LOSSES[loss]


def wrap_custom_loss(loss: Any, model: nn.Module, batch: Mapping[str, Tensor]) -> Any:
    """Wrap a custom loss module as a plain function, so that its arguments and targets are inferred by probing.

    If the targets have the shape of the outputs, the module is returned unchanged and gets float targets like
    `MSELoss`.
    """
    if not isinstance(loss, nn.Module) or _kind(loss).__module__ == nn.MSELoss.__module__:
        return loss
    if batch.keys() == {"x", "y"} and not _has_names_of_a_step(loss.forward):
        with suppress(LocalError):
            output = output_shape(model, input_conversion(model, batch["x"], pixels=False)(batch["x"]))
            if [side for side in output if side != 1] == [side for side in batch["y"].shape[1:] if side != 1]:
                return loss
    function = partial(loss)
    if isinstance(ignore_index := getattr(loss, "ignore_index", None), int):
        function.ignore_index = ignore_index  # type: ignore[attr-defined]
    function.__signature__ = signature(loss.forward)  # type: ignore[attr-defined]
    return function


def is_torch_loss(loss: Any) -> bool:
    """Return whether `loss` is one of PyTorch's losses, or a module, which is called in the same way."""
    return isinstance(loss, nn.Module) or getattr(loss, "__module__", "").startswith("torch.")


def takes_class_indices(loss: Any) -> bool:
    """Return whether `loss` is a PyTorch loss that takes class indices."""
    return _kind(loss) in _CLASSIFICATION_LOSSES


def binary_threshold(loss: Any) -> float | None:
    """Return the decision threshold of a binary classification loss, or None for any other loss."""
    return _BINARY_THRESHOLDS.get(_kind(loss))


def _kind(loss: Any) -> Any:
    """Return the PyTorch loss class that a module derives from, or else its own class. Functions are returned as is."""
    if not isinstance(loss, nn.Module):
        return loss
    torch_classes = (
        kind for kind in type(loss).__mro__ if kind.__module__ == nn.MSELoss.__module__ and kind.__name__[0] != "_"
    )
    return next(torch_classes, type(loss))


def takes_output_and_target(loss: Any, module: nn.Module, x: Tensor, y: Tensor) -> bool:
    """Return whether a custom loss takes (output, target), by calling it that way.

    A loss that takes (module, batch) fails this probe, since an output is not callable. Raises LocalError if the loss
    fails both ways without ever calling the module.
    """
    with preserve_state(module), torch.no_grad(), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        module.eval()
        try:
            output = main_output(module(x))
        except Exception:  # User code can raise anything.
            return False
        try:
            return isinstance(output, Tensor) and isinstance(loss(output, y), Tensor)
        except Exception as error:  # User code can raise anything.
            if isinstance(output, Tensor) and not _is_step(loss, module, TupleBatch(x=x, y=y)):
                raise user_code_error(error, module, {"output": output, "target": y}) from error
            return False


def _is_step(loss: Any, module: nn.Module, batch: TupleBatch) -> bool:
    """Return whether a loss takes (module, batch), judging by its parameter names or by a trial call."""
    if _has_names_of_a_step(loss):
        return True
    calls = list[bool]()
    parts = set(module.modules())
    with register_module_forward_pre_hook(lambda part, _: calls.append(True) if part in parts else None):
        try:
            loss(module, batch)
        except Exception:  # User code can raise anything.
            return bool(calls)
    return True


def _has_names_of_a_step(loss: Any) -> bool:
    with suppress(TypeError, ValueError):  # Some callables have no signature.
        return any(name.startswith(("batch", "model", "module", "net")) for name in signature(loss).parameters)
    return False


def needs_reshaped_targets(loss: Callable[[Tensor, Tensor], Tensor], output: Tensor, target: Tensor) -> bool:
    """Return whether a custom loss needs the targets reshaped to match the outputs.

    Shapes (N,) and (N, 1) would silently broadcast to (N, N). However, a loss that squeezes the output itself needs the
    targets unchanged. Comparing the batch's loss with the mean of per-example losses distinguishes the two cases.
    """
    if target.shape == output.shape or target.numel() != output.numel():
        return False
    if not has_values(output):
        message = f"has targets of shape {list(target.shape[1:])} for outputs of shape {list(output.shape[1:])}"
        raise LocalError(
            message,
            field="data",
            fix="give them the same shape: without the weights, the loss cannot be tested locally",
        )
    with torch.no_grad(), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # The probe may trigger broadcasting warnings.
        try:
            shaped_target = target.reshape(output.shape)
            example_losses = [loss(output[row : row + 1], shaped_target[row : row + 1]) for row in range(len(output))]
            return bool(torch.isclose(torch.stack(example_losses).mean(), loss(output, shaped_target), rtol=1e-3))
        except Exception:  # User code can raise anything.
            return False
