"""Implements `gpus=N` for the buyer: each batch is split into N micro-batches, one for each GPU.

`batch_size` stays the size of the whole batch. The steps, the examples in each step and the learning rate are then the
same for every N, and a job can move to more GPUs without tuning.
"""

from __future__ import annotations

from torch.utils.data import DataLoader

from ...executor.data.plan import BatchPlan
from ...executor.limits import SHAPES_MAX
from ...protocol.errors import LocalError
from ...protocol.limits.compute import ACCUMULATION_MAX, GPUS_MAX
from .definition import Job
from .recipe import Recipe, warn, whole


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
    if getattr(job.loss, "reduction", None) == "sum":
        warn(f'reduction="sum" is averaged over the GPUs, so loss and gradient are 1/{gpus} of those on one GPU')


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
