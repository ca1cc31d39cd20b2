"""Gives Python and the gateway the limits that `config.toml` stores for the command which orders the same job.

A cost limit or a choice of nodes would protect nobody if only the command line read it. Other keys of those tables,
such as `epochs`, stay defaults of their command.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, TypeVar

from ...prepare.spec import FinetuneSpec, JobSpec
from ...protocol.errors import LocalError
from ...scheduler.buyer.terms import LIMITS, TERMS, JobTerms, terms_of
from ..config import CONFIG_FILE, ConfigLayer, HomeConfig, load_config_or_default

TRAIN = ("submit", "train")
PREDICT = ("submit", "predict")
FINETUNE = ("finetune",)
_JURY_LIMITS = {"no_jury", "min_jurors"}  # They exclude each other, so giving one overrules both.

Spec = TypeVar("Spec", bound=JobSpec)


def stored_limits(home: Path | None, command: Sequence[str], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the limits in a command's table for which `given` has no value. Raises LocalError for an invalid one."""
    if home is None:
        return {}
    config = load_config_or_default(home)
    _refuse_misplaced(config, command)
    overruled = {TERMS[name].name for name, value in given.items() if name in LIMITS and value is not None}
    if overruled & _JURY_LIMITS:
        overruled |= _JURY_LIMITS
    limits = {
        TERMS[name].name: int(value) if TERMS[name].kind is int and str(value).isdecimal() else value
        for name, value in config.table(command).items()
        if name in LIMITS and TERMS[name].name not in overruled
    }
    try:
        terms_of(limits)
    except LocalError as error:
        message = f"{error.field} in [{'.'.join(command)}] of {config.home / CONFIG_FILE}: {error.message}"
        raise LocalError(message, field="config", fix=error.fix) from None
    return limits


def _refuse_misplaced(config: HomeConfig, command: Sequence[str]) -> None:
    """Raise LocalError for a limit above the tables, or in one that has only a part of the command's name."""
    for table in ((), *((word,) for word in command if len(command) > 1)):
        for name in sorted(LIMITS & config.table(table).keys()):
            message = f"{name} in {ConfigLayer(config.home / CONFIG_FILE, table, {})} has no effect"
            raise LocalError(message, field="config", fix=f"move it to [{'.'.join(command)}]")


def with_stored_limits(home: Path | None, command: Sequence[str], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keywords of a call, completed by the stored limits."""
    return {**given, **stored_limits(home, command, given)}


def under_stored_limits(terms: JobTerms, limits: Mapping[str, Any]) -> JobTerms:
    """Return the terms of a job file, completed by stored `limits`. Where both limit the cost, the lower one holds."""
    stored = terms_of(limits)
    unset = JobTerms()
    names = [field.name for field in fields(JobTerms) if getattr(terms, field.name) == getattr(unset, field.name)]
    if terms.no_jury or terms.min_jurors:
        names = [name for name in names if name not in _JURY_LIMITS]
    changes = {name: getattr(stored, name) for name in names}
    for name in ("budget", "max_cost"):
        changes[name] = min(filter(None, (getattr(terms, name), getattr(stored, name))), default=0)
    return replace(terms, **changes)


def spec_with_stored_limits(home: Path | None, spec: Spec) -> Spec:
    """Return the settings of a fine-tuning or a training, completed by the stored limits."""
    limits = stored_limits(home, FINETUNE if isinstance(spec, FinetuneSpec) else TRAIN, spec.given())
    return spec.updated(limits) if limits else spec
