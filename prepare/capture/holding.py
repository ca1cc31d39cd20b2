"""Collects and names the tensors of a captured graph, and classifies them as trained, written or fixed.

Names follow the module's `state_dict()`. Other tensors that a graph reads (constants, a teacher's weights, buffers of
the loss) get generated names. Tensors that no graph reads are omitted.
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
from .encoding import dtype_and_shape
from .placeholders import has_values
from .step import TrainingStep, program_name


@dataclass(slots=True)
class TensorTable:
    """The tensors shared by a module's training and evaluation graphs."""

    tensors: dict[str, Tensor] = field(default_factory=dict)  # by the name in the program
    aliases: dict[str, str] = field(default_factory=dict)
    """Maps each additional name of a tied tensor to its first name."""
    _names: dict[object, str] = field(default_factory=dict)

    @classmethod
    def of(cls, step: TrainingStep) -> TensorTable:
        """Create an empty table that knows the names of the step's parameters and buffers."""
        table = cls()
        parameters = step.named_parameters(remove_duplicate=False)
        for path, value in (*parameters, *step.named_buffers(remove_duplicate=False)):
            name = program_name(path)
            first = table._names.setdefault(tensor_identity(value), name)
            if first != name:
                table.aliases[name] = first
        return table

    def add(self, graph_tensors: Mapping[str, Tensor], used: Iterable[str]) -> dict[str, str]:
        """Add the tensors that a graph uses, and return a map from their traced names to their final names."""
        names = {}
        for target in used:
            value = graph_tensors[target]
            name = self._names.get(tensor_identity(value)) or self._names.setdefault(
                _content_key(value), self._free_name()
            )
            self.tensors.setdefault(name, value.detach().contiguous())
            names[target] = name
        return names

    def _free_name(self) -> str:
        used_names = set(self._names.values())
        return next(
            name for name in (f"constant.{number}" for number in range(len(used_names) + 1)) if name not in used_names
        )

    def describe(self, trained: set[str], write_locations: Mapping[str, str]) -> list[ModelTensor]:
        """Return each tensor's name, dtype, shape and kind. `write_locations` has the lines that modify tensors."""
        return [
            ModelTensor(name, *dtype_and_shape(value, name), self._kind(name, trained, write_locations))
            for name, value in self.tensors.items()
        ]

    def _kind(
        self, name: str, trained: set[str], write_locations: Mapping[str, str]
    ) -> Literal["trained", "written", "fixed"]:
        if name in trained and name in write_locations:
            fix = (
                "modify a value computed from the weight, not the weight itself; in a library's model, disable that "
                "option"
            )
            raise LocalError(f"modifies the trainable {name} in place", field=write_locations[name], fix=fix)
        if name in write_locations and not has_values(self.tensors[name]):
            fix = "download it by naming it in from_hub(..., load=[...])"
            raise LocalError(
                f"writes to {name}, whose values were not downloaded", field=write_locations[name], fix=fix
            )
        if name in trained:
            return "trained"
        return "written" if name in write_locations else "fixed"


def check_materialized(module: nn.Module) -> None:
    """Raise LocalError if the module has an uninitialized lazy tensor or a tensor on the meta device."""
    for name, value in (*module.named_parameters(), *module.named_buffers()):
        field = f"module.{name}"
        if is_lazy(value):
            raise LocalError("has no shape yet", field=field, fix="run the module on one batch first")
        if value.is_meta:
            raise LocalError(
                "is on the meta device", field=field, fix="load its weights, or build it with cyxnode.from_hub"
            )


def tensor_identity(value: Tensor) -> object:
    """Return a key that is equal for tied weights."""
    return (
        (value.data_ptr(), value.shape, value.stride(), value.dtype)
        if has_values(value) and value.data_ptr()
        else id(value)
    )


def _content_key(value: Tensor) -> object:
    """Return a key that is equal for equal constants, since each trace creates its own copies."""
    raw_bytes = value.detach().contiguous().reshape(-1).view(torch.uint8).numpy()
    return sha256(raw_bytes.data).digest(), value.shape, value.dtype
