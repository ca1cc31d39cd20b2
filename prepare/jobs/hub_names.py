"""Finds the stored tensors behind each weight of a model, under the names that `from_pretrained` would give them.

A checkpoint often has other names than the model's code, and one tensor for each expert where the model has one for
all. transformers keeps the table of those conversions.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import nn

from ...executor.data.quantized import Quantization
from ...protocol.errors import LocalError
from ..capture.pretrained import is_pretrained
from ..datasets.notes import summarize_names
from .hub_index import RemoteTensor
from .quantized_checkpoint import QuantizedTensor, grouped_index, stack_quantized


@dataclass(frozen=True, slots=True, eq=False)
class StackedTensor:
    """A weight whose bytes are those of several stored tensors of one size, one after another."""

    parts: tuple[RemoteTensor, ...]
    shape: tuple[int, ...]

    @property
    def dtype(self) -> str:
        """The dtype shared by all parts."""
        return self.parts[0].dtype

    def __str__(self) -> str:
        return f"{self.parts[0]} and {len(self.parts) - 1} more"

    def __deepcopy__(self, memo: object) -> StackedTensor:
        return self


StoredWeight = RemoteTensor | StackedTensor | QuantizedTensor
_Entry = RemoteTensor | QuantizedTensor


class StoredWeights:
    """A repository's tensors by the names that `model` has for them."""

    def __init__(
        self, model: nn.Module, index: Mapping[str, RemoteTensor], quantization: Quantization | None = None
    ) -> None:
        entries = grouped_index(index, quantization)
        self._prefix = f"{getattr(model, 'base_model_prefix', '')}."
        self._weights: dict[str, StoredWeight] = dict(entries)
        self.rearranged: set[str] = set()
        """The names of weights stored in a layout that nodes cannot convert."""
        if is_pretrained(model):
            self._convert(model, entries)

    def find(self, names: Sequence[str]) -> StoredWeight | None:
        """Return the stored weight for any of `names`, with or without the base model's prefix."""
        prefix = self._prefix
        candidates = (*names, *(name.removeprefix(prefix) for name in names), *(prefix + name for name in names))
        return next((self._weights[name] for name in candidates if name in self._weights), None)

    def unused(self, model: nn.Module) -> list[str]:
        """Return the names of the stored tensors that have no place in `model`.

        As in `from_pretrained`, this leaves out the obsolete tensors that a Transformers model is known to ignore.
        """
        used = {id(self.find([name])) for name in model.state_dict(keep_vars=True)}
        obsolete = list(getattr(model, "_keys_to_ignore_on_load_unexpected", None) or ())
        if is_pretrained(model):
            obsolete += [r"rotary_emb\.inv_freq", r"(^|\.)position_ids$"]
        names = [name for name, weight in self._weights.items() if id(weight) not in used]
        return [name for name in names if not any(re.search(pattern, name) for pattern in obsolete)]

    def _convert(self, model: Any, index: Mapping[str, _Entry]) -> None:
        from transformers import core_model_loading as loading
        from transformers.conversion_mapping import get_model_conversion_mapping

        mapping = get_model_conversion_mapping(model)
        state_dict = model.state_dict(keep_vars=True)
        renamings = [rule for rule in mapping if isinstance(rule, loading.WeightRenaming)]
        converters = [rule for rule in mapping if isinstance(rule, loading.WeightConverter)]
        by_pattern = {pattern: rule for rule in converters for pattern in rule.source_patterns}
        groups_by_name: dict[str, dict[str, list[_Entry]]] = {}
        for stored_name in sorted(index, key=loading.dot_natural_key):
            name, pattern = loading.rename_source_key(
                stored_name, renamings, converters, model.base_model_prefix, state_dict
            )
            if name not in state_dict:
                continue
            del self._weights[stored_name]
            entry = index[stored_name]
            if isinstance(entry, QuantizedTensor) and state_dict[name].dim() > 1:
                entry = entry.with_columns(state_dict[name].shape[-1])
            if pattern is None:
                self._weights[name] = entry
            else:
                groups_by_name.setdefault(name, {}).setdefault(pattern, []).append(entry)
        for name, groups in groups_by_name.items():
            converter = by_pattern[next(iter(groups))]
            stacked = _stacked(converter.operations, [groups.get(rule, []) for rule in converter.source_patterns])
            if stacked is None:
                self.rearranged.add(name)
            else:
                self._weights[name] = stacked


def warn_of_unused(checkpoint: str, model: nn.Module, names: Iterable[str]) -> None:
    """Tell the user about the tensors of a checkpoint that are not loaded into `model`, if there are any."""
    if unused := sorted(names):
        text = f"{checkpoint}: not loaded, because {type(model).__name__} has no place for them: "
        warnings.warn_explicit(text + summarize_names(unused), UserWarning, "cyxnode", 0)


def _stacked(operations: Sequence[Any], groups: Sequence[Sequence[_Entry]]) -> StoredWeight | None:
    """Return the stacked weight if the conversion only concatenates the stored bytes, or else None.

    `groups` holds one list of per-expert tensors for each projection.
    """
    steps = [(type(operation).__name__, getattr(operation, "dim", None)) for operation in operations]
    if steps != [("MergeModulelist", 0), ("Concatenate", 1)][: 1 + (len(groups) > 1)]:
        return None
    if len({len(group) for group in groups}) > 1:
        first = next(tensor for group in groups for tensor in group)
        raise WrongCheckpoint(f"lacks some experts beside {first}", field="model", fix="choose another revision")
    entries = [tensor for expert in zip(*groups, strict=True) for tensor in expert]
    parts = tuple(tensor for tensor in entries if isinstance(tensor, RemoteTensor))
    if len(parts) < len(entries):
        return stack_quantized(entries, len(groups[0]))
    if len({(tensor.dtype, tensor.shape) for tensor in parts}) > 1 or not parts[0].shape:
        return None
    rows, *rest = parts[0].shape
    return StackedTensor(parts, (len(groups[0]), len(groups) * rows, *rest))


class WrongCheckpoint(LocalError):
    """The repository's weights do not fit the model, so downloading them would not help."""
