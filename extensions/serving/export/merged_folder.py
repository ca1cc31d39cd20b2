"""Writes the weights and configuration of a merged folder as edits of the base model's files.

`save_pretrained` would rewrite them in the form of the installed transformers, which older versions and Ollama misread.
"""

from __future__ import annotations

import json
import os
import shutil
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, BinaryIO

import torch
from torch import Tensor

from ....protocol.errors import LocalError
from .base_files import INDEX_FILE, Shard, read_settings, update_settings
from .merging import MergedModel
from .rounding import FloatFormat, UpdateMeasurement, chunks, chunks_to_write
from .threads import tensor_threads

_TYPE_NAMES = {torch.float64: "F64", torch.float32: "F32", torch.bfloat16: "BF16", torch.float16: "F16"}
_DTYPE_KEYS = {"dtype", "torch_dtype"}
_UNSYNCED_MAX_BYTES = 1 << 27  # The disk then works while further tensors are computed, and not only at the end.


def write_weights(model: MergedModel, folder: Path, dtype_name: str) -> UpdateMeasurement:
    """Write the weights under the base model's file and tensor names, and measure the update that they hold."""
    base = model.base
    base_dtype = base.dtype
    target_dtype: torch.dtype = getattr(torch, dtype_name)

    def output_dtype(name: str) -> torch.dtype:
        """Tensors that a 16-bit model stores in float32 stay float32."""
        dtype = base.tensors[name].dtype if name in base.tensors else base_dtype
        is_widened = dtype.is_floating_point and target_dtype.itemsize > base_dtype.itemsize
        return target_dtype if dtype == base_dtype or is_widened else dtype

    measurement = UpdateMeasurement()
    for shard in base.shards:
        new_names = sorted(model.changes.keys() - base.tensors.keys()) if shard is base.shards[-1] else []
        dtypes = {name: output_dtype(name) for name in [*shard.tensors, *new_names]}
        _write_shard(model, shard, dtypes, folder / shard.path.name, measurement)
    if base.is_sharded:
        _write_index(model, [Shard.open(folder / shard.path.name) for shard in base.shards], folder / INDEX_FILE)
    return measurement


def update_config(model: MergedModel, folder: Path, dtype_name: str | None) -> None:
    """Apply the adapter's changes to the copy of config.json, and the type of the weights if one is given."""
    config = read_settings(folder / "config.json")
    text_config = config.get("text_config") or config
    text_config.update(model.config_changes)
    for key, value in model.config_changes.items():
        if key in config or key == "tie_word_embeddings":
            config[key] = value
    if dtype_name is not None:
        for section in (config, *config.values()):
            if isinstance(section, dict):
                section.update(dict.fromkeys(_DTYPE_KEYS & section.keys(), dtype_name))
    update_settings(folder / "config.json", config)


def add_stop_tokens(folder: Path, text_config: Any, token_ids: Sequence[int]) -> None:
    """Make generation stop at `token_ids` too."""
    path = folder / "generation_config.json"
    settings = read_settings(path)
    if not path.exists():  # transformers then takes these from the model's configuration.
        settings = {key: getattr(text_config, key, None) for key in ("bos_token_id", "eos_token_id", "pad_token_id")}
    stops = settings.get("eos_token_id")
    stops = [stops] if isinstance(stops, int) else stops or []
    if not isinstance(stops, list):
        raise LocalError(f"{path.name} has an invalid eos_token_id", field="base", fix="make it a list of token ids")
    if new_stops := [token_id for token_id in dict.fromkeys(token_ids) if token_id not in stops]:
        update_settings(path, settings | {"eos_token_id": stops + new_stops})


def _write_shard(
    model: MergedModel, shard: Shard, dtypes: dict[str, torch.dtype], path: Path, measurement: UpdateMeasurement
) -> None:
    """Write a safetensors file a few tensors at a time. The library's writer needs all of a file's tensors at once."""
    if all(name not in model.changes and shard.tensors[name].dtype == dtype for name, dtype in dtypes.items()):
        shutil.copyfile(shard.path, path)
        return
    names = sorted(dtypes, key=lambda name: -dtypes[name].itemsize)  # This order aligns every tensor.
    header: dict[str, Any] = {"__metadata__": shard.metadata} if shard.metadata else {}
    offset = 0
    for name in names:
        shape = (model.changes[name].before if name in model.changes else shard.tensors[name]).shape
        end = offset + shape.numel() * dtypes[name].itemsize
        type_name = _TYPE_NAMES.get(dtypes[name]) or shard.type_names[name]
        header[name] = {"dtype": type_name, "shape": list(shape), "data_offsets": [offset, end]}
        offset = end
    encoded = json.dumps(header, separators=(",", ":")).encode()
    encoded += b" " * (-len(encoded) % 8)
    encoded = len(encoded).to_bytes(8, "little") + encoded

    def write(name: str) -> UpdateMeasurement:
        with path.open("r+b") as file:
            file.seek(len(encoded) + header[name]["data_offsets"][0])
            return _write_tensor(model, name, dtypes[name], file)

    with path.open("wb") as file, tensor_threads() as threads:
        file.write(encoded)
        synced_bytes = 0
        for name, tensor_measurement in zip(names, threads.map(write, names), strict=True):
            measurement.include(tensor_measurement)
            if (end := header[name]["data_offsets"][1]) > synced_bytes + _UNSYNCED_MAX_BYTES:
                os.fsync(file.fileno())
                synced_bytes = end


def _write_tensor(model: MergedModel, name: str, dtype: torch.dtype, file: BinaryIO) -> UpdateMeasurement:
    measurement = UpdateMeasurement()
    if change := model.changes.get(name):
        parts = chunks_to_write(change.before, change.after(), FloatFormat(dtype), change.name, measurement)
    else:
        parts = _converted_chunks(model.base.tensors[name], dtype)
    try:
        for values in parts:
            file.write(values.to(dtype).view(torch.uint8).numpy().data)
    except OverflowError:
        raise LocalError(f"the merged weights do not fit {dtype}", field="dtype", fix="choose float32") from None
    return measurement


def _converted_chunks(tensor: Tensor, dtype: torch.dtype) -> Iterator[Tensor]:
    for values in chunks(tensor):
        converted = values.to(dtype)
        if dtype != tensor.dtype and not converted.isfinite().all():
            raise OverflowError
        yield converted


def _write_index(model: MergedModel, shards: list[Shard], path: Path) -> None:
    shutil.copyfile(model.base.weights_folder / INDEX_FILE, path)
    tensors = [tensor for shard in shards for tensor in shard.tensors.values()]
    size = sum(tensor.nbytes for tensor in tensors)
    if model.config_changes or size != sum(tensor.nbytes for tensor in model.base.tensors.values()):
        metadata = {"total_parameters": sum(tensor.numel() for tensor in tensors), "total_size": size}
        weight_map = {name: shard.path.name for shard in shards for name in shard.tensors}
        update_settings(path, {"metadata": metadata, "weight_map": weight_map})
