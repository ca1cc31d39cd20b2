"""Merges an adapter into its base model with PEFT, one layer at a time.

The base model's weights stay mapped from their files, in their stored type. A layer is merged in float32, written to a
scratch file and mapped from there, so only one layer at a time needs memory that the operating system cannot reclaim.
"""

from __future__ import annotations

import warnings
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
from torch import Tensor, nn

from ...executor.program.nf4 import quantize
from ...protocol.errors import LocalError
from ..finetuning.base_model import progress_if_watched
from ..finetuning.targets import nf4_layers
from .adapter import Adapter, adapter_error

_SHARD_SIZE = "2GB"  # safetensors holds a whole shard while it writes
_WRONG_BASE_FIX = "give the model that it was trained on with `cyxnode export --base`"


def save_merged(adapter: Adapter, folder: Path, dtype: str | None, end_tokens: list[int]) -> None:
    """Write weights and configuration into `folder`, in `dtype` or else the base model's. Generation stops at
    `end_tokens` too. Raises LocalError and OSError."""
    model = adapter.base.stored(multimodal=any(".language_model." in name for name in adapter.tensors))
    target = model.dtype if dtype is None else getattr(torch, dtype)
    if (rows := adapter.vocabulary_size) not in (None, len(model.get_input_embeddings().weight)):
        model.resize_token_embeddings(rows, mean_resizing=False)
    with TemporaryDirectory(dir=folder.parent, ignore_cleanup_errors=True) as scratch, torch.no_grad():
        _merge(model, adapter, _Scratch(Path(scratch), model.dtype, target))
        _untie_if_different(model)
        stops = model.generation_config.eos_token_id
        if stops is None:
            stops = []
        stops = [stops] if isinstance(stops, int) else list(stops)
        if new_stops := [token for token in end_tokens if token not in stops]:
            model.generation_config.eos_token_id = stops + new_stops
        is_from_gguf = vars(model).pop("hf_quantizer", None) is not None  # loading has dequantized it
        vars(model.config).pop("quantization_config", None)
        with progress_if_watched():
            model.save_pretrained(folder, max_shard_size=_SHARD_SIZE, save_original_format=not is_from_gguf)


class _Scratch:
    """Moves merged weights out of memory into memory-mapped files."""

    def __init__(self, folder: Path, stored: torch.dtype, target: torch.dtype) -> None:
        self._folder = folder
        self._stored = stored
        self._target = target
        self._count = 0

    def dtype_for(self, weight: Tensor) -> torch.dtype:
        """Return a weight's output dtype. Weights that Transformers keeps in float32 in a 16-bit model stay float32."""
        return self._target if weight.dtype == self._stored or self._target == torch.float32 else weight.dtype

    def offload(self, weight: nn.Parameter, dtype: torch.dtype) -> None:
        """Convert `weight` to its final dtype, and replace its memory with a mapped file."""
        values = weight.data.to(dtype).contiguous()
        if not values.isfinite().all():
            raise LocalError(f"the merged weights do not fit {dtype}", field="dtype", fix="choose float32")
        self._count += 1
        path = self._folder / str(self._count)
        path.write_bytes(values.view(-1).view(torch.uint8).numpy().data)
        weight.data = torch.from_file(str(path), shared=False, size=values.numel(), dtype=dtype).view(values.shape)


def _merge(model: Any, adapter: Adapter, scratch: _Scratch) -> None:
    from peft.tuners.tuners_utils import BaseTunerLayer

    quantized = set(nf4_layers(model)) if adapter.quantization else set()
    dtypes = {name: scratch.dtype_for(weight) for name, weight in model.named_parameters(remove_duplicate=False)}
    peft_model = _with_adapter(model, adapter)
    tuners: dict[nn.Module, list[Any]] = {}
    for module in peft_model.modules():
        if isinstance(module, BaseTunerLayer):
            tuners.setdefault(module.get_base_layer(), []).append(module)
    layers = {
        submodule: name for name, submodule in model.named_modules() if submodule in tuners or submodule in quantized
    }
    merged_weights = set()
    for layer, path in layers.items():
        for name, weight in list(layer.named_parameters(recurse=False)):
            values = weight.data
            if adapter.quantization and layer in quantized and name == "weight":
                compute_dtype = torch.bfloat16 if adapter.quantization.precision == "bf16" else torch.float32
                values = quantize([values.reshape(-1)], values.shape, compute_dtype, values.device).dequantize()
            # Merge into a copy, so that a tied weight is not changed.
            setattr(layer, name, nn.Parameter(values.to(torch.float32, copy=True), requires_grad=False))
        for tuner in tuners.get(layer, ()):
            tuner.merge()
        path = path.replace(".token_adapter", "").replace(".base_layer", "")
        for name, weight in layer.named_parameters(recurse=False):
            scratch.offload(weight, dtypes.get(f"{path}.{name}", weight.dtype))
            merged_weights.add(weight)
    with warnings.catch_warnings(action="ignore"):  # PEFT warns that the layers are already merged.
        peft_model.merge_and_unload()
    for name, weight in model.named_parameters():
        if weight not in merged_weights and weight.dtype != dtypes[name]:
            scratch.offload(weight, dtypes[name])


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
                    weight.data = weight.data.float()  # Otherwise loading would round the trained values.
            key_mapping = getattr(model, "_checkpoint_conversion_mapping", None) or None
            load_result = peft_model.load_adapter(
                str(adapter.folder), "default", torch_device="cpu", key_mapping=key_mapping
            )
    except (ValueError, RuntimeError, KeyError, TypeError) as error:
        raise adapter_error(f"it does not fit {adapter.base.name}", error, _WRONG_BASE_FIX) from None
    # PEFT saves a resized embedding that was trained under a second name too
    if unexpected := [name for name in load_result.unexpected_keys if not name.endswith(".modules_to_save.weight")]:
        problem = f"{adapter.base.name} has no place for {unexpected[0][:120]}"
        raise LocalError(problem, field="adapter", fix=_WRONG_BASE_FIX)
    if load_result.missing_keys:
        raise LocalError(f"it lacks {load_result.missing_keys[0]}", field="adapter", fix=_WRONG_BASE_FIX)
    return peft_model


def _untie_if_different(model: Any) -> None:
    """Untie the embedding and the head if merging made them differ, since loading would overwrite one of them."""
    embedding = model.get_input_embeddings()
    head = model.get_output_embeddings()
    if not getattr(model.config, "tie_word_embeddings", False):
        return
    if torch.equal(embedding.weight, head.weight):
        head.weight = embedding.weight
    else:
        model.config.tie_word_embeddings = model.config.get_text_config().tie_word_embeddings = False
