"""Finds the files of a base model, which a merged folder copies wherever the adapter changes nothing."""

from __future__ import annotations

import json
import math
import shutil
from collections import Counter
from dataclasses import dataclass
from fnmatch import fnmatch
from pathlib import Path
from typing import Any

import msgspec
import torch
from safetensors import SafetensorError, safe_open
from safetensors.torch import save_file
from torch import Tensor

from ....executor.data.quantized import read_state
from ....prepare.capture.placeholders import read_values
from ....prepare.finetuning.base_model import BaseModel, progress_if_watched
from ....prepare.jobs.hub_index import ShardIndex, read_folder_index
from ....prepare.jobs.quantized_checkpoint import QuantizedTensor, grouped_index
from ....protocol.causes import cause_of
from ....protocol.errors import LocalError

INDEX_FILE = "model.safetensors.index.json"
_SINGLE_FILE = "model.safetensors"
TEMPLATES_FOLDER = "additional_chat_templates"
_TEMPLATES = f"{TEMPLATES_FOLDER}/*.jinja"
_WEIGHT_SUFFIXES = "safetensors bin pt pth ckpt gguf onnx onnx_data h5 msgpack ot tflite npz nemo index.json"
# Other copies of the weights would lack the update, and some programs prefer them.
_NOT_COPIED = [".*", *(f"*.{suffix}" for suffix in _WEIGHT_SUFFIXES.split())]
_SHARD_VALUES = 1 << 29  # A dequantized shard is held in memory, and ends with the tensor that exceeds this.
_DAMAGED_FIX = "download or save the base model again"


@dataclass(frozen=True, slots=True)
class Shard:
    """A safetensors file, whose tensors are memory-mapped."""

    path: Path
    tensors: dict[str, Tensor]
    type_names: dict[str, str]
    metadata: dict[str, str] | None

    @classmethod
    def open(cls, path: Path) -> Shard:
        """Map the file at `path`. Raises OSError and SafetensorError."""
        with safe_open(path, framework="pt") as file:
            tensors = {name: file.get_tensor(name) for name in file.offset_keys()}
            return cls(path, tensors, {name: file.get_slice(name).get_dtype() for name in tensors}, file.metadata())


class BaseFiles:
    """A base model as it is stored. Quantized weights and other formats first become plain safetensors in `scratch`."""

    def __init__(self, base: BaseModel, scratch: Path) -> None:
        self._base = base
        entry_file = None if base.quantization else base.file(_SINGLE_FILE) or base.file(INDEX_FILE)
        if base.quantization:
            _save_dequantized(base, scratch)
        elif entry_file is None:
            _save_as_safetensors(base.stored(), scratch)
        self.weights_folder = scratch if entry_file is None else Path(entry_file).parent
        self.is_sharded = not (self.weights_folder / _SINGLE_FILE).exists()
        try:
            names = _shard_names(self.weights_folder) if self.is_sharded else [_SINGLE_FILE]
            if entry_file is not None:
                for name in names:
                    base.file(name)  # Downloads the shard.
            self.shards = [Shard.open(self.weights_folder / name) for name in names]
        except (OSError, ValueError, SafetensorError) as error:
            raise LocalError(f"its weights cannot be read: {cause_of(error)}", field="base", fix=_DAMAGED_FIX) from None
        self.tensors = {name: tensor for shard in self.shards for name, tensor in shard.tensors.items()}

    @property
    def dtype(self) -> torch.dtype:
        """The type in which most weights are stored."""
        counts = Counter({torch.float32: 0})
        for tensor in self.tensors.values():
            if tensor.is_floating_point() and tensor.dim() < 4:  # Old models store attention masks too.
                counts[tensor.dtype] += tensor.numel()
        return counts.most_common(1)[0][0]

    def copy_all_but_weights(self, target: Path) -> None:
        """Copy the configuration, tokenizer, licence and similar files into the folder `target`."""
        config_file = self._base.file("config.json")
        source = self.weights_folder if config_file is None else Path(config_file).parent
        if not self._base.is_local:
            self._download_all_but_weights(source)
        for path in [*source.iterdir(), *source.glob(_TEMPLATES)]:
            if path.is_file() and _is_copied(path.name):
                copy = target / path.relative_to(source)
                copy.parent.mkdir(exist_ok=True)
                shutil.copyfile(path, copy)
        if self._base.quantization:
            shutil.copyfile(self.weights_folder / "config.json", target / "config.json")

    def _download_all_but_weights(self, cached: Path) -> None:
        """Raises LocalError unless every file that the repository lists for the copy is on this machine."""
        fix = f"try again when the hub can be reached, or export only the cached files with --base {cached}"
        names = [name for name in self._repository_files(fix) if _is_copied(name) or fnmatch(name, _TEMPLATES)]
        if missing := [name for name in names if self._base.file(name) is None]:
            problem = f"these files of {self._base.name} cannot be downloaded: {', '.join(missing)}"
            raise LocalError(problem, field="base", fix=fix)

    def _repository_files(self, fix: str) -> list[str]:
        from huggingface_hub import HfApi

        try:
            return list(HfApi().list_repo_files(self._base.name, revision=self._base.revision))
        except Exception as error:  # The HTTP client's errors share no base class.
            problem = f"the files of {self._base.name} cannot be listed, so some could be missing: {cause_of(error)}"
            raise LocalError(problem, field="base", fix=fix) from None


def read_settings(path: Path) -> dict[str, Any]:
    """Return the object in one of a model's JSON files, or an empty one if there is no such file."""
    if not path.exists():
        return {}
    try:
        settings = json.loads(path.read_bytes())
    except (ValueError, RecursionError) as error:
        raise LocalError(f"{path.name} is invalid: {cause_of(error)}", field="base", fix=_DAMAGED_FIX) from None
    if not isinstance(settings, dict):
        raise LocalError(f"{path.name} does not hold a JSON object", field="base", fix=_DAMAGED_FIX)
    return settings


def update_settings(path: Path, changes: dict[str, Any]) -> None:
    """Set keys of a JSON file. The file keeps its bytes if it already has these values."""
    settings = read_settings(path)
    if settings | changes != settings:
        path.write_text(json.dumps(settings | changes, indent=2, ensure_ascii=False) + "\n", encoding="utf-8")


def _is_copied(name: str) -> bool:
    return "/" not in name and not any(fnmatch(name, pattern) for pattern in _NOT_COPIED)


def _shard_names(folder: Path) -> list[str]:
    names = sorted(set(msgspec.convert(read_settings(folder / INDEX_FILE), ShardIndex).weight_map.values()))
    if not names or any(Path(name).name != name for name in names):
        raise ValueError(f"{INDEX_FILE} must name files in its own folder")
    return names


def _save_dequantized(base: BaseModel, folder: Path) -> None:
    """Write a quantized model's configuration and weights into a new folder, with the values that nodes use."""
    source = base.safetensors_folder()
    weights = grouped_index(read_folder_index(source), base.quantization)
    shards: dict[int, list[str]] = {}
    value_count = 0
    for name, weight in weights.items():
        if isinstance(weight, QuantizedTensor) and weight.encoding.is_bitsandbytes:
            weights[name] = weight.with_columns(read_state(name, weight.components[0][2].download()).shape[1])
        shards.setdefault(value_count // _SHARD_VALUES, []).append(name)
        value_count += math.prod(weight.shape)
    folder.mkdir()
    weight_map: dict[str, str] = {}
    size = 0
    for number, names in enumerate(shards.values(), 1):
        file_name = f"model-{number:05}-of-{len(shards):05}.safetensors"
        tensors = {name: read_values(weights[name]) for name in names}
        try:
            save_file(tensors, folder / file_name, {"format": "pt"})
        except SafetensorError as error:  # For example, the disk is full.
            raise OSError(cause_of(error)) from None
        weight_map |= dict.fromkeys(names, file_name)
        size += sum(tensors.pop(name).nbytes for name in names)
    update_settings(folder / INDEX_FILE, {"metadata": {"total_size": size}, "weight_map": weight_map})
    config = read_settings(source / "config.json")
    for section in (config, config.get("text_config") or {}):
        section.pop("quantization_config", None)
    update_settings(folder / "config.json", config)


def _save_as_safetensors(model: Any, folder: Path) -> None:
    is_from_gguf = vars(model).pop("hf_quantizer", None) is not None  # Loading has dequantized it.
    vars(model.config).pop("quantization_config", None)
    with progress_if_watched():
        model.save_pretrained(folder, max_shard_size="2GB", save_original_format=not is_from_gguf)
