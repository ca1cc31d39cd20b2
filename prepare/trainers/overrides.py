"""Applies the settings of a call or a command line, such as `--lr`, to a copy of a Trainer."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from typing import Any

from ...protocol.errors import LocalError

_FIELDS = {
    "learning_rate": "learning_rate",
    "weight_decay": "weight_decay",
    "eps": "adam_epsilon",
    "epochs": "num_train_epochs",
    "max_steps": "max_steps",
    "accumulation": "gradient_accumulation_steps",
    "warmup": "warmup_steps",
    "schedule": "lr_scheduler_type",
}
"""The field of `TrainingArguments` that each setting replaces."""
_OPTIMIZERS = {"adamw": "adamw_torch", "sgd": "sgd"}
_OPTIMIZER_SETTINGS = ("learning_rate", "weight_decay", "eps", "betas", "optimizer")
APPLIED = frozenset({*_FIELDS, *_OPTIMIZER_SETTINGS, "batch_size", "warmup_from_zero"})
_TRAINERS_OWN = (
    "data", "validation", "loss", "metrics", "tokenizer", "target", "inputs", "categorical", "size", "max_length",
    "trim_padding", "drawn_epochs", "recipe", "scheduler", "scheduler_interval", "momentum", "dampening", "nesterov",
    "seed",
)  # fmt: skip


def switched_off(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings for aliases such as `bf16=False`, which have no effect on a job without a Trainer."""
    settings: dict[str, Any] = {}
    if options.get("bf16") is False:
        settings["precision"] = "float32"
    if 0 in (options.get("warmup_steps"), options.get("warmup_ratio")):
        settings["warmup"] = 0
    return settings


def copy_with(original: Any, overrides: Mapping[str, Any]) -> Any:
    """Return a Trainer that shares the model and data of `original`, with changed arguments. Raises LocalError."""
    trainer = copy.copy(original)
    trainer.state = copy.copy(original.state)
    trainer.args = arguments = copy.copy(original.args)
    if trainer._created_lr_scheduler:
        trainer.lr_scheduler = None
    _check_overrides(trainer, overrides)
    if "epochs" in overrides:
        arguments.max_steps = -1
    for name in _FIELDS.keys() & overrides.keys():
        setattr(arguments, _FIELDS[name], overrides[name])
    if "schedule" in overrides:
        arguments.lr_scheduler_kwargs = {}
    if arguments.lr_scheduler_type == "constant" and overrides.keys() & {"schedule", "warmup"}:
        arguments.lr_scheduler_type = "constant_with_warmup"
    if "betas" in overrides:
        arguments.adam_beta1, arguments.adam_beta2 = overrides["betas"]
    if "optimizer" in overrides:
        arguments.optim = _OPTIMIZERS[overrides["optimizer"]]
    if "precision" in overrides:
        arguments.fp16 = False
    gpus = overrides.get("gpus", 1)
    if "batch_size" in overrides:
        if overrides["batch_size"] % gpus:
            raise LocalError(f"cannot be shared by {gpus} GPUs", field="batch_size", fix=f"give a multiple of {gpus}")
        arguments.per_device_train_batch_size = trainer._train_batch_size = overrides["batch_size"] // gpus
    arguments.gradient_accumulation_steps *= gpus  # As under torchrun, each GPU takes whole batches.
    return trainer


def _check_overrides(trainer: Any, overrides: Mapping[str, Any]) -> None:
    fixed_names = list(_TRAINERS_OWN)
    if trainer.optimizer is not None or trainer.optimizer_cls_and_kwargs is not None:
        fixed_names += _OPTIMIZER_SETTINGS
    if trainer.lr_scheduler is not None:
        fixed_names += ["schedule", "warmup"]
    if overrides.get("optimizer", "adamw") not in _OPTIMIZERS:
        fixed_names.append("optimizer")
    if not overrides.get("warmup_from_zero", True):
        fixed_names.append("warmup_from_zero")
    for name in fixed_names:
        if name in overrides:
            raise LocalError("is decided by the Trainer", field=name, fix="leave it out, and set it in the Trainer")
