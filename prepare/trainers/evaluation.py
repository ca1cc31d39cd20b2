"""Translates when a Trainer evaluates, saves and stops early into the settings of a job."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ...protocol.errors import LocalError
from ..datasets.notes import warn
from .callbacks import library_callback

_DEFAULT_SAVE_STEPS = 500


def evaluation_settings(trainer: Any, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return `eval_steps`, `save_steps`, `best` and `patience`, where the Trainer sets them. Raises LocalError."""
    arguments = trainer.args
    settings: dict[str, Any] = {}
    if arguments.eval_strategy != "no":
        settings["eval_steps"] = "epoch" if arguments.eval_strategy == "epoch" else arguments.eval_steps
    if arguments.load_best_model_at_end and "best" not in overrides:
        _check_ranks_by_loss(arguments, "give best=True (--best) for the lowest loss, or best=False (--no-best)")
        settings["best"] = True
    stopping = library_callback(trainer, "EarlyStoppingCallback")
    if stopping is not None and "patience" not in overrides:
        fix = "give patience=N (--patience N) to stop when the loss no longer falls"
        _check_ranks_by_loss(arguments, fix)
        if stopping.early_stopping_threshold:
            raise LocalError("is not supported", field="early_stopping_threshold", fix=f"leave it out, or {fix}")
        settings["patience"] = stopping.early_stopping_patience
    if arguments.eval_delay and (settings.get("best") or settings.get("patience")):
        message = "would change which weights are returned, and nodes evaluate from the start"
        raise LocalError(message, field="eval_delay", fix="leave it out")
    # Checkpoints cost money, and a job resumes without them, so the Trainer's default does not buy any.
    is_chosen = arguments.save_steps != _DEFAULT_SAVE_STEPS or arguments.load_best_model_at_end
    if arguments.save_strategy == "epoch":
        settings["save_steps"] = "epoch"
    elif arguments.save_strategy == "best":
        settings["save_steps"] = settings.get("eval_steps")
    elif arguments.save_strategy == "steps" and arguments.save_steps > 0 and is_chosen:
        settings["save_steps"] = arguments.save_steps
    return settings


def validation_loader(trainer: Any, settings: Mapping[str, Any]) -> Any:
    """Return the loader on which nodes evaluate, or None if the job does not evaluate."""
    evaluates = trainer.args.eval_on_start or any(map(settings.get, ("eval_steps", "best", "patience")))
    if not evaluates:
        return None
    for name in ("compute_metrics", "evaluator"):
        if getattr(trainer, name, None) is not None:
            fix = "call trainer.evaluate() after training"
            warn("Trainer", [f"{name} is not called during training, as nodes compute only the validation loss; {fix}"])
    if trainer.eval_dataset is None:
        raise LocalError("is needed to evaluate", field="eval_dataset", fix='give one, or set eval_strategy="no"')
    if not isinstance(trainer.eval_dataset, dict):
        return trainer.get_eval_dataloader()
    first_name, *other_names = trainer.eval_dataset
    if other_names:
        warn("Trainer", [f"nodes evaluate only on the eval_dataset {first_name!r}, not on {', '.join(other_names)}"])
    return trainer.get_eval_dataloader(first_name)


def _check_ranks_by_loss(arguments: Any, fix: str) -> None:
    if arguments.metric_for_best_model not in (None, "loss", "eval_loss"):
        message = f"is {arguments.metric_for_best_model!r}, but nodes measure only the loss and run no compute_metrics"
        raise LocalError(message, field="metric_for_best_model", fix=f'set it to "loss", or {fix}')
    if arguments.greater_is_better:
        message = "is set, but a job can only look for the lowest validation loss"
        raise LocalError(message, field="greater_is_better", fix=f"leave it out, or {fix}")
