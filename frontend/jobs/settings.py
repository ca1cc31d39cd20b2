"""Makes a `Job` of settings by name, as `train` and job files have them. Every name is used or refused."""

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
    """Equal to `value`, but `only_given` can tell it from the same value given by a caller."""
    return type(type(value).__name__, (type(value), _Default), {})(value)


def only_given(**arguments: Any) -> dict[str, Any]:
    """Without those that still have their `default`."""
    return {name: value for name, value in arguments.items() if not isinstance(value, _Default)}


def job_of(given: Mapping[str, Any]) -> Job:
    """From fields of `Job` and `Recipe` and their aliases. Raises LocalError."""
    return job_and_rest(given, ())[0]


def job_and_rest(
    given: Mapping[str, Any], others: Collection[str], place: str = "the call"
) -> tuple[Job, dict[str, Any]]:
    """The same, and those of the settings named in `others` that are given, which the caller reads itself."""
    settings = resolve_aliases(given)
    rest = {name: settings.pop(name) for name in others if name in settings}
    for name in settings:
        if name not in RECIPE_NAMES | JOB_NAMES:
            near = nearest(name, {*RECIPE_NAMES, *JOB_NAMES, *SYNONYMS, *others})
            raise LocalError(
                "is not a training setting", field=name, fix=f"rename it to {near}" if near else "leave it out"
            )
    for name in ("model", "data"):
        if name not in settings:
            raise LocalError("is not defined", field=name, fix=f"write {name} = … at {place}")
    own = {name: value for name, value in settings.items() if name in RECIPE_NAMES}
    recipe = settings.get("recipe", Recipe())
    if not isinstance(recipe, Recipe):
        raise LocalError(f"is a {type(recipe).__name__}", field="recipe", fix="give a cyxnode.Recipe")
    for name, value in own.items():
        if recipe.gives(name) and getattr(recipe, name) != value:
            raise LocalError("conflicts with recipe", field=name, fix="give it in only one of the two")
    recipe = replace(recipe, **own, explicit=recipe.explicit | own.keys())
    job = Job(**{name: settings[name] for name in settings.keys() & JOB_NAMES - {"recipe"}}, recipe=recipe)
    return job, rest


def nearest(name: str, known: Collection[str]) -> str:
    """The known name that `name` may be a misspelling of; empty if there is none."""
    return next(iter(difflib.get_close_matches(name.lower(), sorted(known), n=1, cutoff=0.8)), "")
