"""Divides the frozen tensors of a captured model into those that the buyer uploads and those that a hub serves.

A tensor whose numbers are on this machine is left to the hub only if the hub's file provably holds the same numbers.
"""

from __future__ import annotations

import hashlib
import warnings
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, cast, get_args

import numpy as np
import torch
from msgspec import UNSET, UnsetType, msgpack
from torch import Tensor, nn

from ...executor.data.scratch import spooled_tensors
from ...executor.data.tensors import TYPES, bytes_of_array
from ...executor.program.document import ProgramDocument
from ...executor.steps.frozen import shared_tensor
from ...executor.steps.layout import array_of
from ...protocol.errors import LocalError
from ...protocol.hub import HubFile, HubTensor, StoredType
from ...protocol.limits.data import HUB_FILES_MAX, STORED_MAX_BYTES
from ...protocol.limits.shared import SPEC_MAX_BYTES
from ...protocol.order import AnyOrder
from ..capture.placeholders import Placeholder

if TYPE_CHECKING:
    from .hub_index import RemoteFile, RemoteTensor
    from .hub_names import StoredWeight

FLOAT_TYPES: tuple[str, ...] = get_args(StoredType)
LINK = "_cyxnode_hub_tensor"  # the attribute by which `link_to_hub` marks a parameter
_NAMED_MAX_BYTES = SPEC_MAX_BYTES - 2_048  # the rest of an order is smaller than that


@dataclass(frozen=True, slots=True)
class FrozenSources:
    """As an order has them."""

    upload: memoryview | None
    hub: tuple[HubFile, ...] | UnsetType


def frozen_sources(
    document: ProgramDocument, tensors: Mapping[str, Tensor], parameters: Mapping[str, nn.Parameter]
) -> FrozenSources:
    """Raises LocalError, or TransientError when a file is needed for comparison and the hub does not answer."""
    frozen = {held.name: index for index, held in enumerate(document.tensors) if held.kind == "fixed"}
    remote = _on_hub(parameters, frozen)
    by_file: dict[bytes, tuple[RemoteFile, list[HubTensor], list[int]]] = {}
    for name, weight in remote.items():
        for part, one in enumerate(weight.parts):
            _, used, parts = by_file.setdefault(one.file.sha256, (one.file, [], []))
            used.append(HubTensor(frozen[name], cast(StoredType, one.dtype), one.offset))
            parts.append(part)
    if len(by_file) > HUB_FILES_MAX:
        raise LocalError(f"uses {len(by_file)} files on a hub", field="model", fix=f"at most {HUB_FILES_MAX}")
    files = tuple(
        HubFile(
            repository=f.repository,
            revision=f.revision,
            path=f.path,
            sha256=f.sha256,
            size=f.size,
            tensors=tuple(used),
            gated=f.gated or UNSET,
            parts=tuple(parts) if any(parts) else UNSET,
        )
        for f, used, parts in by_file.values()
    )
    if (size := len(msgpack.encode(files))) > _NAMED_MAX_BYTES:
        message = f"has so many tensors that naming them takes {size} bytes, and {_NAMED_MAX_BYTES} are allowed"
        raise LocalError(message, field="model", fix="use a model with fewer experts")
    own = {name: tensors[name] for name in frozen if name not in remote}
    arrays = {name: array_of(_narrowed(one) if name in parameters else one) for name, one in own.items()}
    check_upload_size(sum(one.nbytes for one in arrays.values()))
    return FrozenSources(spooled_tensors(arrays) if arrays else None, files or UNSET)


def check_upload_size(size_bytes: int) -> None:
    """Raises LocalError unless frozen weights of this size fit into their one blob."""
    if size_bytes > STORED_MAX_BYTES:
        message = f"has {size_bytes / 2**30:.1f} GiB of weights to upload, and {STORED_MAX_BYTES >> 30} are allowed"
        raise LocalError(message, field="model", fix="let nodes fetch them from the hub, or use a smaller model")


def _narrowed(weight: Tensor) -> Tensor:
    """A float32 matrix in the 16-bit type that its checkpoint had, if that holds every number exactly."""
    if weight.dtype == torch.float32 and weight.dim() > 1:
        for dtype in (torch.bfloat16, torch.float16):
            if _same(narrow := weight.detach().to("cpu", dtype), weight):
                return narrow
    return weight


def access_key_of(order: AnyOrder) -> bytes:
    """For its `JobRequest`. Raises LocalError or TransientError."""
    if not order.gated_files:
        return b""
    from .hub_index import read_access_key

    return read_access_key(order)


def hub_commit(model: nn.Module, repository: str | None) -> str | None:
    """The commit of `repository` from which the model has its weights, if it knows."""
    for parameter in model.parameters():
        source: Any = parameter.source if isinstance(parameter, Placeholder) else getattr(parameter, LINK, None)
        if source is not None and (file := source.parts[0].file).repository == repository:
            return str(file.revision)
    return None


def pin_base_revision(adapted: nn.Module, trained: nn.Module) -> None:
    """Have the adapters of a PEFT model name the commit on which they were trained."""
    for config in getattr(adapted, "peft_config", {}).values():
        config.revision = hub_commit(trained, config.base_model_name_or_path) or config.revision


def _on_hub(parameters: Mapping[str, nn.Parameter], frozen: Mapping[str, int]) -> dict[str, StoredWeight]:
    """The frozen parameters that a hub has exactly, by name."""
    found = dict[str, "StoredWeight"]()
    linked = dict["RemoteFile", dict[str, Tensor]]()
    for name, parameter in parameters.items():
        if isinstance(parameter, Placeholder):
            found[name] = cast("StoredWeight", parameter.source)
        elif hasattr(parameter, LINK):
            linked.setdefault(getattr(parameter, LINK).file, {})[name] = parameter
    changed = []
    for file, tensors in linked.items():
        if used := [name for name in tensors if name in frozen]:
            equal = set(used) if _rebuilds(file, tensors) else _compared(file, {name: tensors[name] for name in used})
            found |= {name: getattr(tensors[name], LINK) for name in used if name in equal}
            changed += [name for name in used if name not in equal]
    if changed:
        warnings.warn(
            f"{len(changed)} frozen weights differ from the hub's and are uploaded, first {changed[0]}", stacklevel=2
        )
    return {name: one for name, one in found.items() if name in frozen}


def _rebuilds(file: RemoteFile, tensors: Mapping[str, Tensor]) -> bool:
    """Whether the header and these tensors hash to the file's SHA-256, which spares the download."""
    pairs = sorted(((getattr(one, LINK), one) for one in tensors.values()), key=lambda pair: pair[0].offset)
    if len(file.header) + sum(remote.nbytes for remote, _ in pairs) != file.size:
        return False
    digest = hashlib.sha256(file.header)
    for remote, tensor in pairs:
        stored = tensor.detach().to("cpu", getattr(torch, remote.dtype))
        if not _same(stored, tensor) or stored.shape != remote.shape:
            return False
        digest.update(bytes_of_array(array_of(stored)))
    return digest.digest() == file.sha256


def verified_file(file: RemoteFile | HubFile) -> np.memmap:
    """Its bytes, downloaded unless they are cached. Raises LocalError or TransientError."""
    from .hub_index import download_file

    path = download_file(file)
    with path.open("rb") as opened:
        if hashlib.file_digest(opened, "sha256").digest() != file.sha256:
            raise LocalError(f"{path} is not the file that the hub names", field="hub", fix="delete it, and try again")
    return np.memmap(path, np.uint8, "r")


def _compared(file: RemoteFile, tensors: Mapping[str, Tensor]) -> set[str]:
    """Names of those that equal the file's."""
    data = verified_file(file)
    equal = set()
    for name, tensor in tensors.items():
        remote: RemoteTensor = getattr(tensor, LINK)
        stored = np.asarray(data[remote.offset : remote.offset + remote.nbytes]).view(TYPES[remote.dtype])
        if _same(shared_tensor(stored.reshape(remote.shape)), tensor):
            equal.add(name)
    return equal


def _same(stored: Tensor, own: Tensor) -> bool:
    """Whether a node that casts `stored` gets the buyer's numbers."""
    castable = str(own.dtype).removeprefix("torch.") in FLOAT_TYPES
    return castable and torch.equal(stored.to(own.dtype), own.detach().cpu())
