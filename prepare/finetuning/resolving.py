"""Writes out the settings that a fine-tuning took from its data, its model, its starting adapter and the network."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..jobs.definition import Job
from ..jobs.recipe import Recipe
from ..jobs.resolving import recipe_settings
from ..spec import FinetuneSpec
from .objectives import OBJECTIVES
from .settings import QUANTIZATION_KEY
from .starting_adapter import is_adapter_folder


def resolved_spec(spec: FinetuneSpec, objects: Mapping[str, Any], job: Job, config: Mapping[str, Any]) -> FinetuneSpec:
    """Return a spec that orders `job` again. `job` and `config` are what `lora_job` made of `spec` and `objects`."""
    objective = next((name for name, kind in OBJECTIVES.items() if type(kind.loss(spec)) is type(job.loss)), "sft")
    decided = recipe_settings(job.recipe) | {
        "accumulation": objects.get("recipe", Recipe()).accumulation,  # The job's also counts the parts of a batch.
        "precision": job.recipe.precision or "float32",
        "objective": objective,
        "rank": config["r"],
        "alpha": config["lora_alpha"],
        "dropout": config["lora_dropout"],
        "quantize": config.get(QUANTIZATION_KEY, {}).get("quantize"),
    }
    resolved = spec.resolved(**decided | spec.given() | {"revision": config["revision"]})
    if is_adapter_folder(spec.value("model")):  # It decides the target modules, as `adapter` does.
        return resolved.updated({"target_modules": spec.target_modules})
    return resolved
