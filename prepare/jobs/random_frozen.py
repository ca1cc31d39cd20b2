"""Finds the frozen tensors that a job's result must hold, because its job file does not rebuild them."""

from __future__ import annotations

from collections.abc import Mapping

import torch
from torch import Tensor, nn

from ...executor.program.document import decode_document
from ...protocol.errors import LocalError
from ..capture.capture import CapturedTraining
from ..capture.placeholders import LINK, has_values, is_shapes_only
from ..capture.python_state import PythonState
from .rebuilding import Rebuilder, differing_names

_SEED_FIX = "call torch.manual_seed(0) before you create it"


def random_frozen(model: nn.Module, captured: CapturedTraining, rebuilder: Rebuilder) -> dict[str, Tensor]:
    """Return the tensors of the state dict that training leaves alone, and that differ when the file runs again.

    If it cannot run again, all of them are returned. Raises LocalError for one that no result could restore.
    """
    document = decode_document(captured.document)
    changing_names = {*document.names("trained"), *document.names("written")}
    frozen = {
        name: tensor
        for name, tensor in _saved(model).items()
        if name not in changing_names and has_values(tensor) and not hasattr(tensor, LINK) and not _is_blank(tensor)
    }
    fixed = (captured.tensors[name] for name in document.names("fixed"))
    addresses = set() if is_shapes_only(model) else {tensor.data_ptr() for tensor in fixed}
    unsaved = {name: tensor for name, tensor in _unsaved(model).items() if tensor.data_ptr() in addresses}
    if not frozen and not unsaved:
        return {}
    if (rebuilt := rebuilder.model()) is None:
        return _storable(frozen)
    for name in differing_names(unsaved, unsaved | _unsaved(rebuilt)):
        message = "is random and not in the model's state dict, so load_state_dict could not restore it"
        raise LocalError(message, field=name, fix=f"register it as a persistent buffer, or {_SEED_FIX}")
    return _storable({name: frozen[name] for name in differing_names(frozen, _saved(rebuilt))})


def _saved(model: nn.Module) -> dict[str, Tensor]:
    """Return the tensors of the state dict, each under its first name."""
    names = model.state_dict(keep_vars=True).keys()
    return {name: tensor for name, tensor in (*model.named_parameters(), *model.named_buffers()) if name in names}


def _unsaved(model: nn.Module) -> dict[str, Tensor]:
    """Return the other tensors that the model's code can reach, also in global variables."""
    saved_ids = set(map(id, _saved(model).values()))
    reachable = [*PythonState(model).objects.values(), *model.named_buffers("model")]
    return {
        name: value
        for name, value in reachable
        if isinstance(value, Tensor) and id(value) not in saved_ids
        if has_values(value) and value.layout == torch.strided and value.numel()
    }


def _is_blank(tensor: Tensor) -> bool:
    """Return whether a tensor has only zeros or only ones, as in a new norm, and so cannot be random."""
    is_dense_float = tensor.is_floating_point() and tensor.layout == torch.strided
    return is_dense_float and (not tensor.any() or bool((tensor == 1).all()))


def _storable(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    for name, tensor in tensors.items():
        if tensor.dtype == torch.bfloat16 or tensor.is_complex() or tensor.layout != torch.strided:
            message = "is frozen and may be random, and a result cannot hold a tensor of its type"
            raise LocalError(message, field=f"model.{name}", fix=f"keep it in float32, or {_SEED_FIX}")
    return {name: tensor.detach().cpu().contiguous() for name, tensor in tensors.items()}
