"""One step of a user's training as a module of its own: from a batch to its loss, and to what else the user returns."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from ...executor.program.operations import SIZES
from ...protocol.errors import LocalError
from .places import is_users

Loss = Callable[..., Any]
Batch = Mapping[str, Tensor] | Sequence[Tensor]


class TrainingStep(nn.Module):
    """`module` and `loss` are what the user gave; `paired` says that a batch is one `x` and its `y`. With
    `train_loss`, parameters that the loss brings along are trained too, unless they are frozen."""

    def __init__(self, module: nn.Module, loss: Loss, paired: bool, train_loss: bool = False) -> None:
        super().__init__()
        self.module = module
        self.loss = loss
        self.paired = paired
        self.train_loss = train_loss
        self.others = nn.ModuleList(_modules_in(loss, set(module.modules())))
        """Modules that the loss uses beside the trained one: a teacher, the other player of a game."""

    def trainable(self) -> dict[str, nn.Parameter]:
        """The parameters that are trained if they get a gradient, by their names in a program."""
        named = self.named_parameters() if self.train_loss else self.module.named_parameters("module")
        return {program_name(path): parameter for path, parameter in named}

    def forward(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        """The results by name. A buffer that was replaced is written instead, since a graph knows writes only."""
        before = dict(self.named_buffers())
        results = self.results(batch)
        for name, value in list(self.named_buffers()):
            if name in before and value is not before[name]:
                with torch.no_grad():
                    before[name].copy_(value)
                owner, _, last = name.rpartition(".")
                self.get_submodule(owner)._buffers[last] = before[name]
        return results

    def results(self, batch: dict[str, Tensor]) -> dict[str, Tensor]:
        """What the user's code makes of a batch. Raises LocalError if there is no loss in it."""
        if self.paired:
            output = self.module(batch["x"])
            found = {"loss": self.loss(output, batch["y"]), "output": output}
        else:
            found = self.loss(self.module, batch)
        if isinstance(found, Tensor):
            found = {"loss": found}
        if not isinstance(found, Mapping) or not isinstance(found.get("loss"), Tensor):
            given = "no tensor 'loss'" if isinstance(found, Mapping) else f"a {type(found).__name__}"
            raise LocalError(f"returns {given}", field="loss", fix="return the loss, or {'loss': …, 'accuracy': …}")
        for name, value in found.items():
            if isinstance(value, int | float):
                fix = "remove .item(): metrics must be tensors"
                raise LocalError(f"returns {name} as a Python number", field="loss", fix=fix)
        return {name: value for name, value in found.items() if isinstance(value, Tensor)}


def _modules_in(loss: Loss, known: set[nn.Module]) -> list[nn.Module]:
    """Those that a function of the user's finds around itself, and the functions that it calls likewise."""
    found: dict[nn.Module, None] = {}
    waiting: list[Any] = [loss]
    seen: set[object] = set()
    while waiting:
        function = waiting.pop()
        if isinstance(function, nn.Module):
            found[function] = None
            continue
        if isinstance(function, partial):
            waiting += [function.func, *function.args, *function.keywords.values()]
        elif hasattr(function, "__wrapped__"):
            waiting.append(function.__wrapped__)
        try:
            around = inspect.getclosurevars(function)
        except TypeError:  # not written in Python, or no function
            continue
        seen.add(function)
        for value in (getattr(function, "__self__", None), *around.nonlocals.values(), *around.globals.values()):
            if isinstance(value, nn.Module):
                found[value] = None
            elif isinstance(value, partial) and value not in seen:
                seen.add(value)
                waiting.append(value)
            elif inspect.isfunction(value) and value not in seen and is_users(value.__code__.co_filename):
                waiting.append(value)
    return [one for one in found if one not in known and one is not loss]


def program_name(path: str) -> str:
    """What a program calls a tensor of a step: the module's as in its `state_dict()`."""
    part, _, name = path.partition(".")
    return name if part == "module" else f"{part}:{name}"


def single_numbers(results: Mapping[str, Tensor]) -> set[str]:
    """Names of the loss and its metrics."""
    return {name for name, value in results.items() if not value.dim() and value.dtype == torch.float32}


def columns(batch: Batch, field: str) -> dict[str, Tensor]:
    """A batch as named columns with one row for each example. Raises LocalError."""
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
