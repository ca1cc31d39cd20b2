"""What a training's loss is told: a loss of PyTorch's compares outputs with targets, and so may a function of the
user's own; any other is a step, from a module and a batch."""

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
from ..capture.placeholders import has_numbers
from ..capture.reference_run import failed
from ..capture.untouched import untouched
from .metrics import Measure
from .module import main_output, output_shape, seen_by
from .parts import Parts

LOSSES: Mapping[str, Measure] = {
    "cross_entropy": functional.cross_entropy,
    "mse": functional.mse_loss,
    "mae": functional.l1_loss,
}
_CLASSED = (
    *(functional.cross_entropy, functional.nll_loss, functional.multi_margin_loss),
    *(nn.CrossEntropyLoss, nn.NLLLoss, nn.MultiMarginLoss),
)
_YES_FROM: Mapping[object, float] = {
    functional.binary_cross_entropy_with_logits: 0.0,
    nn.BCEWithLogitsLoss: 0.0,
    functional.binary_cross_entropy: 0.5,
    nn.BCELoss: 0.5,
}
"""Losses for yes or no, and the output from which on it is a yes."""


def named_loss(loss: Any) -> Any:
    """What a name stands for; all else as it is. Raises LocalError for what is no loss."""
    if isinstance(loss, type):
        raise LocalError("is a class", field="loss", fix=f"give an instance: {loss.__name__}()")
    if type(loss).__module__ == nn.MSELoss.__module__ and getattr(loss, "reduction", "") == "none":
        raise LocalError('has reduction="none", and must give one number', field="loss", fix='reduction="mean"')
    if loss is None or callable(loss):
        return loss
    if not isinstance(loss, str) or loss not in LOSSES:
        said = repr(loss) if isinstance(loss, str) else type(loss).__name__
        raise LocalError(f"{said} is unknown", field="loss", fix=f"one of {', '.join(LOSSES)}, or a function")
    return LOSSES[loss]


def as_compared(loss: Any, model: nn.Module, batch: Mapping[str, Tensor]) -> Any:
    """A module of the user's own as a plain function, whose targets and arguments are then found out by trying it.
    It stays a module if the targets have the shape of the outputs, and is then given numbers as `MSELoss` is."""
    if not isinstance(loss, nn.Module) or _kind(loss).__module__ == nn.MSELoss.__module__:
        return loss
    if batch.keys() == {"x", "y"} and not _has_names_of_a_step(loss.forward):
        with suppress(LocalError):
            output = output_shape(model, seen_by(model, batch["x"], pixels=False)(batch["x"]))
            if [side for side in output if side != 1] == [side for side in batch["y"].shape[1:] if side != 1]:
                return loss
    function = partial(loss)
    if isinstance(ignored := getattr(loss, "ignore_index", None), int):
        function.ignore_index = ignored  # type: ignore[attr-defined]
    function.__signature__ = signature(loss.forward)  # type: ignore[attr-defined]
    return function


def is_torchs(loss: Any) -> bool:
    """Whether it is a loss of PyTorch's, or a module, which is called like one."""
    return isinstance(loss, nn.Module) or getattr(loss, "__module__", "").startswith("torch.")


def tells_classes(loss: Any) -> bool:
    """Whether its targets are class numbers."""
    return _kind(loss) in _CLASSED


def yes_from(loss: Any) -> float | None:
    """The output from which on it is a yes, of a loss for yes or no."""
    return _YES_FROM.get(_kind(loss))


def _kind(loss: Any) -> Any:
    """Of a module, the loss class of PyTorch's that it derives from, or its own."""
    if not isinstance(loss, nn.Module):
        return loss
    known = (
        kind for kind in type(loss).__mro__ if kind.__module__ == nn.MSELoss.__module__ and kind.__name__[0] != "_"
    )
    return next(known, type(loss))


def compares(loss: Any, module: nn.Module, x: Tensor, y: Tensor) -> bool:
    """Whether a function of the user's own takes outputs and targets. One that takes a module and a batch fails here:
    an output cannot be called. Raises LocalError for one that fails at both, and has not even called the module."""
    with untouched(module), torch.no_grad(), warnings.catch_warnings():
        warnings.simplefilter("ignore")
        module.eval()
        try:
            output = main_output(module(x))
        except Exception:  # whatever the user's own code raises
            return False
        try:
            return isinstance(output, Tensor) and isinstance(loss(output, y), Tensor)
        except Exception as error:  # as above
            if isinstance(output, Tensor) and not _calls(loss, module, Parts(x=x, y=y)):
                raise failed(error, module, {"output": output, "target": y}) from error
            return False


def _calls(loss: Any, module: nn.Module, batch: Parts) -> bool:
    """Whether it is a step: by its names, or since it calls the module or a part of it."""
    if _has_names_of_a_step(loss):
        return True
    called = list[bool]()
    parts = set(module.modules())
    with register_module_forward_pre_hook(lambda part, _: called.append(True) if part in parts else None):
        try:
            loss(module, batch)
        except Exception:  # as above
            return bool(called)
    return True


def _has_names_of_a_step(loss: Any) -> bool:
    with suppress(TypeError, ValueError):  # what has no signature
        return any(name.startswith(("batch", "model", "module", "net")) for name in signature(loss).parameters)
    return False


def reshaped(loss: Callable[[Tensor, Tensor], Tensor], output: Tensor, target: Tensor) -> bool:
    """Whether such a function wants targets in the shape of the outputs.

    (N,) against (N, 1) would compare each with each, without a word. Whoever takes that side away itself, as by
    `squeeze`, wants them as they are. What the loss says of single examples tells.
    """
    if target.shape == output.shape or target.numel() != output.numel():
        return False
    if not has_numbers(output):
        message = f"has targets of shape {list(target.shape[1:])} for outputs of shape {list(output.shape[1:])}"
        raise LocalError(
            message,
            field="data",
            fix="give them the same shape: without the weights, the loss cannot be tested locally",
        )
    with torch.no_grad(), warnings.catch_warnings():
        warnings.simplefilter("ignore")  # of the shapes that are tried
        try:
            alike = target.reshape(output.shape)
            alone = [loss(output[at : at + 1], alike[at : at + 1]) for at in range(len(output))]
            return bool(torch.isclose(torch.stack(alone).mean(), loss(output, alike), rtol=1e-3))
        except Exception:  # as above
            return False
