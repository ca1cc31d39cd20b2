"""Finds the stored tensors behind each weight of a model, under the names that `from_pretrained` would give them.

A checkpoint often has other names than the model's code, and one tensor for each expert where the model has one for
all. transformers keeps the table of those conversions.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import nn

from ...protocol.errors import LocalError
from .hub_index import RemoteTensor


@dataclass(frozen=True, slots=True, eq=False)
class StackedTensor:
    """A weight whose bytes are those of several stored tensors of one size, one after another."""

    parts: tuple[RemoteTensor, ...]
    shape: tuple[int, ...]

    @property
    def dtype(self) -> str:
        """That of all its parts."""
        return self.parts[0].dtype

    def __str__(self) -> str:
        return f"{self.parts[0]} and {len(self.parts) - 1} more"

    def __deepcopy__(self, memo: object) -> StackedTensor:
        return self


StoredWeight = RemoteTensor | StackedTensor


def is_pretrained(model: nn.Module) -> bool:
    """Whether it is a model of transformers."""
    library = sys.modules.get("transformers")
    return library is not None and isinstance(model, library.PreTrainedModel)


class StoredWeights:
    """A repository's tensors by the names that `model` has for them."""

    def __init__(self, model: nn.Module, index: Mapping[str, RemoteTensor]) -> None:
        self._prefix = f"{getattr(model, 'base_model_prefix', '')}."
        self._found: dict[str, StoredWeight] = dict(index)
        self.rearranged: set[str] = set()
        """Weights whose numbers are stored in another order, which nodes cannot undo."""
        if is_pretrained(model):
            self._convert(model, index)

    def find(self, names: Sequence[str]) -> StoredWeight | None:
        """For a weight with these names. Checkpoints are stored with or without the prefix of the base model."""
        prefix = self._prefix
        candidates = (*names, *(name.removeprefix(prefix) for name in names), *(prefix + name for name in names))
        return next((self._found[name] for name in candidates if name in self._found), None)

    def _convert(self, model: Any, index: Mapping[str, RemoteTensor]) -> None:
        from transformers import core_model_loading as loading
        from transformers.conversion_mapping import get_model_conversion_mapping

        mapping = get_model_conversion_mapping(model)
        own = model.state_dict(keep_vars=True)
        renamings = [one for one in mapping if isinstance(one, loading.WeightRenaming)]
        converters = [one for one in mapping if isinstance(one, loading.WeightConverter)]
        by_pattern = {pattern: one for one in converters for pattern in one.source_patterns}
        collected: dict[str, dict[str, list[RemoteTensor]]] = {}
        for stored in sorted(index, key=loading.dot_natural_key):
            name, pattern = loading.rename_source_key(stored, renamings, converters, model.base_model_prefix, own)
            if name not in own:
                continue
            del self._found[stored]
            if pattern is None:
                self._found[name] = index[stored]
            else:
                collected.setdefault(name, {}).setdefault(pattern, []).append(index[stored])
        for name, groups in collected.items():
            converter = by_pattern[next(iter(groups))]
            stacked = _stacked(converter.operations, [groups.get(one, []) for one in converter.source_patterns])
            if stacked is None:
                self.rearranged.add(name)
            else:
                self._found[name] = stacked


def _stacked(operations: Sequence[Any], groups: Sequence[Sequence[RemoteTensor]]) -> StackedTensor | None:
    """What the operations make of one list of tensors for each projection, if they only lay them end to end."""
    steps = [(type(one).__name__, getattr(one, "dim", None)) for one in operations]
    if steps != [("MergeModulelist", 0), ("Concatenate", 1)][: 1 + (len(groups) > 1)]:
        return None
    if len({len(group) for group in groups}) > 1:
        first = next(one for group in groups for one in group)
        raise WrongCheckpoint(f"lacks some experts beside {first}", field="model", fix="choose another revision")
    parts = tuple(one for expert in zip(*groups, strict=True) for one in expert)
    if len({(one.dtype, one.shape) for one in parts}) > 1 or not parts[0].shape:
        return None
    rows, *rest = parts[0].shape
    return StackedTensor(parts, (len(groups[0]), len(groups) * rows, *rest))


class WrongCheckpoint(LocalError):
    """The repository's weights do not fit the model, so downloading them would not help."""
