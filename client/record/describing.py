"""Builds the `RunSettings` of a run from its specification, its objects or its order."""

from __future__ import annotations

import sys
from dataclasses import fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from ... import __version__
from ...prepare.spec import JobSpec
from ...protocol.limits.shared import MICRO
from ...protocol.order import TrainOrder
from ...protocol.units import format_cyx
from ...scheduler.buyer.terms import JobTerms
from .entries import DataSource, RunSettings
from .sources import copy_records, hashed_source

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from ...prepare.jobs.job_request import CachedJob

_DATA_SETTINGS = ("data", "dataset_uri", "validation")


def spec_settings(given: JobSpec, resolved: JobSpec) -> RunSettings:
    """Describe a run by its specification. This reads the data to hash it."""
    spec = resolved.given()
    data = {name: hashed_source(spec[name]) for name in _DATA_SETTINGS if isinstance(spec.get(name), str)}
    spec |= {name: source.path for name, source in data.items()}
    return RunSettings(kind=resolved.kind, spec=spec, given=given.given(), data=data, release=__version__)


def prepared_settings(prepared: PreparedJob | CachedJob, terms: JobTerms, identity: Path | None = None) -> RunSettings:
    """Describe a captured run. The records of a fine-tuning that are only in memory are copied into `identity`."""
    ordered = order_settings(prepared.order)
    if (origin := prepared.origin) is None:
        return ordered
    copies: dict[str, str] = {}
    for name, dataset in sorted(origin.records.items()):
        paths = {} if identity is None else copy_records(name, dataset, identity)
        if name == "data" and "validation" in {*origin.records, *origin.given.given()}:
            paths.pop("validation", None)
        copies |= paths
    settings = spec_settings(origin.given, origin.resolved.updated(copies))
    objects = {name: description for name, description in origin.objects.items() if name not in copies}
    script = settings.spec.get("job") or _main_script()
    return replace(
        settings,
        spec=(_term_values(terms) | settings.spec) if settings.kind == "train" else settings.spec,
        data={name: source for name, source in ordered.data.items() if name in objects} | settings.data,
        objects=objects,
        captured=captured_inputs(prepared.order),
        script=hashed_source(script) if script else None,
        script_seed=origin.script_seed,
        directory=origin.directory,
    )


def captured_inputs(order: TrainOrder) -> dict[str, str]:
    return {
        "training data": order.train,
        "validation data": order.validation or "",
        "initial weights": order.first_state,
        "frozen weights": " ".join([order.fixed or "", *(file.cid for file in order.hub_files)]).strip(),
    }


def _main_script() -> str:
    """Return the path of the running program, or an empty string for a notebook, a module or a command."""
    main = sys.modules.get("__main__")
    path = getattr(main, "__file__", None) or ""
    return path if path.endswith(".py") and getattr(main, "__spec__", None) is None else ""


def _term_values(terms: JobTerms) -> dict[str, Any]:
    """Return the terms that differ from their defaults, as a user would write them."""
    values = {}
    for term in fields(terms):
        value = getattr(terms, term.name)
        if "term" not in term.metadata or value == term.default:
            continue
        if term.name in ("budget", "max_cost", "worth_micro_per_s"):
            value = format_cyx(value)
        elif term.name == "sellers":
            value = value.as_given or None
        elif term.name == "instalment_s":
            value = f"{value}s"
        if isinstance(value, str | int | tuple):
            values[term.metadata["term"].name] = value
    return values


def order_settings(order: TrainOrder) -> RunSettings:
    """Describe a job of which only the captured order is known. Its data is identified by the CIDs of its blobs."""
    spec: dict[str, Any] = {
        "optimizer": order.optimizer,
        "epochs": order.epochs,
        "max_steps": order.steps,
        "accumulation": order.accumulation // order.ranks,
        "seed": order.seed,
        "precision": order.precision,
        "clip": order.clip_micro / MICRO,
    }
    if not order.optimizer_table:
        spec["learning_rate"] = order.learning_rate_nano / 1e9
        spec["schedule"] = order.schedule
        spec["warmup"] = order.warmup
        spec["weight_decay"] = order.weight_decay_micro / MICRO
    optional = {
        "gpus": order.gpus,
        "eval_steps": order.eval_steps,
        "save_steps": order.save_steps,
        "best": bool(order.result),
    }
    spec |= {name: value for name, value in optional.items() if value}
    blobs = {"data": order.train, "validation": order.validation}
    data = {name: DataSource(hash=f"cid:{cid}") for name, cid in blobs.items() if cid}
    return RunSettings(kind="order", spec=spec, data=data, release=__version__)
