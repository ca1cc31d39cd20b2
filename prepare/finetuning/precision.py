"""Chooses the default precision of a fine-tuning job."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ...protocol.units import Precision
from ..jobs.definition import Job

BF16_NOTE = (
    "this job is for GPUs, so it computes in bf16, in which jurors cannot exclude a small deliberate change at each "
    'step; for the stricter check, give precision "float32"'
)
GpuPrecision = Callable[[], Precision]
"""Returns the precision that suits the network's GPUs. It may ask the network, so only a GPU-sized job calls it."""


def with_precision(job: Job, large: bool, gpu_precision: GpuPrecision | None) -> Job:
    """Return the job with its default precision. A `large` job is for GPUs, and is bf16 if no network can be asked.

    A small job stays float32 even on a GPU, so that any node can be its juror."""
    if job.recipe.precision is not None or not large:
        return job
    if gpu_precision is not None and gpu_precision() == "float32":
        return job
    return replace(job, recipe=replace(job.recipe, precision="bf16"))
