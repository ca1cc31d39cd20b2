"""Captures the variants of one training, which differ in some settings.

Variants that differ only in late settings (`prepare/spec/late_settings.py`) share one capture, and so one run of their
job file. Fine-tunings that differ only in their adapter still share the prepared data.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import chdir, nullcontext
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...prepare.jobs.job_request import CachedJob
from ...prepare.request import capture_calls, capture_files, capture_graphs
from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec
from ...prepare.spec.late_settings import shaping_settings
from ...scheduler.buyer.terms import JobTerms, terms_of
from ..record.repeating import Rerun
from ..requester.adapter import AdapterPlan, prepare_adapter_folder
from ..requester.client import Client, home_of
from ..runs.plan import RunPlan
from .captures.reuse import Captures, check_can_be_read_again
from .finetuning import Finetuning, network_precision
from .training import Training

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob


def plans_for(
    spec: JobSpec, changes: Sequence[Mapping[str, Any]], *, identity: Path | None = None, **options: Any
) -> list[RunPlan]:
    """Return the plan of each variant. See `trainings_for` for the options, and `Training.plan_for` for `identity`."""
    return [training.plan_for(identity) for training in trainings_for(spec, changes, **options)]


def trainings_for(
    spec: JobSpec,
    changes: Sequence[Mapping[str, Any]],
    *,
    objects: Mapping[str, Any] | None = None,
    client: Client | None = None,
    rerun: Rerun | None = None,
    adjust_terms: Callable[[JobTerms], JobTerms] = lambda terms: terms,
    as_flags: bool = False,
    captures: Captures | None = None,
) -> list[Training]:
    """Return a captured training for `spec` with each of `changes`. Raises LocalError.

    `objects` are the keywords of a Python call that a spec cannot hold. The network of `client` decides a
    fine-tuning's default precision. If `spec` is that of a `rerun`, defaults follow the changed settings, and a job
    file runs with the earlier seed and directory. `adjust_terms` gets each variant's terms, and returns those that
    apply. With `as_flags`, advice names flags instead of keywords. Fine-tunings use the cache in the home of `client`,
    unless `captures` is given, and so may have no model.
    """
    objects = objects or {}
    given = spec if rerun is None else rerun.given
    variants = [spec.updated(change, given=None if rerun is None else given.given()) for change in changes]
    modules = {} if isinstance(spec, FinetuneSpec) else _capture_modules(variants, objects, rerun)
    captures = captures or Captures(home_of(client))
    ask_precision = cache(partial(network_precision, client))
    shown_notes = []
    trainings = []
    for index, (change, variant) in enumerate(zip(changes, variants, strict=True)):
        job: PreparedJob | CachedJob
        adapter = ""
        advise = None
        if isinstance(variant, FinetuneSpec):
            folder = str(prepare_adapter_folder(Path(variant.output))) if variant.output else ""
            gpu_precision = partial(ask_precision, replace(variant.terms(), name=""))
            finetuning = Finetuning(
                variant, objects=objects, as_flags=as_flags, gpu_precision=gpu_precision, captures=captures
            )
            job, terms = finetuning.job, terms_of(finetuning.terms)
            adapter = AdapterPlan(finetuning.config, folder).encode()
            advise = finetuning.advise
        else:
            job, terms = modules[index]
        if rerun is not None and job.origin is not None:
            job = replace(job, origin=replace(job.origin, given=given.updated(change)))
        trainings.append(Training(job, adjust_terms(terms), adapter, quiet=job.notes in shown_notes, advise=advise))
        shown_notes.append(job.notes)
    return trainings


def _capture_modules(
    variants: Sequence[JobSpec], objects: Mapping[str, Any], rerun: Rerun | None
) -> dict[int, tuple[PreparedJob, JobTerms]]:
    """Capture each group of variants that have the same shaping settings, and return all by their index."""
    from ...prepare.jobs.frozen_record import new_seed

    script_seed = new_seed() if rerun is None or rerun.earlier.script_seed is None else rerun.earlier.script_seed
    groups: dict[str, list[int]] = {}
    for index, variant in enumerate(variants):
        groups.setdefault(repr(shaping_settings(variant)), []).append(index)
    if len(groups) > 1:
        check_can_be_read_again(objects)
    modules = {}
    blobs: dict[str, bytes | memoryview] = {}  # Only one copy of each stays in memory.
    for indices in groups.values():
        group = _capture_group([variants[index] for index in indices], objects, script_seed, rerun)
        for index, (job, terms) in zip(indices, group, strict=True):
            shared_blobs = {cid: blobs.setdefault(cid, blob) for cid, blob in job.blobs.items()}
            modules[index] = replace(job, blobs=shared_blobs), terms
    return modules


def _capture_group(
    specs: Sequence[Any], objects: Mapping[str, Any], script_seed: int, rerun: Rerun | None
) -> list[tuple[PreparedJob, JobTerms]]:
    if isinstance(specs[0], GraphSpec):
        return capture_graphs(specs)
    if not specs[0].job:
        return capture_calls([{**spec.keywords(), **objects} for spec in specs])
    directory = "" if rerun is None else rerun.earlier.directory
    specs = specs if rerun is None else [spec.resolved() for spec in specs]  # New paths are relative to here.
    with chdir(directory) if os.path.isdir(directory) else nullcontext():
        return [(replace(job, trainer=None), terms) for job, terms, _ in capture_files(specs, script_seed)]
