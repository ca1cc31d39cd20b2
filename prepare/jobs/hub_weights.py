"""Divides the frozen tensors of a captured model into those that the buyer uploads and those that a hub serves.

A tensor that is loaded locally is fetched from the Hub only if the Hub's file provably holds the same values.
"""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, cast, get_args

import numpy as np
import torch
from msgspec import UNSET, UnsetType, msgpack
from torch import Tensor, nn

from ...executor.data.scratch import join_arrays, spooled_tensors
from ...executor.data.tensors import TYPES, Array, bytes_of_array
from ...executor.program.document import ProgramDocument
from ...executor.steps.frozen import shared_tensor
from ...executor.steps.layout import array_of
from ...executor.steps.quantized_sources import upload_tables
from ...protocol.errors import LocalError
from ...protocol.hub import HubFile, HubTensor, StoredType
from ...protocol.limits.data import HUB_FILES_MAX, STORED_MAX_BYTES
from ...protocol.limits.shared import SPEC_MAX_BYTES
from ..capture.placeholders import LINK, Placeholder, read_values
from .quantized_checkpoint import QuantizedTensor

if TYPE_CHECKING:
    from .hub_index import RemoteFile, RemoteTensor
    from .hub_names import StoredWeight

FLOAT_TYPES: tuple[str, ...] = get_args(StoredType)
_FILE_LIST_MAX_BYTES = SPEC_MAX_BYTES - 2_048  # 2,048 bytes are enough for the rest of an order.


@dataclass(frozen=True, slots=True)
class FrozenSources:
    """The blob of frozen tensors to upload, and the Hub files that provide the others."""

    upload: memoryview | None
    hub: tuple[HubFile, ...] | UnsetType


def frozen_sources(
    document: ProgramDocument, tensors: Mapping[str, Tensor], parameters: Mapping[str, nn.Parameter]
) -> FrozenSources:
    """Decide where nodes get each frozen tensor from.

    Raises LocalError, or TransientError if a file is needed for comparison and the Hub does not respond.
    """
    frozen = {spec.name: index for index, spec in enumerate(document.tensors) if spec.kind == "fixed"}
    sources = _on_hub(parameters, frozen) | {name: _source_of(parameters[name]) for name in document.quantized or ()}
    in_folder = {name: weight for name, weight in sources.items() if weight.parts[0].file.local_path}
    arrays = _folder_arrays(in_folder)
    by_file: dict[bytes, tuple[RemoteFile, list[HubTensor], list[int]]] = {}
    for name, weight in sources.items():
        if name in in_folder:
            continue
        for part, tensor in enumerate(weight.parts):
            _, hub_tensors, parts = by_file.setdefault(tensor.file.sha256, (tensor.file, [], []))
            if not isinstance(weight, QuantizedTensor):
                hub_tensors.append(HubTensor(frozen[name], cast(StoredType, tensor.dtype), tensor.offset))
                parts.append(part)
        if isinstance(weight, QuantizedTensor):
            numbers = {digest: number for number, digest in enumerate(by_file, 1)}
            locations = [(numbers[tensor.file.sha256], tensor.offset, tensor.nbytes) for tensor in weight.parts]
            arrays[name] = np.array(locations, np.int64).reshape(len(weight.components), -1, 3)
    if len(by_file) > HUB_FILES_MAX:
        raise LocalError(f"uses {len(by_file)} files on a hub", field="model", fix=f"at most {HUB_FILES_MAX}")
    files = tuple(
        HubFile(
            repository=file.repository,
            revision=file.revision,
            path=file.path,
            sha256=file.sha256,
            size=file.size,
            tensors=tuple(hub_tensors),
            gated=file.gated or UNSET,
            parts=tuple(parts) if any(parts) else UNSET,
        )
        for file, hub_tensors, parts in by_file.values()
    )
    if (size := len(msgpack.encode(files))) > _FILE_LIST_MAX_BYTES:
        message = f"has so many tensors that naming them takes {size} bytes, and {_FILE_LIST_MAX_BYTES} are allowed"
        raise LocalError(message, field="model", fix="use a model with fewer experts")
    local_tensors = {name: tensors[name] for name in frozen if name not in sources}
    arrays |= {
        name: array_of(_narrowed(tensor) if name in parameters else tensor) for name, tensor in local_tensors.items()
    }
    check_upload_size(sum(tensor.nbytes for tensor in arrays.values()))
    return FrozenSources(spooled_tensors(arrays) if arrays else None, files or UNSET)


def _folder_arrays(weights: Mapping[str, StoredWeight]) -> dict[str, Array]:
    """Return the tensors that upload weights as a local folder stores them."""
    check_upload_size(sum(tensor.nbytes for weight in weights.values() for tensor in weight.parts))
    mapped_file = cache(lambda path: np.asarray(np.memmap(path, np.uint8, "r")))

    def stored_bytes(tensor: RemoteTensor) -> Array:
        return mapped_file(tensor.file.local_path)[tensor.offset : tensor.offset + tensor.nbytes]

    arrays = {}
    quantized = {}
    for name, weight in weights.items():
        if isinstance(weight, QuantizedTensor):
            quantized[name] = [list(map(stored_bytes, tensors)) for tensors in weight.components]
        else:
            parts = list(map(stored_bytes, weight.parts))
            data = parts[0].data if len(parts) == 1 else join_arrays(parts)
            arrays[name] = np.frombuffer(data, TYPES[weight.dtype]).reshape(weight.shape)
    return arrays | upload_tables(quantized)


def _source_of(weight: Tensor) -> Any:
    return weight.source if isinstance(weight, Placeholder) else getattr(weight, LINK, None)


def quantized_source(weight: Tensor) -> QuantizedTensor | None:
    """Return the quantized tensor that a weight stands for, unless its values were loaded and then changed."""
    if not isinstance(source := _source_of(weight), QuantizedTensor):
        return None
    is_unchanged = isinstance(weight, Placeholder) or _equal_after_cast(read_values(source, cached=True), weight)
    return source if is_unchanged else None


def check_upload_size(size_bytes: int) -> None:
    """Raise LocalError unless frozen weights of this size fit into a single blob."""
    if size_bytes > STORED_MAX_BYTES:
        message = f"has {size_bytes / 2**30:.1f} GiB of weights to upload, and {STORED_MAX_BYTES >> 30} are allowed"
        raise LocalError(message, field="model", fix="let nodes fetch them from the hub, or use a smaller model")


def _narrowed(weight: Tensor) -> Tensor:
    """Convert a float32 matrix to a 16-bit dtype if that is lossless, as it is after loading a 16-bit checkpoint."""
    if weight.dtype == torch.float32 and weight.dim() > 1:
        for dtype in (torch.bfloat16, torch.float16):
            if _equal_after_cast(narrow := weight.detach().to("cpu", dtype), weight):
                return narrow
    return weight


def hub_commit(model: nn.Module, repository: str | None) -> str | None:
    """Return the commit of `repository` that the model's weights came from, if it is known."""
    for parameter in model.parameters():
        source = _source_of(parameter)
        if source is not None and (file := source.parts[0].file).repository == repository:
            return str(file.revision)
    return None


def pin_base_revision(peft_model: nn.Module, trained_model: nn.Module) -> None:
    """Record in a PEFT model's adapter configurations the base model commit that they were trained on."""
    for config in getattr(peft_model, "peft_config", {}).values():
        config.revision = hub_commit(trained_model, config.base_model_name_or_path) or config.revision


def _on_hub(parameters: Mapping[str, nn.Parameter], frozen: Mapping[str, int]) -> dict[str, StoredWeight]:
    """Return, by name, the frozen parameters of which the Hub has an exact copy."""
    weights = dict[str, "StoredWeight"]()
    by_file = dict["RemoteFile", dict[str, Tensor]]()
    for name, parameter in parameters.items():
        if isinstance(parameter, Placeholder):
            weights[name] = cast("StoredWeight", parameter.source)
        elif hasattr(parameter, LINK) and not isinstance(_source_of(parameter), QuantizedTensor):
            by_file.setdefault(getattr(parameter, LINK).file, {})[name] = parameter
    changed_names = []
    for file, tensors in by_file.items():
        if used_names := [name for name in tensors if name in frozen]:
            equal_names = (
                set(used_names)
                if _matches_file_hash(file, tensors)
                else _compare_with_download(file, {name: tensors[name] for name in used_names})
            )
            weights |= {name: getattr(tensors[name], LINK) for name in used_names if name in equal_names}
            changed_names += [name for name in used_names if name not in equal_names]
    if changed_names:
        warnings.warn(
            f"{len(changed_names)} frozen weights differ from the hub's and are uploaded, first {changed_names[0]}",
            stacklevel=2,
        )
    return {name: weight for name, weight in weights.items() if name in frozen}


def _matches_file_hash(file: RemoteFile, tensors: Mapping[str, Tensor]) -> bool:
    """Return whether the header and these tensors hash to the file's SHA-256, which avoids a download."""
    pairs = sorted(((getattr(weight, LINK), weight) for weight in tensors.values()), key=lambda pair: pair[0].offset)
    if len(file.header) + sum(remote.nbytes for remote, _ in pairs) != file.size:
        return False
    digest = hashlib.sha256(file.header)
    for remote, tensor in pairs:
        stored = tensor.detach().to("cpu", getattr(torch, remote.dtype))
        if not _equal_after_cast(stored, tensor) or stored.shape != remote.shape:
            return False
        digest.update(bytes_of_array(array_of(stored)))
    return digest.digest() == file.sha256


def verified_file(file: RemoteFile | HubFile) -> np.memmap:
    """Download a file unless it is cached, check its SHA-256 and map it. Raises LocalError or TransientError."""
    from .hub_index import download_file

    path = download_file(file)
    with path.open("rb") as stream:
        if hashlib.file_digest(stream, "sha256").digest() != file.sha256:
            raise LocalError(f"{path} is not the file that the hub names", field="hub", fix="delete it, and try again")
    return np.memmap(path, np.uint8, "r")


def _compare_with_download(file: RemoteFile, tensors: Mapping[str, Tensor]) -> set[str]:
    """Download the file, and return the names of the tensors that equal their stored copies."""
    data = verified_file(file)
    equal_names = set()
    for name, tensor in tensors.items():
        remote: RemoteTensor = getattr(tensor, LINK)
        stored = np.asarray(data[remote.offset : remote.offset + remote.nbytes]).view(TYPES[remote.dtype])
        if _equal_after_cast(shared_tensor(stored.reshape(remote.shape)), tensor):
            equal_names.add(name)
    return equal_names


def _equal_after_cast(stored: Tensor, local: Tensor) -> bool:
    """Return whether casting `stored`, as a node does, yields exactly the buyer's values."""
    castable = str(local.dtype).removeprefix("torch.") in FLOAT_TYPES
    return castable and torch.equal(stored.to(local.dtype), local.detach().cpu())
