"""Wraps a Trainer's `compute_loss` as the step of a job, scaled as its loop scales it under gradient accumulation."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any

import torch
from torch import Tensor, nn

from ...protocol.errors import LocalError
from ..capture.equivalence import train_alike
from ..capture.placeholders import is_shapes_only
from ..capture.step import Loss
from ..vision.batches import with_listed_images
from .batches import STEP, RecordedBatches
from .methods import overridden_methods
from .sft import with_traceable_loss

_CHANGING_STATE = ("global_step", "epoch", "log_history", "num_input_tokens_seen", "best_metric")


def step_of(trainer: Any, original: Any, batches: RecordedBatches) -> Loss:
    """Return the function of (module, batch) to capture. `trainer` is the job's copy of `original`.

    Raises LocalError.
    """
    traceable_trainer = with_traceable_loss(trainer)
    step = _bind(traceable_trainer, original, batches.constants)
    if traceable_trainer is not trainer and not is_shapes_only(trainer.model):
        smallest = batches.plan.batch(batches.columns, batches.plan.first_of_each_shape()[-1])
        batch = {name: torch.tensor(column) for name, column in smallest.items()}
        if not train_alike(trainer.model, (_bind(trainer, original, batches.constants), batch), (step, batch)):
            message = "computes a loss for this model and these settings that cyxnode cannot reproduce"
            raise LocalError(message, field="SFTTrainer", fix="use transformers' Trainer, or cyxnode.finetune")
    has_own_loss = trainer.compute_loss_func or any(name == "compute_loss" for _, name in overridden_methods(trainer))
    vars(step)["reads_no_layer"] = not has_own_loss and not _other_modules(trainer)
    return step


def _bind(trainer: Any, original: Any, constants: Mapping[str, Any]) -> Loss:
    # Capture finds a teacher, a loss module and the user's Python state among the arguments of a partial.
    references = [*_other_modules(trainer), trainer.compute_loss_func, trainer.compute_loss]
    keywords = {f"reference_{index}": reference for index, reference in enumerate(references)}
    return partial(_step, trainer, original, constants, **keywords)


def _other_modules(trainer: Any) -> list[nn.Module]:
    return [value for value in vars(trainer).values() if isinstance(value, nn.Module) and value is not trainer.model]


def _step(
    trainer: Any, original: Any, constants: Mapping[str, Any], module: nn.Module, batch: Mapping[str, Tensor], **_: Any
) -> dict[str, Tensor]:
    """Return a batch's loss and weight, such that the weighted mean over a step is the Trainer's loss."""
    inputs = {name: value for name, value in (*batch.items(), *constants.items()) if name != STEP}
    items = trainer._get_num_items_in_batch([inputs], next(iter(batch.values())).device)
    weight = torch.ones(())
    batches: Tensor | int = 1
    if STEP in batch:
        weight, batches, step_items = batch[STEP][0].unbind()
        if items is not None:  # A validation batch belongs to no step, and counts its own items.
            items = torch.where(step_items > 0, step_items, items)
    with (
        _loop_state(trainer, batches),
        _loop_state(original, batches),
        trainer.compute_loss_context_manager(),
        with_listed_images(module, inputs) as inputs,
    ):
        loss = trainer.compute_loss(module, inputs, num_items_in_batch=items)
    if _is_share_of_step(trainer, counts_items=items is not None):
        loss = loss * batches
    return {"loss": loss.float(), "num_items_in_batch": weight}


def _is_share_of_step(trainer: Any, *, counts_items: bool) -> bool:
    """Return whether the Trainer adds up the losses of a step's batches, instead of averaging them."""
    if (declared := getattr(trainer, "loss_is_scaled_for_ga", None)) is not None:
        return bool(declared)
    return trainer.compute_loss_func is not None or (counts_items and trainer.model_accepts_loss_kwargs)


@contextmanager
def _loop_state(trainer: Any, batches: Tensor | int) -> Iterator[None]:
    """Temporarily set the attributes that the Trainer's loop provides to `compute_loss`."""
    attributes = vars(trainer)
    replacements = {"state": _ConstantState(trainer.state), "current_gradient_accumulation_steps": batches}
    previous = {name: attributes[name] for name in replacements if name in attributes}
    attributes.update(replacements)
    try:
        yield
    finally:
        for name in replacements.keys() - previous.keys():
            del attributes[name]
        attributes.update(previous)


class _ConstantState:
    """Stands in for a `TrainerState`, and refuses to read a value that the graph would freeze at step 0."""

    def __init__(self, state: Any) -> None:
        self._state = state

    def __getattr__(self, name: str) -> Any:
        if name in _CHANGING_STATE:
            fix = "count steps in a buffer of the model, and remove calls of self.log"
            message = f"reads the Trainer's state.{name}, which does not advance on a node"
            raise LocalError(message, field="compute_loss", fix=fix)
        return getattr(self._state, name)
