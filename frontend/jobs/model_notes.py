"""Tells before paying what `model.train()`, Lightning or PEFT would do with a model, and a job does not."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from typing import Any

from torch import nn

from ...executor.program.document import decode_document
from ..capture.capture import CapturedTraining, begin_training
from ..capture.placeholders import Placeholder
from ..capture.places import is_users
from ..capture.untouched import untouched
from .definition import Job
from .recipe import warn

LOADED = "_is_hf_initialized"  # the attribute by which transformers marks a parameter that came from a checkpoint
_HOOKS = (
    "setup", "configure_model", "configure_callbacks", "configure_gradient_clipping", "backward", "optimizer_step",
    "validation_step", "transfer_batch_to_device",
)  # fmt: skip
_OF_TRAINER = ("current_epoch", "global_step")
_NAMED_MAX = 3


def eval_mode_notes(model: nn.Module) -> list[str]:
    """Parts that stay in eval mode where that matters. `from_pretrained` returns its models so."""
    if not model.training or all(part.training for part in model.modules()):
        return []
    with untouched(model):
        begin_training(model)
        kept = {part for part in model.modules() if not part.training}
        model.train()
        names = [name for name, part in model.named_modules() if part in kept and part.training and _has_modes(part)]
    if not names:
        return []
    return [
        f"eval mode is kept for {_some(names)}, so without dropout or batch statistics; "
        "to train as Trainer does, call model.train() first"
    ]


def _has_modes(part: nn.Module) -> bool:
    if isinstance(part, nn.modules.dropout._DropoutNd):
        return part.p > 0
    code = getattr(part.forward, "__code__", None)
    return (
        bool(getattr(part, "track_running_stats", False))
        or any("drop" in name and isinstance(value, float) and value > 0 for name, value in vars(part).items())
        or (code is not None and is_users(code.co_filename) and "training" in code.co_names)
    )


def warn_of_trainer_methods(job: Job) -> None:
    """Those that Lightning would call. The model need not be a LightningModule to have them."""
    kinds = type(getattr(job.model, "_orig_mod", job.model)).__mro__
    library = [kind for kind in kinds if kind.__module__.partition(".")[0] in ("lightning", "pytorch_lightning")]
    own = {name: one for kind in reversed(kinds) if kind not in library for name, one in vars(kind).items()}
    if "training_step" in own and job.loss is None:
        fix = "loss=lambda module, batch: module.training_step(batch, 0)"
        warn(f"the model's training_step is not used: to train with its loss, give {fix}")
    if "configure_optimizers" in own and isinstance(job.recipe.optimizer, str):
        warn(
            "the model's configure_optimizers is not used: call it, and give what it returns as optimizer and scheduler"
        )
    if not library:
        return
    if hooks := [name for name, one in own.items() if callable(one) and (name.startswith("on_") or name in _HOOKS)]:
        warn(f"Lightning's hooks are not called: {', '.join(hooks)}")
    read = {name for one in own.values() for name in getattr(getattr(one, "__code__", None), "co_names", ())}
    if counters := [name for name in _OF_TRAINER if name in read]:
        warn(f"the model's {' and '.join(counters)} will stay 0: count steps in a buffer")


def warn_of_incomplete_adapter(model: nn.Module, captured: CapturedTraining) -> None:
    """What PEFT's `save_pretrained` would leave out although the trained model needs it, or could not write."""
    peft = sys.modules.get("peft")
    if peft is None or not isinstance(model, peft.PeftModel):
        return
    document = decode_document(captured.document)
    tensors = model.state_dict(keep_vars=True)
    saved = set(map(id, _saved_by_peft(peft, model, tensors)))
    left_out = {name: one for name, one in tensors.items() if id(one) not in saved}
    fix = "name the module in modules_to_save, or keep run.state_dict() too"
    # prompt tuning saves what its encoder computes, and the other wrappers save copies
    changed = [name for name in (*document.names("trained"), *document.names("written")) if name in left_out]
    if changed := [name for name in changed if not name.startswith("prompt_encoder.")]:
        warn(f"the job changes {_some(changed)}, which PEFT does not save with an adapter: {fix}")
    if any(hasattr(one, LOADED) for one in model.parameters()):
        fixed = [name for name in document.names("fixed") if isinstance(left_out.get(name), nn.Parameter)]
        if new := [name for name in fixed if not hasattr(tensors[name], LOADED) and not _is_embedding(name)]:
            warn(f"the checkpoint has no {_some(new)}, and PEFT does not save frozen weights with an adapter: {fix}")
    for name, one in tensors.items():
        if isinstance(one, Placeholder) and name.endswith(".base_layer.weight") and _is_embedding(name):
            warn(f"PEFT would save {name}, which is on the hub: call save_pretrained(..., save_embedding_layers=False)")
            break


def _saved_by_peft(peft: Any, model: Any, tensors: dict[str, Any]) -> Iterator[Any]:
    for adapter in model.peft_config:
        yield from peft.get_peft_model_state_dict(model, dict(tensors), adapter, save_embedding_layers=False).values()


def _is_embedding(name: str) -> bool:
    """As PEFT tells them. It saves them if they are adapted or resized."""
    return not {"embed_tokens", "lm_head"}.isdisjoint(name.split("."))


def _some(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {len(names) - _NAMED_MAX} more" if names[_NAMED_MAX:] else "")
