"""The specification of a training job: every setting, declared once. This package does not import torch.

Flags, settings files, HTTP fields, the JSON Schema and the reference page are derived from these declarations.

The terms are declared in `scheduler/buyer/terms.py`, because prediction and inference have them too. A resolved
specification writes out a default only if giving it orders the same job. Modules, optimizers and loaders cannot be
serialised, so `Job` and `Recipe` hold them. Both can be built without a specification, so preparing a job checks their
values too.
"""

from __future__ import annotations

from msgspec import UNSET

from .finetune import FinetuneSpec
from .job import JobSpec
from .train import GraphSpec, TrainSpec

__all__ = ["SPECS", "UNSET", "FinetuneSpec", "GraphSpec", "JobSpec", "TrainSpec"]

SPECS: dict[str, type[JobSpec]] = {"finetune": FinetuneSpec, "train": TrainSpec, "graph": GraphSpec}
