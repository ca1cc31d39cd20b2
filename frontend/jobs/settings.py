"""Builds a `Job` from the named settings of `train` or a job file. Every name is either used or rejected."""

from __future__ import annotations

import difflib
from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from typing import Any

from ...protocol.errors import LocalError
from .aliases import SYNONYMS, resolve_aliases
from .job import Job
from .recipe import Recipe

RECIPE_NAMES = frozenset(field.name for field in fields(Recipe)) - {"explicit"}
JOB_NAMES = frozenset(field.name for field in fields(Job))


class _Default:
    """Marks the default value of an argument, which an alias may replace without a conflict."""


def default(value: int | float | str) -> Any:
    """Return `value` marked as a default, so that `only_given` can distinguish it from an explicit argument."""
    return type(type(value).__name__, (type(value), _Default), {})(value)


def only_given(**arguments: Any) -> dict[str, Any]:
    """Return the arguments that the caller passed, dropping those still marked by `default`."""
    return {name: value for name, value in arguments.items() if not isinstance(value, _Default)}


def job_and_rest(
    options: Mapping[str, Any], others: Collection[str], place: str = "the call"
) -> tuple[Job, dict[str, Any]]:
    """Build a job from fields of `Job` and `Recipe` and their aliases.

    Settings named in `others` are returned separately, for the caller to handle. Raises LocalError.
    """
    settings = resolve_aliases(options)
    other_settings = {name: settings.pop(name) for name in others if name in settings}
    for name in settings:
        if name not in RECIPE_NAMES | JOB_NAMES:
            suggestion = nearest(name, {*RECIPE_NAMES, *JOB_NAMES, *SYNONYMS, *others})
            raise LocalError(
                "is not a training setting",
                field=name,
                fix=f"rename it to {suggestion}" if suggestion else "leave it out",
            )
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


def nearest(name: str, candidates: Collection[str]) -> str:
    """Return the closest match for a possibly misspelt name, or "" if nothing is close."""
    return next(iter(difflib.get_close_matches(name.lower(), sorted(candidates), n=1, cutoff=0.8)), "")
