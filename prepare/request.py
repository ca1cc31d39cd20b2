"""This package's entry point, which turns a job or a job file into a request for the market.

It imports torch only when there is something to capture.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias

from ..common.screen import print_notes
from ..common.text import plain
from ..protocol.errors import LocalError
from ..scheduler.buyer.request import JobRequest
from ..scheduler.buyer.terms import JobTerms, terms_of
from .spec import GraphSpec, TrainSpec

if TYPE_CHECKING:
    from .jobs.job import Job, PreparedJob
    from .jobs.predictions import PredictJob

    Orderable: TypeAlias = JobRequest | Job | PredictJob | str | PathLike[str]


def prepare_request(job: Orderable, **overrides: Any) -> JobRequest:
    """Capture and check a job. `overrides` replaces the job's own terms. Raises LocalError if nodes would reject it."""
    return capture_request(job, **overrides)[0]


def capture_request(job: Orderable, **overrides: Any) -> tuple[JobRequest, PreparedJob | None]:
    """Return the request like `prepare_request`, and the prepared job if a training was captured for it."""
    if isinstance(job, JobRequest):
        return replace(job, terms=job.terms.updated(overrides)), None
    terms = terms_of(overrides)
    if isinstance(job, str | PathLike):
        prepared, terms = read_training(Path(job))
        terms = terms.updated(overrides)
        if terms.nodes is not None:
            fix = f"run cyxnode submit train {job}, or call cyxnode.train"
            raise LocalError(
                "splits training into several jobs, but this call submits only one", field="nodes", fix=fix
            )
        return training_request(prepared, terms), prepared

    from .jobs.job import load_named
    from .jobs.predictions import PredictJob, model_inputs, prediction_request
    from .jobs.untrained import check_module_is_trained

    if isinstance(job, PredictJob):
        examples = model_inputs(job.model, load_named(job.data, size=job.size))
        check_module_is_trained(job.model)
        return prediction_request(job.model, examples, job.batch_size, terms, job.precision), None
    prepared = capture_job(job)
    return training_request(prepared, terms), prepared


def capture_job(job: Job) -> PreparedJob:
    """Capture a job of Python objects, and note those of its settings that can be written down."""
    from .jobs.job import prepare
    from .jobs.origin import Origin, job_objects
    from .jobs.resolving import spec_of

    prepared = prepare(job)
    try:
        return replace(prepared, origin=Origin(TrainSpec(), spec_of(job), job_objects(job)))
    except LocalError:  # A `Job` may hold a value that no spec allows, which is no reason to refuse it.
        return replace(prepared, origin=Origin(TrainSpec(), TrainSpec(), job_objects(job)))


def capture_graph(spec: GraphSpec) -> tuple[PreparedJob, JobTerms]:
    """Build and capture a model graph. The caller must have checked that its `dataset_uri` is safe to read."""
    from .jobs.graph_job import graph_job
    from .jobs.job import prepare
    from .jobs.origin import Origin

    job, terms = graph_job(spec)
    return replace(prepare(job), origin=Origin(spec, spec.resolved())), terms_of(terms)


def read_training(
    path: Path, spec: TrainSpec | None = None, *, script_continues: bool = False
) -> tuple[PreparedJob, JobTerms]:
    """Run a job file and capture its training step. The settings of `spec` replace the file's values."""
    prepared, terms, _ = capture_file((spec or TrainSpec()).updated({"job": path}), script_continues=script_continues)
    return prepared, terms


def capture_file(
    spec: TrainSpec, seed: int | None = None, *, script_continues: bool = False
) -> tuple[PreparedJob, JobTerms, TrainSpec]:
    """Capture the job file that `spec` names. Return it with its terms and its resolved settings.

    The file runs with `seed`, or else with a random one. `script_continues` says that a Trainer's script goes on after
    the job, and so saves its frozen weights itself.
    """
    import torch

    from .capture.placeholders import NeedsWeights
    from .jobs.frozen_record import FrozenRecord, new_seed, seeded
    from .jobs.job import prepare
    from .jobs.job_file import read_job
    from .jobs.origin import Origin, job_objects
    from .jobs.random_frozen import random_frozen
    from .jobs.rebuilding import Rebuilder
    from .jobs.resolving import spec_of
    from .script_offer import offering_script_job
    from .spec.graph_request import SUFFIXES
    from .trainers.deferred_weights import has_deferred_weights, load_deferred
    from .trainers.settings import TrainerData

    spec.check_complete()
    path = Path(spec.value("job"))
    seed = new_seed() if seed is None else seed
    rebuilder = Rebuilder(path, spec.value("script_args") or ())
    with seeded(seed), offering_script_job(path):
        with rebuilder.loaded.recording():
            job, terms = read_job(path, spec.keywords())
        record = FrozenRecord(job.model, seed, has_own_seed=torch.initial_seed() != seed)
        is_graph = path.suffix.lower() in SUFFIXES  # It has its own seed.
        is_trainer = isinstance(job.data, TrainerData)
        attach = None if is_graph or is_trainer else record
        try:
            prepared = prepare(job, attach)
        except NeedsWeights:
            if not has_deferred_weights(job.model):
                raise
            load_deferred(job.model.parameters())
            prepared = prepare(job, attach)
        kept: dict[str, torch.Tensor] = {}
        notes: list[str] = []
        if not (is_graph or (is_trainer and script_continues)):
            kept, notes = random_frozen(job.model, prepared.captured, rebuilder, has_own_seed=record.has_own_seed)
        if kept:
            with warnings.catch_warnings(action="ignore"):  # The first capture has issued them.
                if isinstance(job.data, Iterator) or isinstance(job.validation, Iterator):  # It is used up.
                    new_job = read_job(path, spec.keywords())[0]
                    job = replace(job, data=new_job.data, validation=new_job.validation)
                prepared = prepare(job, replace(record, kept=kept))
            prepared = replace(prepared, notes=(*prepared.notes, *notes))
    resolved = spec_of(job, spec.given())
    return replace(prepared, origin=Origin(spec, resolved, job_objects(job), script_seed=seed)), terms, resolved


def training_request(prepared: PreparedJob, terms: JobTerms, *, quiet: bool = False) -> JobRequest:
    """Build the request for a prepared job, and show its notes about the data unless `quiet` is set."""
    from .jobs.order import request_of

    terms = replace(terms, name=terms.name or type(prepared.model).__name__)
    request = replace(request_of(prepared.order, prepared.blobs, terms), stops_on_dead_step=prepared.stops_on_dead_step)
    if prepared.preprocessing is not None:
        request = replace(request, preprocessing=prepared.preprocessing.record().tobytes())
    if not quiet:
        print_notes(map(plain, prepared.notes))
    return request
