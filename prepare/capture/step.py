"""Wraps a user's module and loss in one module that maps a batch to the loss and any other results."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from ...executor.program.operations import SIZES
from ...protocol.errors import LocalError
from .places import is_user_file

Loss = Callable[..., Any]
Batch = Mapping[str, Tensor] | Sequence[Tensor]
LOSS_PREFIXES = ("loss:", "others:")  # These begin the names of the tensors that only the loss uses.


class TrainingStep(nn.Module):
    """The forward pass of the user's `module` and `loss`.

    `paired` means that a batch is an (x, y) pair. With `train_loss`, the loss's own parameters are trained too, unless
    they are frozen. The attribute names `loss` and `others` become part of tensor names in the captured graph.
    """

    def __init__(self, module: nn.Module, loss: Loss, paired: bool, train_loss: bool = False) -> None:
        super().__init__()
        self.module = module
        self.loss = loss
        self.paired = paired
        self.train_loss = train_loss
        self.others = nn.ModuleList(_modules_in(loss, set(module.modules())))
        """Other modules that the loss uses, such as a teacher or a GAN's discriminator."""

    def trainable(self) -> dict[str, nn.Parameter]:
        """Return the parameters that are trained if they get a gradient, by their names in the captured graph."""
        parameters = self.named_parameters() if self.train_loss else self.module.named_parameters("module")
        return {program_name(path): parameter for path, parameter in parameters}

    def forward(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        """Return the named results. A reassigned buffer is updated in place instead, so that the trace sees it."""
        original_buffers = dict(self.named_buffers())
        results = self.results(batch)
        for name, value in list(self.named_buffers()):
            if name in original_buffers and value is not original_buffers[name]:
                with torch.no_grad():
                    original_buffers[name].copy_(value)
                owner, _, attribute = name.rpartition(".")
                self.get_submodule(owner)._buffers[attribute] = original_buffers[name]
        return results

    def results(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        """Run the user's code on a batch and return its named tensors. Raises LocalError if there is no loss."""
        if self.paired:
            output = self.module(batch["x"])
            outputs = {"loss": self.loss(output, batch["y"]), "output": output}
        else:
            outputs = self.loss(self.module, batch)
        if isinstance(outputs, Tensor):
            outputs = {"loss": outputs}
        if not isinstance(outputs, Mapping) or not isinstance(outputs.get("loss"), Tensor):
            description = "no tensor 'loss'" if isinstance(outputs, Mapping) else f"a {type(outputs).__name__}"
            raise LocalError(
                f"returns {description}", field="loss", fix="return the loss, or {'loss': …, 'accuracy': …}"
            )
        for name, value in outputs.items():
            if isinstance(value, int | float):
                fix = "remove .item(): metrics must be tensors"
                raise LocalError(f"returns {name} as a Python number", field="loss", fix=fix)
        return {name: value for name, value in outputs.items() if isinstance(value, Tensor)}


def _modules_in(loss: Loss, model_modules: set[nn.Module]) -> list[nn.Module]:
    """Return the modules outside `model_modules` that the loss reaches through closures, globals and user functions."""
    modules: dict[nn.Module, None] = {}
    stack: list[Any] = [loss]
    seen: set[object] = set()
    while stack:
        function = stack.pop()
        if isinstance(function, nn.Module):
            modules[function] = None
            continue
        if isinstance(function, partial):
            stack += [function.func, *function.args, *function.keywords.values()]
        elif hasattr(function, "__wrapped__"):
            stack.append(function.__wrapped__)
        try:
            closure = inspect.getclosurevars(function)
        except TypeError:  # not written in Python, or no function
            continue
        seen.add(function)
        for value in (getattr(function, "__self__", None), *closure.nonlocals.values(), *closure.globals.values()):
            if isinstance(value, nn.Module):
                modules[value] = None
            elif isinstance(value, partial) and value not in seen:
                seen.add(value)
                stack.append(value)
            elif inspect.isfunction(value) and value not in seen and is_user_file(value.__code__.co_filename):
                stack.append(value)
    return [module for module in modules if module not in model_modules and module is not loss]


def program_name(path: str) -> str:
    """Convert a tensor's path in the step to its name in the graph. Module tensors keep their `state_dict()` key."""
    part, _, name = path.partition(".")
    return name if part == "module" else f"{part}:{name}"


def scalar_names(results: Mapping[str, Tensor]) -> set[str]:
    """Return the names of the float32 scalars among the results: the loss and its metrics."""
    return {name for name, value in results.items() if not value.dim() and value.dtype == torch.float32}


def columns(batch: Batch, field: str) -> dict[str, Tensor]:
    """Convert a batch to named CPU tensors with one row per example. Raises LocalError."""
    if not isinstance(batch, Mapping):
        if not isinstance(batch, Sequence) or len(batch) != 2:
            fix = "give (x, y), or a dictionary of tensors for a loss that takes (module, batch)"
            raise LocalError("is neither a pair nor a dictionary", field=field, fix=fix)
        batch = {"x": batch[0], "y": batch[1]}
    rows = {len(value) if isinstance(value, Tensor) and value.dim() else 0 for value in batch.values()}
    for name, value in batch.items():
        if not isinstance(value, Tensor):
            raise LocalError(f"{name} is a {type(value).__name__}", field=field, fix="make it a tensor")
        if value.is_meta:
            raise LocalError(f"{name} is on the meta device", field=field, fix="give real examples")
        if str(value.dtype).removeprefix("torch.") not in SIZES:
            raise LocalError(
                f"{name} is {value.dtype}", field=field, fix="use a standard dtype, such as float32 or int64"
            )
    if len(rows) != 1 or 0 in rows:
        sizes = ", ".join(f"{name} {list(value.shape)}" for name, value in batch.items())
        fix = "give every column one row for each example"
        raise LocalError(f"its columns have different numbers of rows: {sizes}", field=field, fix=fix)
    return {str(name): value.detach().cpu() for name, value in batch.items()}
