"""Implements `gpus=N` for the buyer: each batch is split into N micro-batches, one for each GPU.

`batch_size` stays the size of the whole batch. The steps, the examples in each step and the learning rate are then the
same for every N, and a job can move to more GPUs without tuning.
"""

from __future__ import annotations

import math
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
from ..capture.step import TrainingStep
from ..capture.untouched import preserve_state
from .class_loss import ITEMS, Step
from .definition import Job
from .module import mixing_types, on_model_device
from .recipe import Recipe, whole

_SUM_TOLERANCE = 0.1  # A loss may draw random numbers, as that of a variational autoencoder does.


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
    """
    if not _is_sum(job, step, batch):
        return step
    gpus = job.recipe.gpus

    @wraps(step, updated=())
    def summing_step(module: nn.Module, batch: Mapping[str, Tensor]) -> Mapping[str, Tensor]:
        results = _results(step(module, batch))
        return {ITEMS: torch.ones(()), **results, "loss": gpus * results["loss"]}

    return summing_step


def _is_sum(job: Job, step: Step, batch: Mapping[str, Tensor]) -> bool:
    """Return whether the loss grows in proportion when each example is repeated.

    Two copies would not tell: they add log 2 to a contrastive loss, which may double it.
    """
    says_sum = getattr(job.loss, "reduction", None) == "sum"
    if says_sum or job.loss is None or isinstance(job.loss, str) or is_shapes_only(job.model):
        return says_sum
    wrapper = TrainingStep(job.model, step, paired=False)
    losses = []
    with preserve_state(wrapper), mixing_types(job.model), torch.no_grad():
        job.model.eval()
        for copies in (1, 2, 4):
            repeated = on_model_device(job.model, {name: torch.cat([rows] * copies) for name, rows in batch.items()})
            try:
                losses.append(float(wrapper.results(repeated)["loss"]))
            except Exception:  # The step may need its own batch size. Capture reports any other error with its line.
                return False
            if not losses[0] or not math.isclose(losses[-1], copies * losses[0], rel_tol=_SUM_TOLERANCE):
                return False
    return True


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
