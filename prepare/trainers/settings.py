"""Builds the settings of a job from a Trainer, by calling the methods that its own loop would call."""

from __future__ import annotations

import sys
import traceback
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from torch import nn

from ...common.phases import begin_phase
from ...protocol.causes import headline_of
from ...protocol.errors import LocalError, TransientError
from ...protocol.limits.compute import ACCUMULATION_MAX
from ..capture.fused_layers import fuse_layers
from ..capture.places import error_location, is_user_file, place
from ..datasets.notes import warn
from .arguments import check_arguments
from .batches import RecordedBatches, planned_steps, record_training, record_validation, start_state
from .callbacks import check_batches_read_no_callback, check_callbacks, check_loss_reads_no_callback, reporters_of
from .deferred_weights import load_deferred
from .dpo import dpo_loss, is_dpo, prepare_dpo
from .embeddings import check_embedding_trainer
from .evaluation import evaluation_settings, validation_loader
from .gpu_substitutes import is_flash_attention, note_replaced_attention
from .loss import step_of
from .methods import check_methods
from .overrides import APPLIED, copy_with
from .packing import check_packing
from .script import Script
from .sft import sft_loss

_DISABLED_BY_NONE = ("clip", "save_steps")
_TORCH_OPTIMIZERS = ("adamw_torch", "adamw_torch_fused", "sgd")
_ADAMW_VARIANTS = (
    "adamw_8bit", "adamw_bnb_8bit", "paged_adamw_8bit", "paged_adamw_32bit", "adamw_torch_8bit", "adamw_torch_4bit",
    "adamw_apex_fused",
)  # fmt: skip


@dataclass(frozen=True, slots=True)
class TrainerData:
    """The `data` of a job that comes from a Trainer."""

    trainer: Any
    train: RecordedBatches
    validation: RecordedBatches | None
    notes: tuple[str, ...]
    script: Script | None = None  # The script that waits in `trainer.train()`, if there is one.


def is_trainer(value: object) -> bool:
    """Return whether `value` is a Trainer of transformers, without importing that library."""
    module = sys.modules.get("transformers.trainer")
    return module is not None and isinstance(value, module.Trainer)


def is_library_trainer(trainer: Any) -> bool:
    """Return whether a Trainer's class is a library's own, and not the user's subclass."""
    return type(trainer).__module__.partition(".")[0] in ("transformers", "trl", "sentence_transformers")


def trainer_settings(trainer: Any, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of `cyxnode.train` that train as `trainer.train()` would, changed by `overrides`.

    Warns of everything that is not applied. Raises LocalError for anything that would give other weights. If
    `data` is the `TrainerData` of an earlier call, its batches are used again.
    """
    changes = {name: value for name, value in overrides.items() if value is not None or name in _DISABLED_BY_NONE}
    recorded = changes.pop("data") if isinstance(changes.get("data"), TrainerData) else None
    try:
        return _settings_of(trainer, changes, recorded)
    except (LocalError, TransientError, Warning):
        raise
    except Exception as error:  # The user's dataset, collator and methods can raise anything.
        message = f"{type(error).__name__}: {headline_of(error)}"
        if _is_from_own_code(error):
            fix = "report this error; meanwhile, use cyxnode.finetune or a job file"
            raise LocalError(f"cyxnode's own code fails on it with {message}", field="Trainer", fix=fix) from error
        fix = "correct the Trainer's data, loss or optimizer"
        raise LocalError(message, field=error_location(error, trainer.model), fix=fix) from error


def _is_from_own_code(error: Exception) -> bool:
    """Return whether an error comes from a replacement for TRL's loss, or has only cyxnode and PyTorch in its stack."""
    stack = list(traceback.walk_tb(error.__traceback__))[::-1]
    for frame, _ in stack:
        if is_user_file(frame.f_code.co_filename):
            return False
        if frame.f_code in (sft_loss.__code__, dpo_loss.__code__):
            return True
    return not place((frame.f_code.co_filename, line) for frame, line in stack)


def _settings_of(original: Any, overrides: Mapping[str, Any], recorded: TrainerData | None) -> dict[str, Any]:
    trainer = copy_with(original, overrides)
    arguments = trainer.args
    if is_dpo(trainer):
        prepare_dpo(trainer)
    check_embedding_trainer(trainer)
    notes = _use_equivalents(arguments)
    warn("Trainer", [*check_methods(trainer), *check_arguments(arguments), *check_callbacks(trainer)])
    _check_optimization(trainer)
    begin_phase("reading the Trainer's batches")
    loader = trainer.get_train_dataloader()
    check_batches_read_no_callback(trainer, loader)
    steps = planned_steps(arguments, loader)
    settings = {
        "model": trainer.model,
        "accumulation": arguments.gradient_accumulation_steps // overrides.get("gpus", 1),
        "clip": arguments.max_grad_norm if (arguments.max_grad_norm or 0) > 0 else None,
        "precision": "bf16" if arguments.bf16 else None,
        "seed": arguments.seed,
        "run_name": arguments.run_name,
        "report_to": reporters_of(trainer) or None,
        **evaluation_settings(trainer, overrides),
        **{name: value for name, value in overrides.items() if name not in APPLIED},
    }
    notes += _prepare_model(trainer)
    start_state(trainer, loader, steps)
    trainer.create_optimizer()
    trainer.create_scheduler(num_training_steps=steps)
    if settings["clip"] and _trains_outside_model(trainer):
        message = "would also count and clip the loss's own weights, which the Trainer leaves out"
        raise LocalError(message, field="max_grad_norm", fix="set max_grad_norm=0, or give clip=0 (--clip 0)")
    train = record_training(trainer, original, loader, steps) if recorded is None else recorded.train
    if train.has_filler and any(getattr(module, "track_running_stats", False) for module in trainer.model.modules()):
        message = "does not divide an epoch's batches, so batch norm's statistics would count the last one repeatedly"
        raise LocalError(message, field="gradient_accumulation_steps", fix="set it to 1, or to a number that does")
    validation = None if recorded is None else recorded.validation
    if validation is None and (loader := validation_loader(trainer, settings)) is not None:
        validation = record_validation(trainer, original, loader, train)
    for batches in filter(None, (train, validation)):
        check_packing(trainer.model, batches.columns)
    settings |= {
        "data": TrainerData(original, train, validation, notes),
        "loss": step_of(trainer, original, train),
        "batch_size": trainer._train_batch_size * overrides.get("gpus", 1),
        "validation": 0,
        "optimizer": trainer.optimizer,
        "scheduler": trainer.lr_scheduler,
        "scheduler_interval": "step",
        "max_steps": train.steps,
    }
    check_loss_reads_no_callback(trainer, settings["loss"])
    return {name: value for name, value in settings.items() if value is not None}


def _use_equivalents(arguments: Any) -> tuple[str, ...]:
    """Replace the arguments for which nodes have a close equivalent, and return notes for the user."""
    notes = []
    if arguments.fp16:
        arguments.fp16 = False
        arguments.bf16 = True
        notes.append("fp16 is replaced by bf16, which needs no loss scaling")
    if (name := getattr(arguments.optim, "value", arguments.optim)) in _ADAMW_VARIANTS:
        arguments.optim = "adamw_torch"
        notes.append(f"{name} is replaced by PyTorch's AdamW, whose state is float32")
    return tuple(notes)


def _check_optimization(trainer: Any) -> None:
    if trainer.state.global_step:
        message = "has already trained, and its optimizer state cannot be transferred"
        raise LocalError(message, field="Trainer", fix="create a new Trainer for the model")
    if trainer.args.gradient_accumulation_steps > ACCUMULATION_MAX:
        message = f"makes more than {ACCUMULATION_MAX} batches per step"
        raise LocalError(message, field="gradient_accumulation_steps", fix="use fewer and larger batches")
    name = getattr(trainer.args.optim, "value", trainer.args.optim)
    if trainer.optimizer is None and trainer.optimizer_cls_and_kwargs is None and name not in _TORCH_OPTIMIZERS:
        fix = 'set optim="adamw_torch", or give optimizer="adamw" (--optimizer adamw)'
        raise LocalError(f"is {name!r}, and nodes run only PyTorch's AdamW, Adam and SGD", field="optim", fix=fix)


def _trains_outside_model(trainer: Any) -> bool:
    weights = {weight for group in trainer.optimizer.param_groups for weight in group["params"] if weight.requires_grad}
    return not weights.issubset(trainer.model.parameters())


def _prepare_model(trainer: Any) -> tuple[str, ...]:
    """Change the model as the start of training does, and return notes for the user."""
    from transformers import PreTrainedTokenizerBase, ProcessorMixin, trainer_utils

    model: nn.Module = trainer.model
    if getattr(model, "is_quantized", False):
        fix = "use cyxnode.from_hub, or run the script with `cyxnode submit train` and no options such as cache_dir"
        raise LocalError("is quantized by a library whose kernels nodes do not run", field="model", fix=fix)
    load_deferred(parameter for parameter in model.parameters() if parameter.requires_grad)
    if is_flash_attention(attention := getattr(getattr(model, "config", None), "_attn_implementation", None)):
        note_replaced_attention(attention)  # The script has assigned it after loading the model.
        trainer.model.set_attn_implementation(trainer.model.get_correct_attn_implementation(None))
    fuse_layers(model)
    model.train()
    has_tokenizer = isinstance(trainer.processing_class, PreTrainedTokenizerBase | ProcessorMixin)
    if has_tokenizer and hasattr(model, "config") and hasattr(trainer_utils, "align_special_tokens"):
        trainer_utils.align_special_tokens(model, trainer.processing_class)
    trained_types = {parameter.dtype for parameter in model.parameters() if parameter.requires_grad}
    if trained_types & {torch.bfloat16, torch.float16} or getattr(model, "dtype", None) == torch.float16:
        model.float()
        return ("the model is converted from half precision to float32, in which nodes keep trained weights",)
    return ()
