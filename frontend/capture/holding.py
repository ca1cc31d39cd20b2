"""The tensors of a program: which there are, what they are called, and what happens to them.

Names are those of the module's `state_dict()`. Whatever else a graph reads (constants in the code, weights of a
teacher, buffers of the loss) gets a name of its own. What neither graph reads is left out.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import sha256
from typing import Literal

import torch
from torch import Tensor, nn
from torch.nn.parameter import is_lazy

from ...executor.program.document import ModelTensor
from ...protocol.errors import LocalError
from .encoding import form_of
from .placeholders import has_numbers
from .step import TrainingStep, program_name


@dataclass(slots=True)
class Holding:
    """What both graphs of one module hold."""

    tensors: dict[str, Tensor] = field(default_factory=dict)  # by the name in the program
    aliases: dict[str, str] = field(default_factory=dict)
    """Other names of tensors that the module has in several places."""
    _names: dict[object, str] = field(default_factory=dict)

    @classmethod
    def of(cls, step: TrainingStep) -> Holding:
        """Knows the names of the user's tensors, and holds none yet."""
        holding = cls()
        parameters = step.named_parameters(remove_duplicate=False)
        for path, value in (*parameters, *step.named_buffers(remove_duplicate=False)):
            name = program_name(path)
            first = holding._names.setdefault(tensor_identity(value), name)
            if first != name:
                holding.aliases[name] = first
        return holding

    def add(self, held: Mapping[str, Tensor], used: Iterable[str]) -> dict[str, str]:
        """Hold the tensors that a graph uses. Gives their names in the program by those in the graph."""
        found = {}
        for target in used:
            value = held[target]
            name = self._names.get(tensor_identity(value)) or self._names.setdefault(_content(value), self._free_name())
            self.tensors.setdefault(name, value.detach().contiguous())
            found[target] = name
        return found

    def _free_name(self) -> str:
        taken = set(self._names.values())
        return next(name for name in (f"constant.{number}" for number in range(len(taken) + 1)) if name not in taken)

    def listed(self, trained: set[str], written: Mapping[str, str]) -> list[ModelTensor]:
        """The tensors with what becomes of them. `written` also says where."""
        return [
            ModelTensor(name, *form_of(value, name), self._kind(name, trained, written))
            for name, value in self.tensors.items()
        ]

    def _kind(self, name: str, trained: set[str], written: Mapping[str, str]) -> Literal["trained", "written", "fixed"]:
        if name in trained and name in written:
            fix = (
                "modify a value computed from the weight, not the weight itself; in a library's model, disable that "
                "option"
            )
            raise LocalError(f"modifies the trainable {name} in place", field=written[name], fix=fix)
        if name in written and not has_numbers(self.tensors[name]):
            fix = "download it by naming it in from_hub(..., load=[...])"
            raise LocalError(f"writes to {name}, whose values were not downloaded", field=written[name], fix=fix)
        return "trained" if name in trained else "written" if name in written else "fixed"


def check_here(module: nn.Module) -> None:
    """Raises LocalError unless all tensors of a module can be held."""
    for name, value in (*module.named_parameters(), *module.named_buffers()):
        field = f"module.{name}"
        if is_lazy(value):
            raise LocalError("has no shape yet", field=field, fix="run the module on one batch first")
        if value.is_meta:
            raise LocalError(
                "is on the meta device", field=field, fix="load its weights, or build it with cyxnode.from_hub"
            )


def tensor_identity(value: Tensor) -> object:
    """Equal for weights that are tied."""
    return (
        (value.data_ptr(), value.shape, value.stride(), value.dtype)
        if has_numbers(value) and value.data_ptr()
        else id(value)
    )


def _content(value: Tensor) -> object:
    """Equal for the constants of both graphs, each of which makes its own."""
    numbers = value.detach().contiguous().reshape(-1).view(torch.uint8).numpy()
    return sha256(numbers.data).digest(), value.shape, value.dtype
