"""Builds a `Job` from the named settings of `train` or a job file. Every name is either used or rejected."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from typing import Any

from torch.optim import Optimizer

from ...executor.data.columns import HELD_OUT
from ...protocol.errors import LocalError
from ..spec.checks import nearest as nearest
from ..spec.overrides import overlay
from ..spec.setting import default as default
from ..spec.setting import only_given as only_given
from ..trainers.overrides import switched_off
from ..trainers.settings import is_trainer, trainer_settings
from .aliases import SYNONYMS, resolve_aliases
from .job import Job
from .recipe import Recipe

RECIPE_NAMES = frozenset(field.name for field in fields(Recipe)) - {"explicit"}
JOB_NAMES = frozenset(field.name for field in fields(Job))


def job_and_rest(
    options: Mapping[str, Any], others: Collection[str], place: str = "the call"
) -> tuple[Job, dict[str, Any]]:
    """Build a job from fields of `Job` and `Recipe` and their aliases.

    Settings named in `others` are returned separately, for the caller to handle. Raises LocalError.
    """
    settings = resolve_aliases(options)
    for name in settings:
        if name not in {*RECIPE_NAMES, *JOB_NAMES, *others}:
            suggestion = nearest(name, {*RECIPE_NAMES, *JOB_NAMES, *SYNONYMS, *others})
            raise LocalError(
                "is not a training setting",
                field=name,
                fix=f"rename it to {suggestion}" if suggestion else "leave it out",
            )
    if is_trainer(settings.get("model")):
        settings = trainer_settings(settings.pop("model"), switched_off(options) | settings)
    if settings.get("patience") is not None:  # It asks for a validation set, also of a DataLoader.
        settings.setdefault("validation", HELD_OUT)
    other_settings = {name: settings.pop(name) for name in others if name in settings}
    for name in ("model", "data"):
        if name not in settings:
            raise LocalError("is not defined", field=name, fix=f"write {name} = … at {place}")
    recipe_settings = {name: value for name, value in settings.items() if name in RECIPE_NAMES}
    recipe = settings.get("recipe", Recipe())
    if not isinstance(recipe, Recipe):
        raise LocalError(f"is a {type(recipe).__name__}", field="recipe", fix="give a cyxnode.Recipe")
    for name, value in recipe_settings.items():
        if recipe.gives(name) and getattr(recipe, name) != value:
            raise LocalError("conflicts with recipe", field=name, fix="give it in only one of the two")
    recipe = replace(recipe, **recipe_settings, explicit=recipe.explicit | recipe_settings.keys())
    job = Job(**{name: settings[name] for name in settings.keys() & JOB_NAMES - {"recipe"}}, recipe=recipe)
    return job, other_settings


def overridden(settings: Mapping[str, Any], overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of a job file with `overrides`, which also replace the fields of the file's `recipe`."""
    recipe = settings.get("recipe")
    values = (*settings.values(), getattr(recipe, "optimizer", None))
    if "optimizer" in overrides and any(isinstance(value, Optimizer) for value in values):
        fix = "change the file: the object also holds the learning rate and the parameters to train"
        raise LocalError("cannot replace the job file's optimizer object", field="optimizer", fix=fix)
    result = overlay(settings, overrides, SYNONYMS)
    if isinstance(recipe, Recipe):
        given = {name: getattr(recipe, name) for name in RECIPE_NAMES if recipe.gives(name)}
        kept_names = overlay(given, overrides, SYNONYMS).keys() - overrides.keys()
        result["recipe"] = Recipe(**{name: given[name] for name in kept_names}, explicit=frozenset(kept_names))
    return result
