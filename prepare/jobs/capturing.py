"""Captures a job's step so that only the optimizer's parameters are trained, and batches count their items."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache, partial
from typing import Any

from torch import Tensor, nn

from ...executor.data.columns import Columns
from ...executor.data.scratch import in_pieces
from ...protocol.errors import LocalError
from ..capture.capture import CapturedTraining
from ..capture.equal_layers import capture_with_few_layers
from ..capture.large_batches import capture_cheaply
from ..capture.step import TrainingStep as CapturedStep
from ..capture.substitute_checks import can_omit_layers, check_fused_layers
from .class_loss import ClassLossCall, Step, counting_items
from .fitting import model_loss
from .optimizers import check_options, optimizer_object, training_only
from .recipe import Recipe


def capture_training(
    model: nn.Module,
    step: Step,
    recipe: Recipe,
    data: Sequence[Columns | None],
    batch: Mapping[str, Tensor],
    **capture_options: Any,
) -> CapturedTraining:
    """Capture a job's training step.

    Raises LocalError. `data` holds the training and validation examples. `batch` and `capture_options` are passed to
    `capture`.
    """
    optimizer = optimizer_object(recipe)
    check_options(recipe)
    check_fused_layers(model)

    @cache
    def occurs(target: int) -> bool:
        columns = (array for part in data if part is not None for array in part.values() if array.dtype.kind in "iu")
        return any((array[rows] == target).any() for array in columns for rows in in_pieces(array))

    def weights_differ(call: ClassLossCall) -> bool:
        return recipe.accumulation != 1 or recipe.gpus != 1 or occurs(call.ignore_index)

    counting_step = counting_items(step, weights_differ)
    options = {"precision": recipe.precision, "train_loss": optimizer is not None, **capture_options}
    capture = partial(capture_cheaply, model, counting_step, batch, needs_comparison=not is_objective(step), **options)
    with training_only(optimizer, CapturedStep(model, counting_step, paired=False)):
        reads_no_layer = is_objective(step) or step is model_loss or getattr(step, "reads_no_layer", False)
        # `attach` reads every layer.
        if reads_no_layer and capture_options.get("attach") is None and can_omit_layers(model):
            return capture_with_few_layers(model, capture)
        return capture()


def is_objective(loss: object) -> bool:
    """Return whether `loss` is a fine-tuning objective. Those read no specific layer, and are tested against TRL."""
    return getattr(loss, "is_objective", False)


def check_loss_is_trained(loss: Any, model: nn.Module, recipe: Recipe) -> None:
    """Raise LocalError if the loss has trainable parameters, which an optimizer given by name does not update."""
    if isinstance(loss, nn.Module) and optimizer_object(recipe) is None:
        model_parameter_ids = {id(parameter) for parameter in model.parameters()}
        if names := [
            name
            for name, parameter in loss.named_parameters()
            if parameter.requires_grad and id(parameter) not in model_parameter_ids
        ]:
            fix = "optimizer=torch.optim.AdamW([*model.parameters(), *loss.parameters()])"
            raise LocalError("would not be trained", field=f"loss.{names[0]}", fix=f"give {fix}, or freeze it")
