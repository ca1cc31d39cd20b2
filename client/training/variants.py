"""Captures the variants of one training, which differ in some settings."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import chdir, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ...prepare.spec import FinetuneSpec, GraphSpec, JobSpec, TrainSpec
from ...scheduler.buyer.terms import JobTerms, terms_of
from ..record.repeating import Rerun
from ..requester.adapter import AdapterPlan, prepare_adapter_folder
from ..requester.client import Client
from ..runs.plan import RunPlan

if TYPE_CHECKING:
    from ...prepare.jobs.job import PreparedJob
    from .training import Training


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
) -> list[Training]:
    """Return a captured training for `spec` with each of `changes`. Raises LocalError.

    `objects` are the keywords of a Python call that a spec cannot hold. The network of `client` decides a
    fine-tuning's default precision. If `spec` is that of a `rerun`, defaults follow the changed settings, and a job
    file runs with the earlier seed and directory. `adjust_terms` gets each variant's terms, and returns those that
    apply. With `as_flags`, advice names flags instead of keywords.
    """
    from ...prepare.jobs.frozen_record import new_seed
    from .training import Training

    given = spec if rerun is None else rerun.given
    script_seed = new_seed() if rerun is None or rerun.earlier.script_seed is None else rerun.earlier.script_seed
    trainings = []
    for change in changes:
        variant = spec.updated(change, given=None if rerun is None else given.given())
        adapter = ""
        advise = None
        if isinstance(variant, FinetuneSpec):
            from .finetuning import Finetuning

            folder = str(prepare_adapter_folder(Path(variant.output))) if variant.output else ""
            finetuning = Finetuning(variant, client, objects, as_flags=as_flags)
            prepared, terms = finetuning.prepared, terms_of(finetuning.terms)
            adapter = AdapterPlan(finetuning.config, folder).encode()
            advise = finetuning.advise
        else:
            prepared, terms = _capture_module(variant, objects or {}, script_seed, rerun)
        if rerun is not None and prepared.origin is not None:
            prepared = replace(prepared, origin=replace(prepared.origin, given=given.updated(change)))
        trainings.append(Training(prepared, adjust_terms(terms), adapter, quiet=bool(trainings), advise=advise))
    return trainings


def _capture_module(
    spec: JobSpec, objects: Mapping[str, Any], script_seed: int, rerun: Rerun | None
) -> tuple[PreparedJob, JobTerms]:
    from ...prepare.jobs.job_file import OTHER_NAMES
    from ...prepare.jobs.settings import job_and_rest
    from ...prepare.request import capture_file, capture_graph, capture_job

    if isinstance(spec, GraphSpec):
        return capture_graph(spec)
    assert isinstance(spec, TrainSpec)
    if not spec.job:
        job, terms = job_and_rest({**spec.keywords(), **objects}, OTHER_NAMES)
        return capture_job(job), terms_of(terms)
    directory = "" if rerun is None else rerun.earlier.directory
    spec = spec if rerun is None else spec.resolved()  # New paths are relative to the current directory.
    with chdir(directory) if os.path.isdir(directory) else nullcontext():
        prepared, terms, _ = capture_file(spec, script_seed)
    return replace(prepared, trainer=None), terms
