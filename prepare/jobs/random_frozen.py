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
_BESIDE_BASE_MAX_BYTES = 16 << 20  # Holding this much, such as a new head, costs less than loading the base again.


def random_frozen(
    model: nn.Module, captured: CapturedTraining, rebuilder: Rebuilder, *, has_own_seed: bool
) -> tuple[dict[str, Tensor], list[str]]:
    """Return the tensors of the state dict that training leaves alone and the file may not rebuild, and notes.

    Raises LocalError for one that no result could restore.
    """
    document = decode_document(captured.document)
    changing_names = {*document.names("trained"), *document.names("written")}
    used_names = set(document.names("fixed"))
    unchanged = {name: tensor for name, tensor in _saved(model).items() if name not in changing_names}
    local = {name: tensor for name, tensor in unchanged.items() if has_values(tensor) and not hasattr(tensor, LINK)}
    candidates = {name: tensor for name, tensor in local.items() if not _is_blank(tensor)}
    frozen = {name: tensor for name, tensor in candidates.items() if tensor not in rebuilder.loaded}
    addresses = set() if is_shapes_only(model) else {captured.tensors[name].data_ptr() for name in used_names}
    unsaved = {
        name: tensor
        for name, tensor in _unsaved(model).items()
        if tensor.data_ptr() in addresses and tensor not in rebuilder.loaded
    }
    if not frozen and not unsaved:
        return {}, []
    unstorable_names = [name for name, tensor in frozen.items() if not _is_storable(tensor, name in used_names)]
    has_base = len(frozen) < len(candidates) or len(local) < len(unchanged)
    if has_base and not unsaved and not unstorable_names and _size(frozen) <= _BESIDE_BASE_MAX_BYTES:
        return _stored(frozen), []
    if isinstance(rebuilt := rebuilder.model(), LocalError):
        cause = f"{rebuilt.field}: {rebuilt.message}"
        failure = f"the job file's second run, which looks for random tensors, has failed ({cause})"
        for name in (*(f"model.{name}" for name in unstorable_names), *(() if has_own_seed else unsaved)):
            message = f"may be random, and no result could restore it; {failure}"
            fix = "let the file run twice, or keep the tensor in the model's state dict, in float32"
            raise LocalError(message, field=name, fix=fix)
        note = f"the result also holds {len(frozen):,} frozen tensors of {_size(frozen) / 1e6:,.1f} MB, since {failure}"
        return _stored(frozen), [note] if frozen else []
    for name in differing_names(unsaved, unsaved | _unsaved(rebuilt)):
        message = "is random and not in the model's state dict, so load_state_dict could not restore it"
        raise LocalError(message, field=name, fix=f"register it as a persistent buffer, or {_SEED_FIX}")
    random_names = differing_names(frozen, _saved(rebuilt))
    for name in sorted({*random_names} & {*unstorable_names}):
        message = "is frozen and random, and a result cannot hold a tensor of its type"
        raise LocalError(message, field=f"model.{name}", fix=f"keep it in float32, or {_SEED_FIX}")
    return _stored({name: frozen[name] for name in random_names}), []


def _saved(model: nn.Module) -> dict[str, Tensor]:
    """Return the tensors of the state dict, each under its first name."""
    names = model.state_dict(keep_vars=True).keys()
    return {name: tensor for name, tensor in (*model.named_parameters(), *model.named_buffers()) if name in names}


def _unsaved(model: nn.Module) -> dict[str, Tensor]:
    """Return the other tensors that the model's code can reach, also in global variables.

    The buffers of Transformers' own layers are left out, since those compute them from their configuration.
    """
    library_layers = (layer for layer in model.modules() if type(layer).__module__.startswith("transformers."))
    library_buffers = (buffer for layer in library_layers for buffer in layer.buffers(recurse=False))
    known_ids = set(map(id, (*_saved(model).values(), *library_buffers)))
    reachable = [*PythonState(model).objects.values(), *model.named_buffers("model")]
    return {
        name: value
        for name, value in reachable
        if isinstance(value, Tensor) and id(value) not in known_ids
        if has_values(value) and value.layout == torch.strided and value.numel()
    }


def _is_blank(tensor: Tensor) -> bool:
    """Return whether a tensor has only zeros or only ones, as in a new norm, and so cannot be random."""
    is_dense_float = tensor.is_floating_point() and tensor.layout == torch.strided
    return is_dense_float and (not tensor.any() or bool((tensor == 1).all()))


def _is_storable(tensor: Tensor, is_used: bool) -> bool:
    """A result has no bf16. A float32 copy can replace such a tensor, unless the graph reads it."""
    return tensor.layout == torch.strided and not (tensor.is_complex() or (is_used and tensor.dtype == torch.bfloat16))


def _size(tensors: Mapping[str, Tensor]) -> int:
    return sum(tensor.numel() * tensor.element_size() for tensor in tensors.values())


def _stored(tensors: Mapping[str, Tensor]) -> dict[str, Tensor]:
    widened = {name: tensor.float() for name, tensor in tensors.items() if tensor.dtype == torch.bfloat16}
    return {name: tensor.detach().cpu().contiguous() for name, tensor in {**tensors, **widened}.items()}
