"""Implements `gpus=N` for the buyer: each batch is split into N micro-batches, one for each GPU.

`batch_size` stays the size of the whole batch. The steps, the examples in each step and the learning rate are then the
same for every N, and a job can move to more GPUs without tuning.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import wraps

import torch
from torch import Tensor, nn
from torch.utils.data import DataLoader

from ...executor.data.plan import BatchPlan
from ...executor.limits import SHAPES_MAX
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, GPUS_MAX
from ..capture.placeholders import is_shapes_only
from ..capture.reduced_model import language_model_in, reduced_copy
from .class_loss import ITEMS, Step
from .definition import Job
from .loss_terms import loss_terms
from .recipe import Recipe, whole


def gpus_of(recipe: Recipe) -> int:
    """Return the recipe's number of GPUs. Raises LocalError."""
    return whole("gpus", recipe.gpus, 1, GPUS_MAX)


def check_gpus(job: Job) -> None:
    """Raise LocalError if the batch settings cannot be divided among the GPUs. This reads no data."""
    if (gpus := gpus_of(job.recipe)) == 1:
        return
    whole("accumulation", job.recipe.accumulation, 1, ACCUMULATION_MAX // gpus)
    from_loader = isinstance(job.data, DataLoader) and not job.gives_batch_size
    size = job.data.batch_size if from_loader else job.batch_size
    if size is not None and size % gpus:
        sizes = " or ".join(str(option) for option in (size - size % gpus, size - size % gpus + gpus) if option)
        message = f"is {int(size)}{' in the DataLoader' if from_loader else ''}, which {gpus} GPUs cannot share equally"
        raise LocalError(message, field="batch_size", fix=f"take {sizes}: it is the batch of all GPUs together")


def summing_over_gpus(job: Job, step: Step, batch: Mapping[str, Tensor]) -> Step:
    """Return a step that has the gradient of one GPU even if its loss is a sum over the examples.

    Nodes average the micro-batches. A sum is therefore multiplied by their number, and they get equal weights.
    Raises LocalError for a loss of which only a part would have to be multiplied.
    """
    if not _is_sum(job, step, batch):
        return step
    gpus = job.recipe.gpus

    @wraps(step, updated=())
    def summing_step(module: nn.Module, batch: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        results = _results(step(module, batch))
        return {**results, ITEMS: torch.ones(()), "loss": gpus * results["loss"]}

    return summing_step


def _is_sum(job: Job, step: Step, batch: Mapping[str, Tensor]) -> bool:
    """Return whether the loss is a sum over the examples. Raises LocalError if only a part of it is."""
    says_sum = getattr(job.loss, "reduction", None) == "sum"
    is_pytorchs = isinstance(job.loss, str) or type(job.loss).__module__ == nn.MSELoss.__module__
    if is_pytorchs or (job.loss is None and language_model_in(job.model) is not None):
        return says_sum
    model = job.model
    if is_shapes_only(model):
        if (model := reduced_copy(model)) is None:
            return says_sum
        last_token = model.requires_grad_().get_input_embeddings().num_embeddings - 1
        batch = {
            name: rows.clamp(max=last_token) if rows.dtype == torch.int64 else rows for name, rows in batch.items()
        }
    try:
        terms = loss_terms(model, step, batch)
    except Exception:  # The step may need its own batch size. Capture reports any other error with its line.
        return says_sum
    if terms.has_sum and terms.has_others:
        message = (
            "combines a sum over the examples with something else, such as a mean or a regularizer, so "
            f"{job.recipe.gpus} GPUs would not give the gradient of one"
        )
        fix = "replace the sum by the examples' .mean() times the size of the whole batch, or use gpus=1"
        raise LocalError(message, field="loss", fix=fix)
    return terms.has_sum


def _results(outputs: Mapping[str, Tensor] | Tensor) -> Mapping[str, Tensor]:
    return {"loss": outputs} if isinstance(outputs, Tensor) else outputs


def split_plan(plan: BatchPlan, gpus: int) -> BatchPlan:
    """Split each planned batch into one micro-batch per GPU. Raises LocalError."""
    if (min_rows := min(shape[0][0] for shape in plan.shapes)) < gpus:
        message = f"has a batch of {min_rows}, which is too few examples for {gpus} GPUs"
        raise LocalError(message, field="data", fix="use larger batches, drop_last=True, or fewer gpus")
    split = plan.split(gpus)
    if len(split.shapes) > SHAPES_MAX:
        message = f"has micro-batches of {len(split.shapes)} shapes, but a training job can have at most {SHAPES_MAX}"
        raise LocalError(message, field="data", fix=f"let the size of every batch be a multiple of {gpus}")
    return split


def sharing_note(gpus: int, batch_size: int) -> str:
    """Return the note that tells the user how each batch is divided among the GPUs."""
    return f"{gpus} GPUs share each batch of {batch_size}: {batch_size // gpus} on each"
