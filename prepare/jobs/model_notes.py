"""Warns, before payment, where a job treats a model differently from `model.train()` or PEFT."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from torch import nn

from ...executor.program.document import decode_document
from ..capture.capture import CapturedTraining, begin_training
from ..capture.loaded_tensors import LOADED
from ..capture.placeholders import Placeholder
from ..capture.places import is_user_file
from ..capture.untouched import preserve_state
from .recipe import warn

_NAMED_MAX = 3


def eval_mode_notes(model: nn.Module) -> list[str]:
    """Return a note about submodules that stay in eval mode and behave differently there.

    This is common, because `from_pretrained` returns models in eval mode.
    """
    if not model.training or all(module.training for module in model.modules()):
        return []
    with preserve_state(model):
        begin_training(model)
        eval_modules = {module for module in model.modules() if not module.training}
        model.train()
        names = [
            name
            for name, module in model.named_modules()
            if module in eval_modules and module.training and _depends_on_mode(module)
        ]
    if not names:
        return []
    return [
        f"eval mode is kept for {_summary(names)}, so without dropout or batch statistics; "
        "to train as Trainer does, call model.train() first"
    ]


def _depends_on_mode(module: nn.Module) -> bool:
    if isinstance(module, nn.modules.dropout._DropoutNd):
        return module.p > 0
    code = getattr(module.forward, "__code__", None)
    return (
        bool(getattr(module, "track_running_stats", False))
        or any("drop" in name and isinstance(value, float) and value > 0 for name, value in vars(module).items())
        or (code is not None and is_user_file(code.co_filename) and "training" in code.co_names)
    )


def warn_of_incomplete_adapter(model: nn.Module, captured: CapturedTraining) -> None:
    """Warn about tensors that the trained model needs but PEFT's `save_pretrained` would omit or fail to write."""
    peft = sys.modules.get("peft")
    if peft is None or not isinstance(model, peft.PeftModel):
        return
    document = decode_document(captured.document)
    tensors = model.state_dict(keep_vars=True)
    saved_ids = set(map(id, _saved_by_peft(peft, model, tensors)))
    unsaved = {name: tensor for name, tensor in tensors.items() if id(tensor) not in saved_ids}
    fix = "name the module in modules_to_save, or keep run.state_dict() too"
    # prompt tuning saves what its encoder computes, and the other wrappers save copies
    changed = [name for name in (*document.names("trained"), *document.names("written")) if name in unsaved]
    changed = [name for name in changed if not name.startswith("prompt_encoder.")]
    if changed:
        warn(f"the job changes {_summary(changed)}, which PEFT does not save with an adapter: {fix}")
    if any(hasattr(tensor, LOADED) for tensor in model.parameters()):
        fixed = [name for name in document.names("fixed") if isinstance(unsaved.get(name), nn.Parameter)]
        if new := [name for name in fixed if not hasattr(tensors[name], LOADED) and not _is_embedding(name)]:
            warn(f"the checkpoint has no {_summary(new)}, and PEFT does not save frozen weights with an adapter: {fix}")
    for name, tensor in tensors.items():
        if isinstance(tensor, Placeholder) and name.endswith(".base_layer.weight") and _is_embedding(name):
            warn(f"PEFT would save {name}, which is on the hub: call save_pretrained(..., save_embedding_layers=False)")
            break


def _saved_by_peft(peft: Any, model: Any, tensors: dict[str, Any]) -> Iterator[Any]:
    for adapter in model.peft_config:
        yield from peft.get_peft_model_state_dict(model, dict(tensors), adapter, save_embedding_layers=False).values()


def _is_embedding(name: str) -> bool:
    """Return whether PEFT treats a tensor as an embedding, which it saves if it is adapted or resized."""
    return not {"embed_tokens", "lm_head"}.isdisjoint(name.split("."))


def _summary(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else "")
