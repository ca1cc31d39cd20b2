"""Describes a `Job` as a spec, as far as its settings are plain data."""

from __future__ import annotations

from collections.abc import Mapping
from os import PathLike
from typing import Any

from ..spec import JobSpec, TrainSpec
from .definition import Job
from .optimizers import OPTIMIZER_SETTINGS
from .recipe import Recipe
from .settings import JOB_NAMES, RECIPE_NAMES


def spec_of(job: Job, given: Mapping[str, Any] | None = None) -> TrainSpec:
    """Return the resolved settings of a job. `given` adds those that a `Job` does not hold, such as its terms."""
    values = {name: value for name in JOB_NAMES - {"model", "recipe"} if (value := getattr(job, name)) is not False}
    if not job.gives_batch_size and not isinstance(job.data, str | PathLike):  # A loader has its own batch size.
        del values["batch_size"]
    spec = TrainSpec.parse({**_plain(values), **recipe_settings(job.recipe), **(given or {})})
    return spec.updated({"categorical": spec.categorical or None}).resolved()


def recipe_settings(recipe: Recipe) -> dict[str, Any]:
    """Return the settings of a recipe that take effect, without those that an optimizer or scheduler object decides."""
    names = RECIPE_NAMES - {"scheduler"}
    if recipe.scheduler is not None:
        names -= {"schedule", "warmup", "warmup_from_zero"}
    if not isinstance(recipe.optimizer, str) or hasattr(recipe.scheduler, "optimizer"):
        names -= {"optimizer", *OPTIMIZER_SETTINGS}
    explicit_values = {name: getattr(recipe, name) for name in names if recipe.gives(name)}
    plain = _plain(explicit_values)
    names -= explicit_values.keys() - plain.keys()
    return {name: value for name, value in JobSpec(**plain).resolved().given().items() if name in names}


def _plain(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the values that a spec can hold."""
    settings = TrainSpec.settings()
    return {
        name: value
        for name, value in values.items()
        if name in settings and (value is None or settings[name].type.canonical(value) is not None)
    }
