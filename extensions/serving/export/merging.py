"""Merges an adapter into its base model with PEFT, one layer at a time.

The base model's weights stay mapped from their files, in their stored type, and a layer is merged in float32. A linear
layer with a plain LoRA is merged only when its weight is asked for. Any other is merged at once, written to a scratch
file and mapped from there. So only the layers in use need memory that the operating system cannot reclaim.
"""

from __future__ import annotations

import ctypes
import re
import warnings
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from ....common.phases import advance_phase, begin_phase
from ....common.platforms import is_linux
from ....executor.limits import NF4_PIECE
from ....executor.program.nf4 import quantize
from ....prepare.finetuning.text_aliases import aliases_of
from ....prepare.jobs.quantization import nf4_experts, nf4_layers
from ....protocol.errors import LocalError
from .adapter import Adapter, adapter_error
from .base_files import BaseFiles
from .rounding import PIECE_WEIGHTS

_WRONG_BASE_FIX = "give the model that it was trained on with `cyxnode export --base`"


@dataclass(frozen=True, slots=True)
class WeightChange:
    """The exact values of a weight without and with the adapter."""

    name: str  # Tied weights share it, so that they are rounded alike.
    before: Tensor
    source: Tensor | Callable[[], Tensor]

    def after(self) -> Tensor:
        """Return the merged values, which have the shape of `before`. Each call may compute them anew."""
        return self.source if isinstance(self.source, Tensor) else self.source()


@dataclass(frozen=True, slots=True)
class MergedModel:
    """A base model and what an adapter changes in it, before any rounding."""

    base: BaseFiles
    changes: dict[str, WeightChange]  # by the names in the base model's files
    config_changes: dict[str, Any]


@torch.no_grad()
def merge(adapter: Adapter, folder: Path) -> MergedModel:
    """Merge an adapter. The result is backed by files in the new `folder`. Raises LocalError and OSError."""
    begin_phase(f"loading the base model {adapter.base.name}")
    folder.mkdir()
    scratch = _Scratch(folder)
    base = BaseFiles(adapter.base, folder / "base")
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", ".*: not loaded, because")  # Such tensors are exported from the files.
        model = adapter.base.stored(base.dtype, base.weights_folder if adapter.base.quantization else None)
    stored_names = _stored_names(model, base)
    for name, weight in model.named_parameters():
        for stored_name in stored_names.get(name, ()):
            weight.data = base.tensors[stored_name]  # Loading rounds a tensor that is stored in a wider type.
    before = model.state_dict()
    config_changes: dict[str, Any] = {}
    if (rows := adapter.vocabulary_size) not in (None, len(model.get_input_embeddings().weight)):
        with torch.random.fork_rng(devices=[]):  # New rows that the adapter lacks must be the same in every export.
            torch.default_generator.manual_seed(0)
            model.resize_token_embeddings(rows, mean_resizing=False)
        config_changes["vocab_size"] = rows
    was_tied = model.get_input_embeddings().weight is model.get_output_embeddings().weight
    begin_phase("merging the adapter")
    dequantized, deferred = _merge_layers(model, adapter, scratch)
    after = model.state_dict()
    embedding, head = _embedding_names(model)
    for name in list(deferred):
        if name in (embedding, head) or name not in stored_names:  # These are compared or rearranged below.
            after[name] = scratch.mapped(deferred.pop(name)())
    changed = {name for name in after if name not in before or not _is_same(before[name], after[name])}
    if new_names := sorted(after.keys() - before.keys()):
        raise LocalError(f"{adapter.base.name} has no {new_names[0]}", field="adapter", fix="load it with PEFT")
    if was_tied:
        if _is_same(after[embedding], after[head]):
            stored_names[embedding] = stored_names.get(embedding, []) + stored_names.pop(head, [])
            changed.discard(head)
        else:  # Loading would overwrite one with the other.
            config_changes["tie_word_embeddings"] = False
            for name in {embedding, head} - stored_names.keys():
                stored_names[name] = list(_in_stored_form(model, {name: after[name]}))
                changed.add(name)
    before |= dequantized
    changes: dict[str, WeightChange] = {}
    for name in sorted((changed | deferred.keys()) & stored_names.keys()):
        change = WeightChange(name, _with_rows_of(after[name], before[name], scratch), deferred.get(name, after[name]))
        changes |= dict.fromkeys(stored_names[name], change)
    for change in _rearranged_changes(model, base, changed - stored_names.keys(), before, after):
        if change.name not in changes:
            changes[change.name] = WeightChange(
                change.name, scratch.mapped(change.before), scratch.mapped(change.after())
            )
    return MergedModel(base, changes, config_changes)


class _Scratch:
    """Moves tensors out of memory into memory-mapped files."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._count = 0

    def mapped(self, values: Tensor) -> Tensor:
        """Return a copy of `values` that is backed by a file."""
        self._count += 1
        path = self._folder / str(self._count)
        path.write_bytes(values.contiguous().view(-1).view(torch.uint8).numpy().data)
        _release_freed_memory()
        return torch.from_file(str(path), shared=False, size=values.numel(), dtype=values.dtype).view(values.shape)


def _release_freed_memory() -> None:
    """Counter the fragmentation of glibc's heap, which otherwise retains about half of all merged layers."""
    if is_linux() and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)):
        trim(0)


def _is_same(left: Tensor, right: Tensor) -> bool:
    return left.shape == right.shape and (left.data_ptr() == right.data_ptr() or torch.equal(left, right))


def _embedding_names(model: Any) -> tuple[str, str]:
    names = {module: f"{name}.weight" for name, module in model.named_modules()}
    return names[model.get_input_embeddings()], names[model.get_output_embeddings()]


def _with_rows_of(after: Tensor, before: Tensor, scratch: _Scratch) -> Tensor:
    """Resize `before` like `after`. The rows of new tokens do not count as an update, since they would dwarf it."""
    if before.shape == after.shape:
        return before
    return scratch.mapped(torch.cat([before[: len(after)], after[len(before) :]]))


def _stored_names(model: Any, base: BaseFiles) -> dict[str, list[str]]:
    """Return the names in the base model's files for each weight that loading at most renames."""
    from transformers import core_model_loading as loading
    from transformers.conversion_mapping import get_model_conversion_mapping

    rules = get_model_conversion_mapping(model)
    renamings = [rule for rule in rules if isinstance(rule, loading.WeightRenaming)]
    converters = [rule for rule in rules if isinstance(rule, loading.WeightConverter)]
    weights = model.state_dict()
    names: dict[str, list[str]] = {}
    for stored_name in base.tensors:
        name, pattern = loading.rename_source_key(stored_name, renamings, converters, model.base_model_prefix, weights)
        if name not in weights and stored_name in weights:
            names.setdefault(stored_name, []).append(stored_name)
        elif pattern is None:
            names.setdefault(name, []).append(stored_name)
    return names


def _rearranged_changes(
    model: Any, base: BaseFiles, names: set[str], before: dict[str, Tensor], after: dict[str, Tensor]
) -> Iterator[WeightChange]:
    """Yield the changes to tensors that loading stacks or splits, such as those of experts, one block at a time."""
    for block in sorted({re.sub(r"(\.\d+\.).*", r"\1", name) for name in names}):
        block_names = [name for name in after if name.startswith(block)]
        stored_before = _in_stored_form(model, {name: before[name] for name in block_names})
        for name, values in _in_stored_form(model, {name: after[name] for name in block_names}).items():
            if name not in base.tensors:
                fix = "load the base model, save it with save_pretrained, and give that folder with --base"
                raise LocalError(f"its files have no tensor {name}", field="base", fix=fix)
            if not _is_same(base.tensors[name], values):
                yield WeightChange(name, stored_before[name], values)


def _in_stored_form(model: Any, weights: dict[str, Tensor]) -> dict[str, Tensor]:
    from transformers.core_model_loading import revert_weight_conversion

    return dict(revert_weight_conversion(model, weights))


def _merge_layers(
    model: Any, adapter: Adapter, scratch: _Scratch
) -> tuple[dict[str, Tensor], dict[str, Callable[[], Tensor]]]:
    """Merge the adapter into `model`, except for plain LoRA layers.

    Returns the NF4 values that training used in place of the stored weights, and the functions that merge those layers.
    """
    from peft.tuners.tuners_utils import BaseTunerLayer

    quantized = set[tuple[nn.Module, str]]()
    if adapter.quantization:
        quantized.update((layer, "weight") for layer in nf4_layers(model))
        quantized.update(nf4_experts(model) if adapter.quantization.experts else ())
    quantized_layers = {layer for layer, _ in quantized}
    paths = {module: path for path, module in model.named_modules()}
    peft_model = _with_adapter(model, adapter)
    tuners: dict[nn.Module, list[Any]] = {}
    for module in peft_model.modules():
        if isinstance(module, BaseTunerLayer):
            tuners.setdefault(module.get_base_layer(), []).append(module)
    dequantized = {}
    deferred: dict[nn.Module, Callable[[], Tensor]] = {}
    layers = [module for module in model.modules() if module in tuners or module in quantized_layers]
    for number, layer in enumerate(layers, 1):
        advance_phase(f"layer {number} of {len(layers)}")
        if layer not in quantized_layers and all(map(_is_plain_update, tuners[layer])):
            (tuner,) = tuners[layer]
            deferred[layer] = partial(_merged_weight, layer.get_parameter("weight").data, tuner)
            tuner.merged_adapters.append("default")  # This keeps `merge_and_unload` from merging it.
            continue
        for name, weight in list(layer.named_parameters(recurse=False)):
            values = weight.data
            if adapter.quantization and (layer, name) in quantized:
                compute_dtype = torch.bfloat16 if adapter.quantization.precision == "bf16" else torch.float32
                pieces = torch.split(values.reshape(-1), NF4_PIECE)
                values = quantize(pieces, values.shape, compute_dtype, values.device).dequantize()
                dequantized[f"{paths[layer]}.{name}"] = scratch.mapped(values)
            # Merge into a copy, so that a tied weight is not changed.
            setattr(layer, name, nn.Parameter(values.to(torch.float32, copy=True), requires_grad=False))
        for tuner in tuners.get(layer, ()):
            tuner.merge()
        for weight in layer.parameters(recurse=False):
            weight.data = scratch.mapped(weight.data)
    with warnings.catch_warnings(action="ignore"):  # PEFT warns that the layers are already merged.
        peft_model.merge_and_unload()
    modules = model.named_modules(remove_duplicate=False)
    return dequantized, {f"{path}.weight": deferred[module] for path, module in modules if module in deferred}


def _is_plain_update(tuner: Any) -> bool:
    """Return whether merging only adds a float32 matrix other than zero to a layer's weight."""
    from peft.tuners.lora import Linear

    if type(tuner) is not Linear or tuner.lora_variant or not tuner.scaling.get("default"):
        return False
    factors = tuner.lora_A["default"], tuner.lora_B["default"]
    return all(part.bias is None and part.weight.dtype == torch.float32 and part.weight.any() for part in factors)


@torch.no_grad()
def _merged_weight(weight: Tensor, tuner: Any) -> Tensor:
    merged: Tensor = tuner.get_delta_weight("default").contiguous()
    pieces = (torch.split(tensor.reshape(-1), PIECE_WEIGHTS) for tensor in (merged, weight))
    for update, base in zip(*pieces, strict=True):  # Adding all at once would make a float32 copy of the weight.
        update.add_(base.float())
    return merged


def _with_adapter(model: Any, adapter: Adapter) -> Any:
    """Load the adapter into the model.

    Missing and unexpected weights raise LocalError, whereas PEFT only warns about the former and drops the latter.
    """
    from peft import PeftModel

    try:
        with warnings.catch_warnings(action="ignore"):  # PEFT warns about tied weights, which this module handles.
            peft_model = PeftModel(model, adapter.config)
            for name, weight in peft_model.named_parameters():
                if name.replace(".modules_to_save.default", "") in adapter.tensors:
                    # Loading must neither round the trained values nor overwrite the base model's.
                    weight.data = weight.data.to(torch.float32, copy=True)
            key_mapping = getattr(model, "_checkpoint_conversion_mapping", None) or None
            load_result = peft_model.load_adapter(
                str(adapter.folder), "default", torch_device="cpu", key_mapping=key_mapping
            )
    except (ValueError, RuntimeError, KeyError, TypeError) as error:
        raise adapter_error(f"it does not fit {adapter.base.name}", error, _WRONG_BASE_FIX) from None
    # PEFT saves a resized embedding that was trained under a second name too
    unexpected = [name for name in load_result.unexpected_keys if not name.endswith(".modules_to_save.weight")]
    aliases = aliases_of(adapter.tensors)
    if unexpected := [name for name in unexpected if name not in aliases]:
        problem = f"{adapter.base.name} has no place for {unexpected[0][:120]}"
        raise LocalError(problem, field="adapter", fix=_WRONG_BASE_FIX)
    if load_result.missing_keys:
        raise LocalError(f"it lacks {load_result.missing_keys[0]}", field="adapter", fix=_WRONG_BASE_FIX)
    return peft_model
