"""Refuses a model whose own methods would steer its training in Lightning, since a job does not call them."""

from __future__ import annotations

from typing import Any

from ...protocol.errors import LocalError
from .definition import Job
from .optimizers import optimizer_object
from .recipe import warn

_STEERING_HOOKS = (
    "setup", "configure_model", "configure_callbacks", "configure_gradient_clipping", "backward",
    "optimizer_step", "optimizer_zero_grad", "lr_scheduler_step", "transfer_batch_to_device",
)  # fmt: skip
_OBSERVING_HOOKS = (
    "validation_step", "on_validation_", "test_step", "on_test_", "predict_step", "on_predict_", "on_save_checkpoint",
    "on_load_checkpoint", "on_exception",
)  # fmt: skip
_TRAINER_COUNTERS = ("current_epoch", "global_step")


def check_trainer_methods(job: Job) -> None:
    """Raise LocalError for a method that may change the weights, even if the model is no LightningModule.

    A job's own `loss` and `optimizer` replace the model's on purpose.
    """
    classes = type(getattr(job.model, "_orig_mod", job.model)).__mro__
    own_classes = [
        kind for kind in classes if kind.__module__.partition(".")[0] not in ("lightning", "pytorch_lightning")
    ]
    members = {name: member for kind in reversed(own_classes) for name, member in vars(kind).items()}
    if "training_step" in members and job.loss is None:
        fix = "give loss=lambda module, batch: module.training_step(batch, 0)"
        raise LocalError("is not called by a job", field="model.training_step", fix=fix)
    if "configure_optimizers" in members and optimizer_object(job.recipe) is None and not job.recipe.gives("optimizer"):
        fix = "call it, and give what it returns as optimizer and scheduler"
        raise LocalError("is not called by a job", field="model.configure_optimizers", fix=fix)
    if len(own_classes) < len(classes):
        _check_hooks({name: member for name, member in members.items() if callable(member)})


def _check_hooks(methods: dict[str, Any]) -> None:
    observers = [name for name in methods if name.startswith(_OBSERVING_HOOKS)]
    for name, method in methods.items():
        if name in observers:
            continue
        if name in _STEERING_HOOKS or name.startswith("on_"):
            fix = "remove it, or move its work into the loss or the job file"
            raise LocalError("may change the training, and nodes run no hook", field=f"model.{name}", fix=fix)
        for counter in set(_TRAINER_COUNTERS).intersection(getattr(getattr(method, "__code__", None), "co_names", ())):
            raise LocalError(
                f"reads {counter}, which would stay 0", field=f"model.{name}", fix="count steps in a buffer"
            )
    if observers:
        warn(f"Lightning's hooks are not called: {', '.join(observers)}")
